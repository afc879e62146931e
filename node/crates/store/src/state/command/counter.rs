//! Counters: values that are 64-bit integers in decimal, so that any client can read and set them.

use holdfast_proto::log::rejection::Reason;

use super::error::CommandError;

/// A missing value counts as 0. White space around the digits is allowed, because `echo` ends a value with a newline.
pub(super) fn add(value: Option<&[u8]>, amount: i64) -> Result<i64, CommandError> {
    let Some(value) = value else { return Ok(amount) };
    let present: Option<i64> = str::from_utf8(value.trim_ascii()).ok().and_then(|text| text.parse().ok());
    let present = present.ok_or_else(|| CommandError::rejected(Reason::NotACounter, ""))?;
    present.checked_add(amount).ok_or_else(|| CommandError::rejected(Reason::CounterOverflow, ""))
}

//! Settings of roles and zones.

use std::time::Duration;

use holdfast_base::types::MemberRole;

use super::values::{self, InvalidValue};

/// A shorter delay would replace members that only restart.
const STANDBY_DELAY_MIN: Duration = Duration::from_secs(5);

pub(super) fn role(text: &str) -> Result<MemberRole, InvalidValue> {
    let role = MemberRole::ALL.into_iter().find(|role| role.name() == text);
    role.map_or_else(|| values::expected("data, witness, standby or read-replica"), Ok)
}

pub(super) fn zone(text: &str) -> Result<String, InvalidValue> {
    if text.len() <= 255 && !text.contains(char::is_control) {
        Ok(text.to_owned())
    } else {
        values::expected("a name of up to 255 bytes")
    }
}

pub(super) fn standby_delay(text: &str) -> Result<Duration, InvalidValue> {
    match values::duration(text)? {
        delay if delay >= STANDBY_DELAY_MIN => Ok(delay),
        _ => values::expected("at least 5s, and longer than a restart of the machine"),
    }
}

//! Arguments that several commands take: keys, ranges of keys, and IDs.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Args;

use crate::failure::Failure;

/// The keys of a read or a deletion.
#[derive(Debug, Args)]
pub(crate) struct RangeArgs {
    pub(crate) key: OsString,
    /// End of the range, exclusive
    pub(crate) range_end: Option<OsString>,
    /// All keys with the key as prefix
    #[arg(long)]
    pub(crate) prefix: bool,
    /// All keys from the key on
    #[arg(long)]
    pub(crate) from_key: bool,
}

/// Whether a read needs a quorum.
#[derive(Debug, Args)]
pub(crate) struct ConsistencyArgs {
    /// l: linearizable, confirmed by a quorum; s: serializable, from the member's own state
    #[arg(long, default_value = "l", value_parser = ["l", "s"], hide_possible_values = true)]
    consistency: String,
}

impl ConsistencyArgs {
    pub(crate) fn is_serializable(&self) -> bool {
        self.consistency == "s"
    }
}

pub(crate) fn check_range(range: &RangeArgs) -> Result<(), Failure> {
    if range.prefix && range.from_key {
        return Err(Failure::args("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
    }
    if (range.prefix || range.from_key) && range.range_end.is_some() {
        let message = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
        return Err(Failure::args(message));
    }
    Ok(())
}

/// The bytes of an argument.
pub(crate) fn bytes(argument: OsString) -> Vec<u8> {
    argument.into_vec()
}

/// Parses a lease ID in hexadecimal. A negative one has a sign, or is in two's complement, as it is printed.
pub(crate) fn lease_id(typed: &str) -> Result<i64, Failure> {
    let id = i64::from_str_radix(typed, 16).or_else(|_| u64::from_str_radix(typed, 16).map(u64::cast_signed));
    id.map_err(|_| Failure::args(format!("bad lease ID {typed:?}, expecting ID in Hex")))
}

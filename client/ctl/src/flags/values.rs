//! Arguments that several commands take: keys, ranges of keys, IDs and durations.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use clap::Args;
use holdfast_proto::text::parse_duration;

use crate::failure::Failure;

/// The keys of a read, a deletion or a permission.
#[derive(Clone, Debug, Args)]
pub(crate) struct RangeArgs {
    #[arg(required_unless_present = "all")]
    key: Option<OsString>,
    /// End of the range, exclusive
    range_end: Option<OsString>,
    /// All keys with the key as prefix
    #[arg(long)]
    prefix: bool,
    /// All keys from the key on
    #[arg(long)]
    from_key: bool,
    /// All keys
    #[arg(long, conflicts_with_all = ["key", "prefix", "from_key"])]
    all: bool,
}

/// What [`RangeArgs`] select.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum KeySelection {
    Key(Vec<u8>),
    Range(Vec<u8>, Vec<u8>),
    /// An empty one is all keys.
    Prefix(Vec<u8>),
    From(Vec<u8>),
}

impl RangeArgs {
    /// An empty key is the first key, as in etcdctl.
    pub(crate) fn select(self) -> Result<KeySelection, Failure> {
        if self.prefix && self.from_key {
            return Err(Failure::args("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
        }
        let key = self.key.map(bytes).unwrap_or_default();
        match self.range_end {
            Some(_) if self.prefix || self.from_key => Err(Failure::args(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            )),
            Some(end) => Ok(KeySelection::Range(key, bytes(end))),
            None if self.prefix || self.all => Ok(KeySelection::Prefix(key)),
            None if self.from_key => Ok(KeySelection::From(key)),
            None => Ok(KeySelection::Key(key)),
        }
    }

    /// For a command that deletes or grants: an empty argument is probably an unset variable of a script.
    pub(crate) fn select_explicitly(self) -> Result<KeySelection, Failure> {
        if self.key.iter().chain(&self.range_end).any(|argument| argument.is_empty()) {
            return Err(Failure::args("key is empty; give a key, or use --all for all keys"));
        }
        self.select()
    }
}

/// The prefix of a command that changes keys, from its flags `--prefix` and `--all`. Empty only with `--all`.
pub(crate) fn explicit_prefix(prefix: Option<OsString>, is_all: bool) -> Result<Vec<u8>, Failure> {
    let prefix = prefix.map(bytes).unwrap_or_default();
    if prefix.is_empty() && !is_all {
        return Err(Failure::args("prefix missing or empty; use --prefix PREFIX, or --all for all keys"));
    }
    Ok(prefix)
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

/// The bytes of an argument.
pub(crate) fn bytes(argument: OsString) -> Vec<u8> {
    argument.into_vec()
}

pub(crate) fn positive_duration(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?).filter(|duration| !duration.is_zero()).ok_or_else(|| "expected more than 0".to_owned())
}

/// Rounded up to whole seconds, as leases have them. A bare number is seconds, which the server checks, as in etcdctl.
pub(crate) fn ttl_s(text: &str) -> Result<i64, String> {
    let rounded_up = |ttl: Duration| ttl.as_secs().cast_signed() + i64::from(ttl.subsec_nanos() > 0);
    text.trim().parse().or_else(|_| positive_duration(text).map(rounded_up))
}

/// Parses a lease ID in hexadecimal. A negative one has a sign, or is in two's complement, as it is printed.
pub(crate) fn lease_id(typed: &str) -> Result<i64, Failure> {
    let id = i64::from_str_radix(typed, 16).or_else(|_| u64::from_str_radix(typed, 16).map(u64::cast_signed));
    id.map_err(|_| Failure::args(format!("bad lease ID {typed:?}, expecting ID in Hex")))
}

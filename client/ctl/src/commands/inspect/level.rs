//! One level of keys, which `ls` and `du` show.

use std::ffi::OsString;

use clap::Args;

use crate::failure::warn;
use crate::flags::values::{ConsistencyArgs, bytes};

#[derive(Debug, Args)]
pub(crate) struct LevelArgs {
    /// Keys that begin with this [default: all keys]
    prefix: Option<OsString>,
    /// The character that ends a level
    #[arg(long, default_value = "/", value_name = "CHARACTER", value_parser = parse_delimiter)]
    pub(super) delimiter: u8,
    #[command(flatten)]
    pub(crate) consistency: ConsistencyArgs,
}

impl LevelArgs {
    pub(super) fn prefix(&self) -> Vec<u8> {
        self.prefix.clone().map(bytes).unwrap_or_default()
    }

    /// Whether the prefix is `app`, and `name` is `app/`. If that is the only entry, the user means its content.
    pub(super) fn is_completed_by(&self, name: &[u8]) -> bool {
        let prefix = self.prefix();
        prefix.last().is_some_and(|last| *last != self.delimiter) && name == [prefix, vec![self.delimiter]].concat()
    }
}

fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        [delimiter] => Ok(*delimiter),
        _ => Err("expected one ASCII character".to_owned()),
    }
}

pub(super) fn warn_if_partial(is_partial: bool) {
    if is_partial {
        warn("Note: only the keys that this user may read are included");
    }
}

//! ID of a watcher within its stream.

use std::fmt;

/// Unique in its stream. Not negative, except for [`WatchId::STREAM`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub i64);

impl WatchId {
    /// For responses that belong to no watcher: rejected create requests, and progress of the stream.
    pub const STREAM: WatchId = WatchId(-1);
}

impl fmt::Display for WatchId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

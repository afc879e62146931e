//! Revisions, lease IDs and TTLs. Methods that take one also take the `i64` of the protocol's messages.

use std::fmt;
use std::time::Duration;

/// The number of a change. Each write of the cluster has a higher one than all before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub i64);

impl Revision {
    /// Where a watch begins that follows a read at this revision.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl From<i64> for Revision {
    fn from(revision: i64) -> Self {
        Self(revision)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Names a lease. It is shown in hexadecimal, as `holdfastctl` takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

impl From<i64> for LeaseId {
    fn from(id: i64) -> Self {
        Self(id)
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// How long a lease lasts without a renewal: a [`Duration`], which is rounded up to whole seconds, or a number of
/// seconds. The server raises it to its minimum, which is a few seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ttl {
    pub(crate) seconds: i64,
}

impl From<Duration> for Ttl {
    fn from(ttl: Duration) -> Self {
        // The server rejects a TTL that is too large.
        Self { seconds: i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX) }
    }
}

impl From<i64> for Ttl {
    fn from(seconds: i64) -> Self {
        Self { seconds }
    }
}

//! A point in the history of the store, which every flag takes that means a revision.

use std::fmt;
use std::str::FromStr;

use holdfast_client::proto::v1::RestoreTarget;
use holdfast_client::proto::v1::restore_target::Point;
use holdfast_client::{Client, Error};

/// `1234`, `14:31`, `2025-06-30T14:31:05Z` or `5m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RevisionOrTime {
    /// As in etcdctl: 0 is the newest, and the server checks the rest.
    Revision(i64),
    /// The state with all writes before this millisecond.
    UnixMs(u64),
}

impl RevisionOrTime {
    /// The revision of the state at this point. Sends a request only for a time.
    pub(crate) async fn revision(self, client: &Client) -> Result<i64, Error> {
        match self {
            Self::Revision(revision) => Ok(revision),
            Self::UnixMs(_) => client.revision_of(self.to_target()).await,
        }
    }

    /// The first revision from this point on. The revision of a time was written before that time, so it is the next.
    pub(crate) async fn first_revision(self, client: &Client) -> Result<i64, Error> {
        Ok(self.revision(client).await? + i64::from(matches!(self, Self::UnixMs(_))))
    }

    pub(crate) fn to_target(self) -> RestoreTarget {
        match self {
            Self::Revision(..=0) => RestoreTarget::LATEST,
            Self::Revision(revision) => RestoreTarget::revision(revision),
            Self::UnixMs(unix_ms) => RestoreTarget::time_ms(unix_ms),
        }
    }
}

/// The newest revision.
impl Default for RevisionOrTime {
    fn default() -> Self {
        Self::Revision(0)
    }
}

impl FromStr for RevisionOrTime {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(revision) = text.parse() {
            return Ok(Self::Revision(revision));
        }
        let target = RestoreTarget::parse(text)?;
        Ok(match target.point {
            Some(Point::Revision(revision)) => Self::Revision(revision),
            _ => target.unix_ms().map_or(Self::Revision(0), Self::UnixMs),
        })
    }
}

/// `revision 1234`, or the time in UTC.
impl fmt::Display for RevisionOrTime {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_target().fmt(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_revisions_and_the_rest_is_a_time() {
        for (text, expected) in [
            ("1431", RevisionOrTime::Revision(1431)),
            ("0", RevisionOrTime::Revision(0)),
            ("-1", RevisionOrTime::Revision(-1)),
            ("revision 7", RevisionOrTime::Revision(7)),
            ("2001-09-09T01:46:40.25Z", RevisionOrTime::UnixMs(1_000_000_000_250)),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
        assert!(matches!("5m".parse(), Ok(RevisionOrTime::UnixMs(_))));
        assert!("yesterday".parse::<RevisionOrTime>().unwrap_err().contains("a time ago like"));
        assert!("2999-01-01 00:00".parse::<RevisionOrTime>().unwrap_err().contains("future"));
    }
}

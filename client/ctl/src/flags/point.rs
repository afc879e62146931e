//! A point in the history of the store, which every flag takes that means a revision.

use std::fmt;
use std::str::FromStr;

use holdfast_client::proto::v1::RestoreTarget;
use holdfast_client::proto::v1::restore_target::Point;
use holdfast_client::{Client, Error};

const FORMS: &str = "use a revision, a time like 14:31 or 2025-06-30T14:31:05Z, or a time ago like 5m";

/// `1234`, `14:31`, `2025-06-30T14:31:05Z` or `5m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RevisionOrTime {
    /// As in etcdctl: 0 is the newest, and the server checks the rest.
    Revision(i64),
    /// The state when this second began.
    UnixS(u64),
}

impl RevisionOrTime {
    /// The revision of the state at this point. Sends a request only for a time.
    pub(crate) async fn revision(self, client: &Client) -> Result<i64, Error> {
        match self {
            Self::Revision(revision) => Ok(revision),
            Self::UnixS(unix_s) => client.revision_at(unix_s).await,
        }
    }

    /// The first revision from this point on. The revision of a time was written before that time, so it is the next.
    pub(crate) async fn first_revision(self, client: &Client) -> Result<i64, Error> {
        Ok(self.revision(client).await? + i64::from(matches!(self, Self::UnixS(_))))
    }

    pub(crate) fn to_target(self) -> RestoreTarget {
        match self {
            Self::Revision(..=0) => RestoreTarget::LATEST,
            Self::Revision(revision) => RestoreTarget::revision(revision),
            Self::UnixS(unix_s) => RestoreTarget::time(unix_s),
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
        match RestoreTarget::parse(text).map(|target| target.point) {
            Ok(None) => Ok(Self::Revision(0)),
            Ok(Some(Point::Revision(revision))) => Ok(Self::Revision(revision)),
            Ok(Some(Point::UnixS(unix_s))) => Ok(Self::UnixS(unix_s)),
            Err(error) if error.starts_with("invalid") => Err(FORMS.to_owned()),
            Err(error) => Err(error),
        }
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
            ("2001-09-09T01:46:40Z", RevisionOrTime::UnixS(1_000_000_000)),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
        assert!(matches!("5m".parse(), Ok(RevisionOrTime::UnixS(_))));
        assert_eq!("yesterday".parse::<RevisionOrTime>(), Err(FORMS.to_owned()));
        assert!("2999-01-01 00:00".parse::<RevisionOrTime>().unwrap_err().contains("future"));
    }
}

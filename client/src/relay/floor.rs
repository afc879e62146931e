//! The newest revision that callers have got.
//!
//! An application takes its one endpoint for one member. But its write is answered by the leader, and its next watch
//! may be created on a follower that has not applied that write. A watch from "now" would then begin with it.

use std::time::Duration;

use holdfast_proto::etcdserverpb::ResponseHeader;

use crate::rt;

/// Longer than a healthy follower lags. It must end, because a restore may set the revision back.
const FLOOR_AGE_MAX: Duration = Duration::from_secs(2);

/// A revision that the cluster has reached. The default is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct RevisionFloor {
    /// The cluster that has answered.
    pub cluster_id: u64,
    /// The revision of its answer.
    pub revision: i64,
}

impl RevisionFloor {
    /// The revision of `header`, or this floor if that is higher and of the same cluster.
    #[must_use]
    pub fn raise(self, header: &ResponseHeader) -> i64 {
        if self.cluster_id == header.cluster_id { header.revision.max(self.revision) } else { header.revision }
    }
}

#[derive(Default)]
pub(super) struct NewestRevision {
    newest: Option<(RevisionFloor, rt::Instant)>,
}

impl NewestRevision {
    pub(super) fn record(&mut self, header: &ResponseHeader, now: rt::Instant) {
        if self.floor(now).raise(header) == header.revision {
            self.newest = Some((RevisionFloor { cluster_id: header.cluster_id, revision: header.revision }, now));
        }
    }

    pub(super) fn floor(&self, now: rt::Instant) -> RevisionFloor {
        let recent = self.newest.filter(|(_, at)| now.saturating_duration_since(*at) < FLOOR_AGE_MAX);
        recent.map(|(floor, _)| floor).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floor_holds_for_its_cluster_and_for_a_short_time() {
        let header = |cluster_id, revision| ResponseHeader { cluster_id, revision, ..ResponseHeader::default() };
        let (mut newest, now) = (NewestRevision::default(), rt::Instant::now());
        newest.record(&header(1, 10), now);
        newest.record(&header(1, 8), now + FLOOR_AGE_MAX / 2);
        assert_eq!([header(1, 9), header(1, 11), header(2, 9)].map(|it| newest.floor(now).raise(&it)), [10, 11, 9]);
        assert_eq!(newest.floor(now + FLOOR_AGE_MAX).raise(&header(1, 3)), 3);
    }
}

//! Collects the gauges for a scrape.

use crate::metrics::GaugeValues;
use crate::mvcc;
use crate::ops::{NodeState, Ops, OpsError};

pub fn collect(ops: &Ops) -> Result<GaugeValues, OpsError> {
    let status = ops.status();
    let members = ops.members();
    let usage = ops.usage()?;
    let watch = ops.hub().counts();
    let (state, space) = (ops.node_state(), ops.space());
    let engine = ops.store().engine();
    let (revision, compact_revision) = {
        let view = engine.view();
        (mvcc::revision(&*view)?, mvcc::compacted(&*view)?)
    };
    Ok(GaugeValues {
        has_leader: status.leader.is_some(),
        is_leader: status.is_leader && status.leader.is_some(),
        is_learner: members.get(ops.member_id()).is_some_and(crate::raft::MemberEntry::is_learner),
        state: state.name(),
        term: status.term,
        last_log_index: status.last_log_index,
        committed_index: status.committed_index,
        applied_index: status.applied_index,
        snapshot_index: status.snapshot_index,
        purged_index: status.purged_index,
        proposals_waiting: ops.proposals_waiting() as u64,
        wal_corrupt_entries: ops.replica().unreadable_entries() as u64
            + match &state {
                NodeState::LogCorrupt { corrupt_entries: corrupt } => corrupt.len() as u64,
                _ => 0,
            },
        members: members.members.len() as u64,
        voters: members.voters().count() as u64,
        quorum_critical_zones: members.quorum_critical_zones().len() as u64,
        db_bytes: usage.total_bytes,
        db_live_bytes: usage.live_bytes,
        quota_bytes: ops.limits().quota_bytes_max,
        revision: revision.0,
        compact_revision: compact_revision.0,
        watch_streams: watch.streams as u64,
        watchers: watch.watchers as u64,
        slow_watchers: watch.slow_watchers as u64,
        pending_events: watch.pending_events as u64,
        leases: ops.lease_count() as u64,
        log_lines_lost: crate::env::lines_lost(),
        disk_free_bytes: space.free_bytes,
        disk_missing_bytes: space.missing_bytes,
    })
}

//! Collects the gauges for a scrape.

use holdfast_base::metrics::GaugeValues;
use holdfast_proto::log::Policy;
use holdfast_proto::v1::LimitStatus;
use holdfast_proto::v1::switch::Feature;
use holdfast_store::state::{self, RECORDS_BYTES_MAX, RecordUsage};
use holdfast_store::{mvcc, policy};

use crate::api::Components;
use crate::member::RequestError;

pub fn collect(components: &Components) -> Result<GaugeValues, RequestError> {
    let status = components.member.status();
    let members = components.member.members();
    let usage = components.member.usage()?;
    let watch = components.member.hub().counts();
    let (state, space) = (components.health.conditions(), components.health.space());
    let engine = components.member.store().engine();
    let (revision, compact_revision, gc_backlog) = {
        let view = engine.view();
        set_admission_gauges(components, state::record_usage(&*view)?, &policy::load_with_usage(&*view)?);
        (mvcc::revision(&*view)?, mvcc::compacted(&*view)?, mvcc::gc_backlog(&*view)?)
    };
    Ok(GaugeValues {
        has_leader: status.leader.is_some(),
        is_leader: status.is_leader && status.leader.is_some(),
        is_learner: members.get(components.member.member_id()).is_some_and(crate::raft::MemberEntry::is_learner),
        state: state.state_name(),
        term: status.term,
        last_log_index: status.last_log_index,
        committed_index: status.committed_index,
        applied_index: status.applied_index,
        snapshot_index: status.snapshot_index,
        purged_index: status.purged_index,
        missing_entries: components.health.missing_entries(),
        proposals_waiting: components.writes.proposals_waiting() as u64,
        wal_bytes: components.member.replica().log_file_bytes(),
        // Applied entries are purged only with a leader, and do no harm until then.
        wal_corrupt_entries: components
            .member
            .replica()
            .live_leader()
            .map_or(0, |_| components.member.replica().unreadable_entries() as u64)
            + components.member.applier().corrupt_entries.list().len() as u64,
        members: members.members.len() as u64,
        voters: members.voters().count() as u64,
        quorum_critical_zones: members.quorum_critical_zones().len() as u64,
        db_bytes: usage.total_bytes,
        db_live_bytes: usage.live_bytes,
        quota_bytes: components.member.limits().quota_bytes_max,
        revision: revision.0,
        compact_revision: compact_revision.0,
        gc_backlog,
        watch_streams: watch.streams as u64,
        watchers: watch.watchers as u64,
        slow_watchers: watch.slow_watchers as u64,
        pending_events: watch.pending_events as u64,
        keys: components.member.key_counts().total().unwrap_or(0),
        leases: components.member.lease_count() as u64,
        log_lines_lost: holdfast_base::env::lines_lost(),
        disk_free_bytes: space.free_bytes,
        disk_missing_bytes: space.missing_bytes,
        disk_pinned_bytes: space.pinned_bytes,
        memory: components.member.limits().memory.clone(),
    })
}

fn set_admission_gauges(components: &Components, records: RecordUsage, policy: &Policy) {
    let metrics = &components.member.state_metrics().admission;
    metrics.storage_limit_ratio.set(policy.limits.iter().map(usage_ratio).fold(0.0, f64::max));
    metrics.record_bytes.with_label_values(&["free_text"]).set(records.free_text_bytes as i64);
    metrics.record_bytes.with_label_values(&["session"]).set(records.session_bytes as i64);
    metrics.record_bytes_max.set(RECORDS_BYTES_MAX as i64);
    for feature in (1..).map_while(|number| Feature::try_from(number).ok()) {
        let off = policy.switches_off.iter().filter(|switch| switch.feature() == feature).count();
        metrics.switches_off.with_label_values(&[policy::feature_name(feature)]).set(off as i64);
    }
}

/// Of keys or bytes, whichever is higher. 0 without a limit of storage.
fn usage_ratio(status: &LimitStatus) -> f64 {
    let ratio = |used: u64, most: u64| if most == 0 { 0.0 } else { used as f64 / most as f64 };
    let Some(limit) = &status.limit else { return 0.0 };
    ratio(status.used_keys, limit.keys).max(ratio(status.used_bytes, limit.stored_bytes))
}

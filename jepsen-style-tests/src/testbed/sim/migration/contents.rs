//! Reads the states of both clusters directly, so that no fault hides them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::{AlarmType, RangeRequest};
use holdfast_proto::log;
use holdfast_proto::mvccpb::KeyValue;
use holdfast_store::mvcc::{self, EventRevision, RevisionBounds};
use holdfast_store::storage::View;
use holdfast_store::{policy, state};

use super::{Migration, SOURCE, TARGET};
use crate::testbed::sim::Region;

/// The events of the keys that move, by revision. A revision that is known to have none has an empty list.
pub type Events = BTreeMap<i64, Vec<KeyValue>>;

impl Migration {
    /// From the running data member that has applied the most. `None` also if that is damaged, or in a copy.
    fn read_newest<T>(&self, region: Region, read: impl FnOnce(&dyn View) -> Option<T>) -> Option<T> {
        let cluster = self.testbeds[region.0].cluster();
        let servers = cluster.data_nodes().into_iter().filter_map(|node| cluster.server(node));
        let newest = servers.max_by_key(|server| server.member().replica().applied().index)?;
        let engine = newest.member().store().engine();
        let view = engine.view();
        state::replication(&*view).is_ok_and(|row| !row.is_importing()).then(|| read(&*view))?
    }

    /// The latest that a member of the target has applied.
    pub fn row(&self) -> log::Migration {
        let (cluster, mut latest) = (self.testbeds[TARGET.0].cluster(), self.row.lock());
        let servers = (0..cluster.len()).filter_map(|node| cluster.server(node));
        let rows = servers.filter_map(|it| state::replication(&*it.member().store().engine().view()).ok()?.migration);
        for row in rows {
            if row.generation >= latest.generation {
                *latest = row;
            }
        }
        latest.clone()
    }

    pub fn revision(&self, region: Region) -> Option<i64> {
        self.read_newest(region, |view| Some(RevisionBounds::load(view).ok()?.revision.0))
    }

    /// The ids of the source's alarms CORRUPT, and of its switches. `None` if no member runs.
    pub fn fences(&self) -> Option<Vec<u64>> {
        self.read_newest(SOURCE, |view| {
            let alarms = state::alarms_raised(view, AlarmType::Corrupt).ok()?.into_iter().map(|(id, _)| id.0);
            Some(alarms.chain(policy::load(view).ok()?.switches_off.iter().map(|switch| switch.id)).collect())
        })
    }

    /// Adds the revisions after the last one of `events`, but none that is compacted.
    pub fn record_events(&self, region: Region, events: &mut Events) {
        let new = self.read_newest(region, |view| {
            let bounds = RevisionBounds::load(view).ok()?;
            let first = events.keys().next_back().map_or(0, |last| *last).max(bounds.oldest().0) + 1;
            let mut new: Events = (first..=bounds.revision.0).map(|revision| (revision, Vec::new())).collect();
            let scanned = mvcc::scan_events(view, EventRevision::start_of(Revision(first)), &mut |event| {
                if event.key.starts_with(&self.source.prefix) {
                    new.entry(event.rev.main.0).or_default().push(event.to_key_value());
                }
                ControlFlow::Continue(())
            });
            scanned.ok().map(|()| new)
        });
        events.extend(new.unwrap_or_default());
    }

    /// Both clusters have the same keys at this revision, and the same events in the revisions up to it that both keep.
    pub fn compare_at(&self, revision: i64) -> Result<(), String> {
        let [source, target] = [SOURCE, TARGET].map(|region| self.keys_at(region, revision));
        let (mut source, target) = source.zip(target).ok_or(format!("a cluster lacks revision {revision}"))?;
        source.retain(|kv| kv.key.starts_with(&self.source.prefix));
        if source != target {
            let missing = |of: &[KeyValue], other: &[KeyValue]| of.iter().find(|kv| !other.contains(kv)).cloned();
            let (of_source, of_target) = (missing(&source, &target), missing(&target, &source));
            return Err(format!("at revision {revision} only the source has {of_source:?}, the target {of_target:?}"));
        }
        let mut events = [Events::new(), Events::new()];
        [SOURCE, TARGET].into_iter().for_each(|region| self.record_events(region, &mut events[region.0]));
        Self::compare_events(&events, revision)
    }

    /// `events` are by region.
    pub fn compare_events([source, target]: &[Events; 2], last: i64) -> Result<(), String> {
        match target.range(..=last).find(|(revision, events)| source.get(revision).is_some_and(|it| it != *events)) {
            Some((at, events)) => Err(format!("revision {at} has {events:?}, and at the source {:?}", source[at])),
            None => Ok(()),
        }
    }

    fn keys_at(&self, region: Region, revision: i64) -> Option<Vec<KeyValue>> {
        let all = Bytes::from_static(b"\0");
        let request = RangeRequest { key: all.clone(), range_end: all, revision, ..RangeRequest::default() };
        self.read_newest(region, |view| Some(mvcc::range(view, &request).ok()?.kvs))
    }
}

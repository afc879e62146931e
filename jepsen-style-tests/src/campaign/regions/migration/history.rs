//! Records the events of both clusters before they are compacted, and checks these and a watcher against each other.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use holdfast_base::rt;
use holdfast_base::types::KeyRange;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{CompactionRequest, WatchCreateRequest, WatchRequest};
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::v1::MigrationPhase;
use madsim::rand::{Rng as _, thread_rng};

use super::may_be_fenced;
use crate::campaign::regions::{log, random_duration};
use crate::report::{Count, Violation};
use crate::testbed::sim::migration::{Events, Migration, SOURCE, TARGET};
use crate::workload::{WorkloadContext, await_response};

const RECORD_INTERVAL: Duration = Duration::from_millis(50);
const WATCH_MS_MAX: u64 = 10_000;

pub(super) struct History<'a> {
    migration: &'a Migration,
    context: &'a WorkloadContext,
    /// By region.
    events: RefCell<[Events; 2]>,
    /// What the watcher has got, in runs that must have no gap, each with its first revision.
    watched: RefCell<Vec<(i64, Vec<KeyValue>)>>,
    /// The highest that was requested.
    compaction: Cell<i64>,
    copies: Cell<usize>,
}

impl<'a> History<'a> {
    pub fn new(migration: &'a Migration, context: &'a WorkloadContext) -> Self {
        let (events, watched) = (RefCell::default(), RefCell::new(vec![(1, Vec::new())]));
        Self { migration, context, events, watched, compaction: Cell::default(), copies: Cell::default() }
    }

    fn record(&self) {
        let events = &mut *self.events.borrow_mut();
        [SOURCE, TARGET].into_iter().for_each(|region| self.migration.record_events(region, &mut events[region.0]));
    }

    pub async fn keep_recording(&self) {
        let mut last = MigrationPhase::None;
        loop {
            self.record();
            let row = self.migration.row();
            if row.phase() != last {
                last = row.phase();
                log(self.context, "migration", format!("{} {}", last.name(), row.reason));
                self.copies.set(self.copies.get() + usize::from(last == MigrationPhase::Copying));
            }
            rt::sleep(RECORD_INTERVAL).await;
        }
    }

    /// Through either cluster, and mostly up to the newest revision, which passes a target that lags or copies.
    pub async fn keep_compacting(&self) {
        while !self.context.is_over() {
            rt::sleep(Duration::from_millis(thread_rng().gen_range(0..6_000))).await;
            self.record();
            let newest = self.events.borrow()[SOURCE.0].keys().next_back().copied();
            // The revision of the cut-over must remain for the last comparison.
            let Some(newest) = newest.filter(|_| !may_be_fenced(self.migration)) else { continue };
            let revision = (newest - thread_rng().gen_range(-40..20).max(0)).max(1);
            self.compaction.set(self.compaction.get().max(revision));
            let region = if thread_rng().gen_ratio(1, 4) { TARGET } else { SOURCE };
            let mut kv = KvClient::new((self.context.wrap_channel)(region.0, self.migration.channel(region)));
            let result = await_response(kv.compact(CompactionRequest { revision, physical: false })).await;
            log(self.context, "compactor", format!("to {revision} through {region}: {:?}", result.map(drop)));
        }
    }

    /// Watches all keys that move, on one member of the target after the other.
    pub async fn keep_watching(&self) {
        loop {
            rt::sleep(random_duration(1_000)).await;
            if self.migration.phase() != MigrationPhase::None {
                let duration = Duration::from_millis(thread_rng().gen_range(0..WATCH_MS_MAX));
                let _ended = rt::timeout(duration, self.watch()).await;
            }
        }
    }

    async fn watch(&self) -> Option<()> {
        let next = |(first, events): &(i64, Vec<KeyValue>)| events.last().map_or(*first, |kv| kv.mod_revision + 1);
        let start_revision = self.watched.borrow().last().map(next)?;
        let (zero, prefix) = (Bytes::from_static(b"\0"), self.migration.source.prefix.clone());
        let (key, range_end) =
            if prefix.is_empty() { (zero.clone(), zero) } else { KeyRange::of_prefix(prefix).into_wire() };
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::iter([request]).chain(stream::pending());
        let mut responses = WatchClient::new(self.migration.channel(TARGET)).watch(requests).await.ok()?.into_inner();
        loop {
            let response = responses.message().await.ok()??;
            let watched = &mut *self.watched.borrow_mut();
            if response.compact_revision > self.compaction.get() {
                self.context.report_bad_response(&format!("no such compaction was requested: {response:?}"));
            }
            if response.canceled {
                watched.extend((response.compact_revision > 0).then(|| (response.compact_revision, Vec::new())));
                return None;
            }
            let events = response.events.into_iter().filter_map(|event| event.kv);
            watched.last_mut()?.1.extend(events.filter(|kv| kv.key.starts_with(&self.migration.source.prefix)));
        }
    }

    pub fn check(&self) -> Vec<Violation> {
        self.record();
        let events = self.events.borrow();
        let (source, target) = (&events[SOURCE.0], &events[TARGET.0]);
        let last = if self.migration.has_moved() { self.migration.row().cutover_revision } else { i64::MAX - 1 };
        let mut violations = Vec::new();
        violations.extend(Migration::compare_events(&events, last).err().map(|what| Violation::of("migration", what)));
        // The fence of a prefix does not stop the end of a lease.
        let ends_lease = |kv: &KeyValue| {
            let before = source.range(..=last).flat_map(|(_, events)| events).rfind(|it| it.key == kv.key);
            !self.migration.source.prefix.is_empty() && kv.version == 0 && before.is_some_and(|it| it.lease != 0)
        };
        if let Some(kv) = source.range(last + 1..).flat_map(|(_, events)| events).find(|kv| !ends_lease(kv)) {
            violations.push(Violation::of("fence", format!("the source has a write after revision {last}: {kv:?}")));
        }
        let all: Vec<_> = source.range(..=last).chain(target.range(last + 1..)).flat_map(|(_, it)| it).collect();
        for (first, watched) in self.watched.borrow().iter() {
            let due = all.iter().skip_while(|kv| kv.mod_revision < *first).map(Some).chain(std::iter::repeat(None));
            if let Some((got, due)) = watched.iter().zip(due).find(|(got, due)| Some(got) != *due) {
                violations
                    .push(Violation::of("watch", format!("a watch from {first} got {got:?} in place of {due:?}")));
            }
        }
        violations
    }

    pub fn counts(&self) -> Vec<Count> {
        let watched = self.watched.borrow().iter().map(|(_, events)| events.len()).sum();
        vec![Count::of("copies", self.copies.get()), Count::of("events at the target", watched)]
    }
}

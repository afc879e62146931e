//! Watch streams: a few at a time, each with a few watchers.

use holdfast_proto::etcdserverpb as pb;

use super::Generator;
use crate::differential::watching::WatchStep;

const STREAMS_MAX: usize = 3;
const WATCHERS_MAX: usize = 6;

#[derive(Default)]
pub(super) struct Streams {
    open: Vec<GeneratedStream>,
    next: usize,
}

struct GeneratedStream {
    number: usize,
    created: usize,
    /// Of watchers that began in compacted history. etcd keeps such an id until the client cancels it too.
    compacted_ids: Vec<i64>,
}

impl Generator {
    pub(super) fn watch_step(&mut self) -> WatchStep {
        if self.streams.open.is_empty() || (self.streams.open.len() < STREAMS_MAX && self.rng.percent(8)) {
            let number = self.streams.next;
            self.streams.next += 1;
            self.streams.open.push(GeneratedStream { number, created: 0, compacted_ids: Vec::new() });
            return WatchStep::Open { stream: number };
        }
        let at = self.rng.index(self.streams.open.len());
        let is_full = self.streams.open[at].created >= WATCHERS_MAX;
        let number = self.streams.open[at].number;
        match self.rng.weighted(&[if is_full { 0 } else { 50 }, 15, 10, if is_full { 30 } else { 2 }, 8]) {
            0 => self.create(at),
            1 => {
                let watch_id = self.rng.pick(&[0, 1, 2, 3, 100, 101, 102, 103, -1, 55]);
                WatchStep::Cancel { stream: number, watch_id }
            }
            2 => WatchStep::Progress { stream: number },
            3 => {
                self.streams.open.remove(at);
                WatchStep::Close { stream: number }
            }
            _ => WatchStep::Compare,
        }
    }

    fn create(&mut self, at: usize) -> WatchStep {
        let (key, range_end) = self.keys();
        // Not negative: etcd 3.5.1 accepts that, later versions and Holdfast do not.
        let start_revision = if self.rng.percent(50) { 0 } else { self.some_revision().max(0) };
        // At the compacted revision, etcd before 3.5.18 may or may not return deletions.
        let start_revision = if start_revision == self.compacted { start_revision + 1 } else { start_revision };
        let number = self.streams.open[at].created;
        let watch_id = match self.rng.weighted(&[70, 20, 8, 2]) {
            0 => 0,
            1 => 100 + i64::try_from(number).unwrap_or(0),
            2 => self.rng.between_i64(100, 106),
            _ => i64::MAX,
        };
        let compacted_ids = &mut self.streams.open[at].compacted_ids;
        let watch_id = if compacted_ids.contains(&watch_id) { 0 } else { watch_id };
        compacted_ids.extend((1..self.compacted).contains(&start_revision).then_some(watch_id));
        let request = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: self.rng.percent(10),
            filters: (0..self.rng.weighted(&[70, 20, 10])).map(|_| self.enumerated(1)).collect(),
            prev_kv: self.rng.percent(40),
            watch_id,
            fragment: self.rng.percent(30),
        };
        let stream = &mut self.streams.open[at];
        stream.created += 1;
        WatchStep::Create { stream: stream.number, request }
    }
}

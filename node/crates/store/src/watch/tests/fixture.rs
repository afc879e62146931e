//! State and hub of a node, without the rest.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_base::env::FaultyDisk;
use holdfast_base::types::{KeyRange, Limits, Revision, value_checksum};
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest};

use crate::mvcc::{NewValue, Overlay, RevisionBounds, RevisionEvents, RevisionWriter, key_meta, list_keys};
use crate::storage::{Engine, EngineFactory, MemoryEngineFactory};
use crate::watch::WatchHub;

#[derive(Clone, Debug)]
pub enum Change {
    Put { key: Bytes, value: Bytes },
    Delete { range: KeyRange },
}

pub struct WatchFixture {
    pub engine: Arc<dyn Engine>,
    pub hub: Arc<WatchHub>,
}

impl WatchFixture {
    pub fn new(limits: Limits) -> Self {
        let disk = Arc::new(FaultyDisk::new(0));
        let engine = MemoryEngineFactory::new(disk).open(Path::new("/state")).unwrap();
        Self { engine, hub: WatchHub::new(Revision::FIRST, limits) }
    }

    pub fn revision_bounds(&self) -> RevisionBounds {
        RevisionBounds::load(&*self.engine.view()).unwrap()
    }

    /// Like apply. `None` if the changes have no effect.
    pub fn commit(&self, changes: &[Change]) -> Option<RevisionEvents> {
        let view = self.engine.view();
        let mut bounds = RevisionBounds::load(&*view).unwrap();
        let mut overlay = Overlay::new(&*view);
        let mut writer = RevisionWriter::new(bounds.revision, None);
        for change in changes {
            match change {
                Change::Put { key, value } => {
                    let previous = key_meta(&overlay, key).unwrap();
                    let new = NewValue { value, checksum: value_checksum(key, value), lease: None };
                    writer.put(&mut overlay, key, new, previous.as_ref());
                }
                Change::Delete { range } => {
                    for (key, previous) in list_keys(&overlay, range).unwrap() {
                        writer.delete(&mut overlay, &key, &previous);
                    }
                }
            }
        }
        let revision_events = writer.finish()?;
        bounds.revision = revision_events.revision;
        bounds.store(&mut overlay);
        let batch = overlay.into_batch();
        drop(view);
        self.engine.write(batch).unwrap();
        Some(revision_events)
    }

    pub fn write(&self, changes: &[Change]) -> Option<Revision> {
        let revision_events = self.commit(changes)?;
        let revision = revision_events.revision;
        self.hub.publish(&[revision_events]);
        Some(revision)
    }

    /// Includes GC.
    pub fn compact(&self, revision: Revision) {
        let view = self.engine.view();
        let mut bounds = RevisionBounds::load(&*view).unwrap();
        bounds.check_compaction(revision).unwrap();
        bounds.compacted = Some(revision);
        let mut overlay = Overlay::new(&*view);
        bounds.store(&mut overlay);
        let batch = overlay.into_batch();
        drop(view);
        self.engine.write(batch).unwrap();
        loop {
            let step = crate::mvcc::gc_step(&*self.engine.view(), 1000).unwrap();
            self.engine.write(step.batch).unwrap();
            if step.done {
                return;
            }
        }
    }
}

pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Change {
    Change::Put { key: key.into(), value: value.into() }
}

pub fn create(request: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) }
}

pub fn cancel(watch_id: i64) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })) }
}

pub fn progress_request() -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) }
}

//! Runs openraft's own test suite for log stores on [`LogStore`].
//!
//! The suite applies entries with gaps, which the real state machine rejects, so this one is minimal.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use holdfast_base::env::{FaultyDisk, Halt};
use holdfast_base::metrics::{Metrics, NodeLabels};
use holdfast_base::rt;
use holdfast_base::types::{ClusterId, LogId, MemberId};
use holdfast_store::wal::{self, Wal, WalOptions};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, StorageError};
use parking_lot::Mutex;

use super::LogStore;
use super::purge_hold::PurgeHold;
use super::snapshot_fallback::SnapshotFallback;
use crate::apply::CorruptEntries;
use crate::raft::types::{OpenraftLogId, SnapshotMeta, StoredMembership, TypeConfig};

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, ()>;

/// Stores only the last applied entry and the membership.
#[derive(Clone, Default)]
struct TestStateMachine {
    state: Arc<Mutex<(Option<OpenraftLogId>, StoredMembership)>>,
    snapshot: Arc<Mutex<Option<SnapshotMeta>>>,
}

impl RaftSnapshotBuilder<TypeConfig> for TestStateMachine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (last_log_id, last_membership) = self.state.lock().clone();
        let meta = SnapshotMeta { last_log_id, last_membership };
        *self.snapshot.lock() = Some(meta.clone());
        Ok(Snapshot { meta, snapshot: () })
    }
}

impl RaftStateMachine<TypeConfig> for TestStateMachine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<OpenraftLogId>, StoredMembership)> {
        Ok(self.state.lock().clone())
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut state = self.state.lock();
            state.0 = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                state.1 = StoredMembership::new(Some(entry.log_id), membership);
            }
            drop(state);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, (): ()) -> io::Result<()> {
        *self.state.lock() = (meta.last_log_id, meta.last_membership.clone());
        *self.snapshot.lock() = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot.lock().clone().map(|meta| Snapshot { meta, snapshot: () }))
    }
}

/// A new disk for each test, with small segments, to fill several.
struct TestStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, TestStateMachine> for TestStoreBuilder {
    async fn build(&self) -> Result<((), LogStore, TestStateMachine), StorageError<TypeConfig>> {
        let disk = Arc::new(FaultyDisk::new(1));
        let identity = wal::WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let options = WalOptions { slots: 8, data_bytes: 1024, ..WalOptions::default() };
        let (log, _found) = Wal::open(disk, Path::new("/wal"), options, identity).expect("a new log");
        let halt = Halt::new(|reason| panic!("the suite broke it: {reason}"));
        let metrics = Metrics::new(&NodeLabels::default());
        let snapshot_fallback =
            SnapshotFallback::new(rt::watch::channel(LogId::default()).1, CorruptEntries::default());
        let log_store = LogStore::start(
            Arc::new(log),
            CorruptEntries::default(),
            snapshot_fallback,
            PurgeHold::default(),
            halt,
            metrics.disk,
        )
        .expect("a thread");
        Ok(((), log_store, TestStateMachine::default()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openraft_conformance_suite_passes() {
    Suite::test_all(TestStoreBuilder).await.expect("openraft's suite");
}

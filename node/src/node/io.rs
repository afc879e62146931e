//! Dependencies of a node on the outside world: disk, storage engine, object stores and halt.
//!
//! A real node uses files, RocksDB and process exit; a simulated one a faulty disk, the in-memory engine and a
//! callback. There is no other difference.

use std::sync::Arc;

use holdfast_base::env::{Disk, Halt};
use holdfast_base::rt::Tracer;
use holdfast_store::storage::EngineFactory;

use crate::archive::{ArchiveStore, ObjectStoreFactory, StoreLocation};
use crate::journal::Journal;

/// The disk, storage engine and halt of one node. Time and tasks come from [`holdfast_base::rt`].
#[derive(Clone, Debug)]
pub struct Io {
    pub disk: Arc<dyn Disk>,
    pub engines: Arc<dyn EngineFactory>,
    pub object_stores: Arc<dyn ObjectStoreFactory>,
    pub halt: Halt,
    /// `None` unless the logger of the process records into it.
    pub journal: Option<Journal>,
    /// `None` unless the process exports spans.
    pub tracer: Option<Tracer>,
}

impl Io {
    pub fn open_archive(&self, location: &StoreLocation) -> ArchiveStore {
        ArchiveStore::new(self.object_stores.open(location), &location.keys, &self.disk)
    }
}

#[cfg(not(madsim))]
impl Io {
    /// Files, RocksDB, and process exit when the node halts.
    pub fn real() -> Self {
        use holdfast_base::env::{DescriptorBudget, RealDisk, exit_now, restart_now};
        use holdfast_base::memory::{MemoryBudget, Share};
        use holdfast_store::storage::{BufferedEngineFactory, RocksEngineFactory};

        let memory = MemoryBudget::of_process();
        let rocksdb = RocksEngineFactory::within(memory, DescriptorBudget::of_process().engine_files);
        let engines = BufferedEngineFactory::within(Arc::new(rocksdb), Arc::clone(memory.share(Share::WriteBuffer)));
        let halt = Halt::with_restart(
            |_reason| exit_now(EXIT_HALTED),
            |_reason| {
                let error = restart_now();
                tracing::error!(%error, doc = "docs/runbooks/member-exits.md#halted", "restart failed");
                exit_now(EXIT_HALTED)
            },
        );

        Self {
            disk: Arc::new(RealDisk),
            engines: Arc::new(engines),
            object_stores: Arc::new(crate::archive::RemoteStores),
            halt,
            journal: None,
            tracer: None,
        }
    }
}

/// Exit code of a process whose node halted, for example after a failed fsync or corrupt state.
pub const EXIT_HALTED: u8 = 70;

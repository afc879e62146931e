//! Checkpoints that last as long as one backup.

use std::sync::{Arc, OnceLock};

use holdfast_base::rt;
use holdfast_store::storage::{CheckpointError, CheckpointFile, Engine, EngineError, Store, View};
use tokio::sync::oneshot;

/// Removed in the background when it is dropped. Any thread may drop it, also one without a runtime.
#[derive(Debug)]
pub struct TemporaryCheckpoint {
    pub name: String,
    pub files: Vec<CheckpointFile>,
    /// The task that removes the files has the last reference, because closing an engine blocks.
    engine: Arc<OnceLock<Arc<dyn Engine>>>,
    /// Dropped last, and wakes that task.
    _in_use: oneshot::Sender<()>,
}

/// A temporary checkpoint whose rows can be read.
#[derive(Debug)]
pub struct OpenCheckpoint(TemporaryCheckpoint);

impl TemporaryCheckpoint {
    /// Cancel-safe. Fails on a disk that is too full for a flush.
    pub async fn create(store: &Arc<Store>, name_prefix: &str) -> Result<Self, CheckpointError> {
        let name = format!("{name_prefix}{:016x}", rt::random_u64());
        let (store, engine, (in_use, dropped)) = (Arc::clone(store), Arc::default(), oneshot::channel());
        rt::spawn(remove_when(dropped, Arc::clone(&store), name.clone(), Arc::clone(&engine)));
        let create = move || {
            store.check_space_to_flush()?;
            Ok(Self { files: store.checkpoint_files(&name)?, name, engine, _in_use: in_use })
        };
        rt::spawn_blocking(create).await.map_err(EngineError::Io)?
    }
}

impl OpenCheckpoint {
    /// As [`TemporaryCheckpoint::create`].
    pub async fn create(store: &Arc<Store>, name_prefix: &str) -> Result<Self, CheckpointError> {
        let (checkpoint, store) = (TemporaryCheckpoint::create(store, name_prefix).await?, Arc::clone(store));
        let open = move || {
            let engine = store.open_checkpoint(&checkpoint.name)?;
            checkpoint.engine.get_or_init(|| engine);
            Ok(Self(checkpoint))
        };
        rt::spawn_blocking(open).await.map_err(EngineError::Io)?
    }

    pub fn view(&self) -> Box<dyn View + '_> {
        self.engine().view()
    }

    /// Its writes do not reach the member's state.
    pub fn engine(&self) -> &dyn Engine {
        &**self.0.engine.get().expect("create has opened it")
    }
}

async fn remove_when(
    dropped: oneshot::Receiver<()>,
    store: Arc<Store>,
    name: String,
    engine: Arc<OnceLock<Arc<dyn Engine>>>,
) {
    let _never_sent = dropped.await;
    let remove = move || {
        // First, because the engine may still be writing files.
        drop(engine);
        store.discard_checkpoints([&*name]);
    };
    let _panic_is_logged = rt::spawn_blocking(remove).await;
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use holdfast_base::env::{Disk, FaultyDisk};
    use holdfast_base::types::FeatureLevel;
    use holdfast_store::storage::MemoryEngineFactory;

    use super::*;

    #[tokio::test]
    async fn checkpoint_that_a_read_thread_drops_is_removed() {
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
        let factory = Arc::new(MemoryEngineFactory::new(Arc::clone(&disk)));
        let store = Arc::new(Store::open(factory, disk, Path::new("/data"), FeatureLevel::SUPPORTED).unwrap());
        let checkpoint = OpenCheckpoint::create(&store, "test-").await.unwrap();
        assert_eq!(store.list_checkpoints().unwrap().len(), 1);
        rt::reads().run_step(move || drop(checkpoint)).await.unwrap();
        let removed = async {
            while !store.list_checkpoints().unwrap().is_empty() {
                rt::sleep(Duration::from_millis(10)).await;
            }
        };
        rt::timeout(Duration::from_secs(30), removed).await.unwrap();
    }
}

//! A second runtime, for calls of a library that may hang or use much processor time.
//!
//! It has its own threads, also for blocking calls. So a network file system or a name server that does not answer
//! cannot use up those of the node.

// Implements the replacements for banned calls.
#![allow(clippy::disallowed_methods)]

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;

const WORKER_THREADS: usize = 2;

#[derive(Debug)]
pub struct IsolatedRuntime {
    name: &'static str,
    calls_max: usize,
    permits: Arc<Semaphore>,
    /// Started at the first call.
    handle: Mutex<Option<Handle>>,
}

impl IsolatedRuntime {
    /// Its threads live as long as the process.
    pub fn new(name: &'static str, calls_max: usize) -> Self {
        Self { name, calls_max, permits: Arc::new(Semaphore::new(calls_max)), handle: Mutex::default() }
    }

    /// Runs the call to its end even if the caller stops waiting, and counts it until then. So calls that hang cannot
    /// pile up. Fails if it panicked.
    pub async fn run<T: Send + 'static>(&self, call: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(io::Error::other)?;
        let task = self.handle()?.spawn(async move {
            let _permit = permit;
            call.await
        });
        task.await.map_err(io::Error::other)
    }

    fn handle(&self) -> io::Result<Handle> {
        let mut handle = self.handle.lock();
        if let Some(handle) = handle.as_ref() {
            return Ok(handle.clone());
        }
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(WORKER_THREADS).max_blocking_threads(self.calls_max).thread_name(self.name);
        // Dropping a runtime waits for its blocking calls.
        let runtime = Box::leak(Box::new(builder.enable_all().build()?));
        Ok(handle.insert(runtime.handle().clone()).clone())
    }
}

//! A simulated object store that delays calls, fails them, loses answers after success, and returns old listings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_node::archive::{
    MemoryObjectStore, ObjectInfo, ObjectStore, ObjectStoreFactory, PutMode, StoreCall, StoreError, StoreLocation,
};
use madsim::rand::{Rng as _, thread_rng};
use parking_lot::Mutex;

/// Fractions of all calls.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreFaults {
    pub delay_max: Duration,
    pub failed: f64,
    /// Executed, and then reported as failed.
    pub lost_answers: f64,
    /// Listings without the newest objects.
    pub old_listings: f64,
}

impl StoreFaults {
    /// Every call fails.
    pub const AWAY: Self =
        Self { delay_max: Duration::from_secs(2), failed: 1.0, lost_answers: 0.0, old_listings: 0.0 };

    /// From none to many, but most calls succeed.
    pub fn draw() -> Self {
        let rate = || [0.0, 0.05, 0.3][thread_rng().gen_range(0..3)];
        let delay_max = Duration::from_millis([5, 200, 2000][thread_rng().gen_range(0..3)]);
        Self { delay_max, failed: rate(), lost_answers: rate(), old_listings: rate() }
    }
}

/// Clones share objects and faults.
#[derive(Clone, Debug)]
pub struct FaultyObjectStore {
    objects: Arc<MemoryObjectStore>,
    faults: Arc<Mutex<StoreFaults>>,
}

impl FaultyObjectStore {
    pub fn set_faults(&self, faults: StoreFaults) {
        *self.faults.lock() = faults;
    }

    /// The objects at this moment, as if the cluster were lost now.
    pub fn frozen(&self) -> Arc<dyn ObjectStore> {
        Arc::new(MemoryObjectStore { objects: Mutex::new(self.objects.objects.lock().clone()), ..Default::default() })
    }

    fn call<'a, T: Send + 'a>(&'a self, call: impl FnOnce() -> StoreCall<'a, T> + Send + 'a) -> StoreCall<'a, T> {
        let faults = *self.faults.lock();
        let delay = move || madsim::time::sleep(faults.delay_max.mul_f64(thread_rng().r#gen::<f64>().powi(3) / 2.0));
        Box::pin(async move {
            delay().await;
            if thread_rng().gen_bool(faults.failed) {
                return Err(StoreError::Failed("503 Slow Down".to_owned()));
            }
            let result = call().await;
            delay().await;
            if thread_rng().gen_bool(faults.lost_answers) {
                Err(StoreError::Failed("connection reset".to_owned()))
            } else {
                result
            }
        })
    }
}

impl ObjectStore for FaultyObjectStore {
    fn put<'a>(&'a self, key: &'a str, data: Bytes, mode: PutMode) -> StoreCall<'a, ()> {
        self.call(move || self.objects.put(key, data, mode))
    }

    fn get<'a>(&'a self, key: &'a str) -> StoreCall<'a, Bytes> {
        self.call(move || self.objects.get(key))
    }

    fn list<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        Box::pin(async move {
            let mut objects = self.call(move || self.objects.list(dir)).await?;
            if thread_rng().gen_bool(self.faults.lock().old_listings) {
                objects.sort_by_key(|object| object.modified_unix_ms);
                objects.truncate(objects.len().saturating_sub(thread_rng().gen_range(1..8)));
            }
            Ok(objects)
        })
    }

    fn list_dirs<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<String>> {
        self.call(move || self.objects.list_dirs(dir))
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()> {
        self.call(move || self.objects.delete(key))
    }
}

/// The stores by URL, as one cluster reaches them. Each is empty at first. Clones share objects and faults.
#[derive(Clone, Debug, Default)]
pub struct ObjectStores {
    objects: Arc<Mutex<BTreeMap<String, Arc<MemoryObjectStore>>>>,
    faults: Arc<Mutex<BTreeMap<String, Arc<Mutex<StoreFaults>>>>>,
}

impl ObjectStores {
    pub fn at(&self, url: &str) -> FaultyObjectStore {
        FaultyObjectStore {
            objects: Arc::clone(self.objects.lock().entry(url.to_owned()).or_default()),
            faults: Arc::clone(self.faults.lock().entry(url.to_owned()).or_default()),
        }
    }

    /// The same stores, for a cluster whose links to them fail on their own.
    pub(super) fn with_own_faults(&self) -> Self {
        Self { objects: Arc::clone(&self.objects), faults: Arc::default() }
    }
}

impl ObjectStoreFactory for ObjectStores {
    fn open(&self, location: &StoreLocation) -> Arc<dyn ObjectStore> {
        Arc::new(self.at(&location.url))
    }
}

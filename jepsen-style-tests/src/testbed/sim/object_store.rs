//! A simulated object store that delays calls, fails them, loses answers after success, and returns old listings.
//! It can throttle and lock objects, keeps their versions, and counts calls.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_node::archive::{
    MemoryObjectStore, ObjectInfo, ObjectStore, ObjectStoreFactory, ObjectVersion, PutMode, StoreCall, StoreError,
    StoreLocation, VersionMarker, VersionPage, VersionQuery,
};
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::Instant;
use parking_lot::Mutex;

const PAGE_VERSIONS_MAX: usize = 20;

/// Numbers are fractions of all calls.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreFaults {
    pub delay_max: Duration,
    pub failed: f64,
    /// Executed, and then reported as failed.
    pub lost_answers: f64,
    /// Listings without the newest objects.
    pub old_listings: f64,
    /// A name can be changed once a second, as on R2 and GCS.
    pub is_throttling: bool,
    /// Younger objects can be neither deleted nor overwritten.
    pub lock: Duration,
    /// The credentials allow no change.
    pub is_read_only: bool,
}

impl StoreFaults {
    /// Every call fails.
    pub const AWAY: Self = Self {
        delay_max: Duration::from_secs(2),
        failed: 1.0,
        lost_answers: 0.0,
        old_listings: 0.0,
        is_throttling: false,
        lock: Duration::ZERO,
        is_read_only: false,
    };

    /// From none to many, but most calls succeed.
    pub fn draw() -> Self {
        let rate = || [0.0, 0.05, 0.3][thread_rng().gen_range(0..3)];
        let delay_max = Duration::from_millis([5, 200, 2000][thread_rng().gen_range(0..3)]);
        let lock = Duration::from_secs([0, 0, 20][thread_rng().gen_range(0..3)]);
        let is_throttling = thread_rng().gen_bool(0.5);
        Self {
            delay_max,
            failed: rate(),
            lost_answers: rate(),
            old_listings: rate(),
            is_throttling,
            lock,
            is_read_only: false,
        }
    }
}

/// Calls that failed count too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    pub put: u64,
    pub get: u64,
    pub list: u64,
    pub delete: u64,
}

#[derive(Debug)]
struct Version {
    unix_ms: u64,
    /// Unlike that time, not by the clock of a member.
    written_at: Instant,
    /// `None` for a delete marker.
    data: Option<Bytes>,
}

/// What all clusters share of a store.
#[derive(Debug, Default)]
struct Bucket {
    current: MemoryObjectStore,
    /// Oldest first for each key. The position of a version is its id.
    versions: Mutex<BTreeMap<String, Vec<Version>>>,
    counts: Mutex<RequestCounts>,
}

impl Bucket {
    /// Deletes the object if there is no `data`.
    fn change(&self, key: &str, data: Option<Bytes>, mode: PutMode, faults: StoreFaults) -> Result<(), StoreError> {
        if faults.is_read_only {
            return Err(StoreError::Failed("403 AccessDenied".to_owned()));
        }
        let (mut current, mut versions) = (self.current.objects.lock(), self.versions.lock());
        let newest = versions.get(key).and_then(|versions| versions.last()).filter(|_| current.contains_key(key));
        match newest.map(|version| version.written_at.elapsed()) {
            Some(age) if faults.is_throttling && age < Duration::from_secs(1) => {
                return Err(StoreError::Failed("429 Too Many Requests".to_owned()));
            }
            Some(_) if mode == PutMode::Create => return Err(StoreError::Exists),
            Some(age) if age < faults.lock => return Err(StoreError::Locked("403 RetentionPolicyNotMet".to_owned())),
            _ => {}
        }
        let unix_ms = rt::wall_unix_ms();
        match &data {
            Some(data) => current.insert(key.to_owned(), (data.clone(), unix_ms)),
            None => current.remove(key),
        };
        versions.entry(key.to_owned()).or_default().push(Version { unix_ms, written_at: Instant::now(), data });
        Ok(())
    }

    /// Pages are short, and some are empty. A marker is `<id>:<random>`, so that no page repeats the one before.
    fn list_versions(&self, query: &VersionQuery) -> VersionPage {
        let all = self.versions.lock();
        let below = all.iter().filter(|(key, _)| key.starts_with(&query.prefix));
        if query.is_for_dirs {
            let start = query.prefix.len();
            let dirs = below.filter_map(|(key, _)| Some(key[..start + key[start..].find('/')?].to_owned()));
            return VersionPage { dirs: dirs.collect(), ..VersionPage::default() };
        }
        let marked_id = query.after.version_id.as_deref().and_then(|marker| marker.split_once(':'));
        let mut after = (query.after.key.clone(), marked_id.map_or(0, |(id, _)| id.parse::<usize>().expect("an id")));
        let (size, mut page) = (thread_rng().gen_range(0..=PAGE_VERSIONS_MAX), VersionPage::default());
        for (key, versions) in below {
            for (id, version) in versions.iter().enumerate().rev() {
                if *key < after.0 || (*key == after.0 && id >= after.1) {
                    continue;
                }
                if page.versions.len() == size {
                    let version_id = Some(format!("{}:{}", after.1, rt::random_u64()));
                    return VersionPage { next: Some(VersionMarker { key: after.0, version_id }), ..page };
                }
                let bytes = version.data.as_ref().map_or(0, |data| data.len() as u64);
                let object = ObjectInfo { key: key.clone(), bytes, modified_unix_ms: version.unix_ms };
                page.versions.push(ObjectVersion { object, id: id.to_string(), is_deletion: version.data.is_none() });
                after = (key.clone(), id);
            }
        }
        page
    }

    fn get_version(&self, key: &str, id: &str) -> Option<Bytes> {
        self.versions.lock().get(key)?.get(id.parse::<usize>().ok()?)?.data.clone()
    }
}

/// Clones share objects and faults.
#[derive(Clone, Debug)]
pub struct FaultyObjectStore {
    bucket: Arc<Bucket>,
    faults: Arc<Mutex<StoreFaults>>,
}

impl FaultyObjectStore {
    pub fn set_faults(&self, faults: StoreFaults) {
        *self.faults.lock() = faults;
    }

    /// The objects at this moment, as if the cluster were lost now.
    pub fn frozen(&self) -> Arc<dyn ObjectStore> {
        Arc::new(MemoryObjectStore {
            objects: Mutex::new(self.bucket.current.objects.lock().clone()),
            ..Default::default()
        })
    }

    /// Of all clusters, since the start.
    pub fn counts(&self) -> RequestCounts {
        *self.bucket.counts.lock()
    }

    fn change<'a>(&'a self, key: &'a str, data: Option<Bytes>, mode: PutMode) -> StoreCall<'a, ()> {
        let faults = *self.faults.lock();
        self.call(move || Box::pin(ready(self.bucket.change(key, data, mode, faults))))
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
        self.bucket.counts.lock().put += 1;
        self.change(key, Some(data), mode)
    }

    fn get<'a>(&'a self, key: &'a str) -> StoreCall<'a, Bytes> {
        self.bucket.counts.lock().get += 1;
        self.call(move || self.bucket.current.get(key))
    }

    fn list<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        self.bucket.counts.lock().list += 1;
        Box::pin(async move {
            let mut objects = self.call(move || self.bucket.current.list(dir)).await?;
            if thread_rng().gen_bool(self.faults.lock().old_listings) {
                objects.sort_by_key(|object| object.modified_unix_ms);
                objects.truncate(objects.len().saturating_sub(thread_rng().gen_range(1..8)));
            }
            Ok(objects)
        })
    }

    fn list_dirs<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<String>> {
        self.bucket.counts.lock().list += 1;
        self.call(move || self.bucket.current.list_dirs(dir))
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()> {
        self.bucket.counts.lock().delete += 1;
        self.change(key, None, PutMode::Overwrite)
    }

    fn list_versions<'a>(&'a self, query: &'a VersionQuery) -> StoreCall<'a, VersionPage> {
        self.bucket.counts.lock().list += 1;
        self.call(move || Box::pin(ready(Ok(self.bucket.list_versions(query)))))
    }

    fn get_version<'a>(&'a self, key: &'a str, id: &'a str) -> StoreCall<'a, Bytes> {
        self.bucket.counts.lock().get += 1;
        self.call(move || Box::pin(ready(self.bucket.get_version(key, id).ok_or(StoreError::NotFound))))
    }
}

/// The stores by URL, as one cluster reaches them. Each is empty at first. Clones share objects and faults.
#[derive(Clone, Debug, Default)]
pub struct ObjectStores {
    buckets: Arc<Mutex<BTreeMap<String, Arc<Bucket>>>>,
    faults: Arc<Mutex<BTreeMap<String, Arc<Mutex<StoreFaults>>>>>,
}

impl ObjectStores {
    pub fn at(&self, url: &str) -> FaultyObjectStore {
        FaultyObjectStore {
            bucket: Arc::clone(self.buckets.lock().entry(url.to_owned()).or_default()),
            faults: Arc::clone(self.faults.lock().entry(url.to_owned()).or_default()),
        }
    }

    /// The same stores, for a cluster whose links to them fail on their own.
    pub(super) fn with_own_faults(&self) -> Self {
        Self { buckets: Arc::clone(&self.buckets), faults: Arc::default() }
    }
}

impl ObjectStoreFactory for ObjectStores {
    fn open(&self, location: &StoreLocation) -> Arc<dyn ObjectStore> {
        Arc::new(self.at(&location.url))
    }
}

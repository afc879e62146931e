//! An object store in memory, for tests and the simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;

use bytes::Bytes;
use futures::FutureExt as _;
use holdfast_base::rt;
use parking_lot::Mutex;

use super::{ObjectInfo, ObjectStore, PutMode, StoreCall, StoreError};

#[derive(Debug, Default)]
pub struct MemoryObjectStore {
    /// Content and time of each object.
    pub objects: Mutex<BTreeMap<String, (Bytes, u64)>>,
    /// Keys whose reads fail.
    pub unreadable: Mutex<BTreeSet<String>>,
}

impl ObjectStore for MemoryObjectStore {
    fn put<'a>(&'a self, key: &'a str, data: Bytes, mode: PutMode) -> StoreCall<'a, ()> {
        let mut objects = self.objects.lock();
        if mode == PutMode::Create && objects.contains_key(key) {
            return ready(Err(StoreError::Exists)).boxed();
        }
        objects.insert(key.to_owned(), (data, rt::wall_unix_ms()));
        ready(Ok(())).boxed()
    }

    fn get<'a>(&'a self, key: &'a str) -> StoreCall<'a, Bytes> {
        if self.unreadable.lock().contains(key) {
            return ready(Err(StoreError::Failed("access denied".to_owned()))).boxed();
        }
        ready(self.objects.lock().get(key).map(|(data, _)| data.clone()).ok_or(StoreError::NotFound)).boxed()
    }

    fn list<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        let objects = self.objects.lock();
        let below = objects.range(format!("{dir}/")..format!("{dir}0")).map(|(key, (data, unix_ms))| ObjectInfo {
            key: key.clone(),
            bytes: data.len() as u64,
            modified_unix_ms: *unix_ms,
        });
        ready(Ok(below.collect())).boxed()
    }

    fn list_dirs<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<String>> {
        let objects = self.objects.lock();
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let names: BTreeSet<&str> =
            objects.keys().filter_map(|key| key.get(..prefix.len() + key.strip_prefix(&prefix)?.find('/')?)).collect();
        ready(Ok(names.into_iter().map(str::to_owned).collect())).boxed()
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()> {
        self.objects.lock().remove(key);
        ready(Ok(())).boxed()
    }
}

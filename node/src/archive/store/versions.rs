//! A bucket with versions, as it was at a time (`--as-of`). Only for reading.
//!
//! Each call lists only the versions below its own directory. `as_of.rs` narrows that for the large ones.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::FutureExt as _;
use parking_lot::Mutex;

use super::{ObjectInfo, ObjectStore, PAGE_ATTEMPTS_MAX, PutMode, StoreCall, StoreError, repeat_request};
use crate::archive::objects::{BASES, OBJECT_TIMEOUT, within};
use crate::archive::{Archive, Progress};

/// A store that has never answered is reported soon.
const FIRST_PAGE_ATTEMPTS_MAX: usize = 4;

/// One page of the versions whose keys begin with `prefix`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionQuery {
    pub prefix: String,
    pub after: VersionMarker,
    /// Only the directories directly below the prefix are needed.
    pub is_for_dirs: bool,
}

/// A position in a listing. Without a version it follows all of the key, and an empty key is the start. With one, it
/// is from [`VersionPage::next`], and only the store knows its meaning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionMarker {
    pub key: String,
    pub version_id: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub struct VersionPage {
    /// The uploads of a key are listed newest first. Any page may be short or empty.
    pub versions: Vec<ObjectVersion>,
    /// Those that have versions of any time.
    pub dirs: Vec<String>,
    /// `None` on the last page.
    pub next: Option<VersionMarker>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectVersion {
    pub object: ObjectInfo,
    pub id: String,
    pub is_deletion: bool,
}

/// The pages of a listing so far.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The last change of each object before the time.
    changes: BTreeMap<String, ObjectVersion>,
    dirs: BTreeSet<String>,
    /// The next page may have more of its versions.
    pub last_key: String,
    /// The last page has versions, and all are from after the time.
    pub is_past_time: bool,
}

impl Listing {
    /// Stores report whole seconds. Of the changes in one second the earliest upload counts, because the archive never
    /// changes an object, and deletes none that is new.
    fn add(&mut self, page: VersionPage, before_unix_ms: u64) {
        self.dirs.extend(page.dirs);
        self.is_past_time = !page.versions.is_empty();
        for version in page.versions {
            let ObjectInfo { key, modified_unix_ms, .. } = &version.object;
            if *key > self.last_key {
                self.last_key.clone_from(key);
            }
            if *modified_unix_ms >= before_unix_ms {
                continue;
            }
            self.is_past_time = false;
            let replaces = |known: &ObjectVersion| {
                let known_unix_ms = known.object.modified_unix_ms;
                *modified_unix_ms > known_unix_ms || (*modified_unix_ms == known_unix_ms && !version.is_deletion)
            };
            if self.changes.get(key).is_none_or(replaces) {
                self.changes.insert(key.clone(), version);
            }
        }
    }

    /// Those that existed at the time, sorted by key.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectInfo> {
        self.changes.values().filter(|version| !version.is_deletion).map(|version| &version.object)
    }
}

#[derive(Debug)]
pub struct EarlierStore {
    store: Arc<dyn ObjectStore>,
    before_unix_ms: u64,
    /// Of the objects that listings have found.
    version_ids: Mutex<BTreeMap<String, String>>,
    pages: AtomicU64,
    /// Shows the long listings, and cancels them.
    pub(super) progress: Mutex<Progress>,
    /// Their results, by a name that `as_of.rs` chooses.
    pub(super) listed: Mutex<BTreeMap<String, Vec<ObjectInfo>>>,
}

impl EarlierStore {
    pub fn new(store: Arc<dyn ObjectStore>, before_unix_ms: u64) -> Self {
        Self {
            store,
            before_unix_ms,
            version_ids: Mutex::default(),
            pages: AtomicU64::new(0),
            progress: Mutex::default(),
            listed: Mutex::default(),
        }
    }

    /// Of all listings so far.
    pub(super) fn pages(&self) -> u64 {
        self.pages.load(Ordering::Relaxed)
    }

    /// Reads pages up to the last one, or until `is_done`. Then it leaves out the last key, which may be incomplete.
    async fn read_pages(
        &self,
        mut query: VersionQuery,
        is_done: &(dyn Fn(&Listing) -> bool + Sync),
    ) -> Result<Listing, StoreError> {
        let mut listing = Listing::default();
        loop {
            let read = || within(OBJECT_TIMEOUT, self.store.list_versions(&query)).boxed();
            let attempts = if self.pages() == 0 { FIRST_PAGE_ATTEMPTS_MAX } else { PAGE_ATTEMPTS_MAX };
            let mut page = repeat_request(attempts, read).await?;
            self.pages.fetch_add(1, Ordering::Relaxed);
            let next = page.next.take();
            listing.add(page, self.before_unix_ms);
            let Some(next) = next else { return Ok(listing) };
            if is_done(&listing) {
                listing.changes.remove(&listing.last_key);
                return Ok(listing);
            }
            if next == query.after {
                return Err(StoreError::Failed("versions not listed: the store repeats a page".to_owned()));
            }
            query.after = next;
        }
    }

    /// The objects that begin with `prefix` and sort after `after`, in their order. Has no limit on its whole time.
    pub(super) async fn scan(
        &self,
        prefix: String,
        after: String,
        is_done: &(dyn Fn(&Listing) -> bool + Sync),
    ) -> Result<Vec<ObjectInfo>, StoreError> {
        let query = VersionQuery { prefix, after: VersionMarker { key: after, version_id: None }, is_for_dirs: false };
        let listing = self.read_pages(query, is_done).await?;
        let (mut version_ids, mut objects) = (self.version_ids.lock(), Vec::new());
        for (key, version) in listing.changes.into_iter().filter(|(_, version)| !version.is_deletion) {
            version_ids.insert(key, version.id);
            objects.push(version.object);
        }
        Ok(objects)
    }

    /// Whether no object that was listed has a version. S3 gives such objects the ID `null`.
    pub(super) fn lacks_versions(&self) -> bool {
        self.version_ids.lock().values().all(|id| id == "null")
    }

    fn version_id(&self, key: &str) -> Option<String> {
        self.version_ids.lock().get(key).cloned()
    }

    fn read_only<'a>() -> StoreCall<'a, ()> {
        ready(Err(StoreError::Denied("an earlier state of a bucket cannot be changed".to_owned()))).boxed()
    }
}

fn prefix_of(dir: &str) -> String {
    if dir.is_empty() { String::new() } else { format!("{dir}/") }
}

impl ObjectStore for EarlierStore {
    fn put<'a>(&'a self, _key: &'a str, _data: Bytes, _mode: PutMode) -> StoreCall<'a, ()> {
        Self::read_only()
    }

    fn get<'a>(&'a self, key: &'a str) -> StoreCall<'a, Bytes> {
        Box::pin(async move {
            if self.version_id(key).is_none() {
                self.scan(key.to_owned(), String::new(), &|_| false).await?;
            }
            let id = self.version_id(key).ok_or(StoreError::NotFound)?;
            self.store.get_version(key, &id).await
        })
    }

    fn list<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        self.list_after(dir, "")
    }

    fn list_after<'a>(&'a self, dir: &'a str, after: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        Box::pin(async move { self.scan(prefix_of(dir), after.to_owned(), &|_| false).await })
    }

    /// Without the timelines that had no base yet. Other directories may have been empty.
    fn list_dirs<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<String>> {
        Box::pin(async move {
            let query = VersionQuery { prefix: prefix_of(dir), is_for_dirs: true, ..VersionQuery::default() };
            let listing = self.read_pages(query, &|_| false).await?;
            let mut dirs = Vec::new();
            for dir in listing.dirs {
                let is_timeline = dir.rsplit('/').next().is_some_and(Archive::is_timeline);
                let bases = format!("{dir}/{BASES}");
                if !is_timeline || !self.list(&bases).await?.is_empty() {
                    dirs.push(dir);
                }
            }
            Ok(dirs)
        })
    }

    fn delete<'a>(&'a self, _key: &'a str) -> StoreCall<'a, ()> {
        Self::read_only()
    }

    fn as_earlier(&self) -> Option<&EarlierStore> {
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_object_is_as_it_was_before_the_time() {
        let entries = [
            ("at-once", "attack", 4),
            ("at-once", "good", 4),
            ("at-once", "deletion", 4),
            ("deleted", "deletion", 6),
            ("deleted", "good", 2),
            ("overwritten", "attack", 5),
            ("overwritten", "good", 1),
            ("planted", "attack", 5),
            ("pruned", "deletion", 3),
            ("pruned", "old", 1),
        ];
        let mut listing = Listing::default();
        for (key, id, second) in entries {
            let object = ObjectInfo { key: key.to_owned(), bytes: 0, modified_unix_ms: second * 1000 };
            let version = ObjectVersion { object, id: id.to_owned(), is_deletion: id == "deletion" };
            listing.add(VersionPage { versions: vec![version], ..VersionPage::default() }, 5000);
            assert_eq!(listing.is_past_time, second >= 5);
        }
        let found: Vec<_> =
            listing.objects().map(|it| (it.key.as_str(), listing.changes[&it.key].id.as_str())).collect();
        assert_eq!(found, [("at-once", "good"), ("deleted", "good"), ("overwritten", "good")]);
    }
}

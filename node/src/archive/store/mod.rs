//! The interface to object stores.

mod as_of;
mod doctor;
#[cfg(not(madsim))]
mod errors;
mod lifecycle;
mod memory;
#[cfg(not(madsim))]
mod options;
#[cfg(not(madsim))]
mod remote;
#[cfg(not(madsim))]
mod s3;
pub(super) mod signals;
mod versions;

use std::fmt::Debug;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use holdfast_base::rt;

pub(super) use self::as_of::EarlierTimeline;
pub use self::lifecycle::BucketRules;
pub use self::memory::MemoryObjectStore;
#[cfg(not(madsim))]
pub use self::remote::RemoteStores;
pub use self::versions::{EarlierStore, ObjectVersion, VersionMarker, VersionPage, VersionQuery};
use super::KeySources;

/// With the delays between them, about a minute.
const PAGE_ATTEMPTS_MAX: usize = 12;
const PAGE_DELAY: Duration = Duration::from_millis(100);
const PAGE_DELAY_MAX: Duration = Duration::from_secs(10);

/// What a member needs to read archives, also if it has none of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreAccess {
    /// See [`StoreLocation::options_file`].
    pub options_file: Option<PathBuf>,
    pub keys: KeySources,
    /// For drills and other restores on a member.
    pub scratch_dir: PathBuf,
}

impl StoreAccess {
    pub fn new(data_dir: &Path) -> Self {
        Self { options_file: None, keys: KeySources::default(), scratch_dir: data_dir.join("scratch") }
    }

    pub fn location(&self, url: &str) -> StoreLocation {
        StoreLocation { options_file: self.options_file.clone(), keys: self.keys.clone(), ..StoreLocation::new(url) }
    }
}

/// Where an archive is, and how to log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreLocation {
    /// Accepted by [`check_url`].
    pub url: String,
    /// Lines of `NAME=value`, which override the environment.
    pub options_file: Option<PathBuf>,
    /// With any, the archive is encrypted.
    pub keys: KeySources,
    /// Reads a bucket with versions as it was at this time.
    pub as_of_unix_ms: Option<u64>,
}

impl StoreLocation {
    pub fn new(url: &str) -> Self {
        Self { url: url.to_owned(), options_file: None, keys: KeySources::default(), as_of_unix_ms: None }
    }
}

/// Returns the URL without a slash at the end, or what was expected.
pub fn check_url(text: &str) -> Result<String, &'static str> {
    const EXPECTED: &str = "s3://bucket/prefix, gs://bucket/prefix, az://container/prefix or an absolute directory";
    let url = text.trim().trim_end_matches('/');
    let url = if url.starts_with('/') { format!("file://{url}") } else { url.to_owned() };
    match url.split_once("://").ok_or(EXPECTED)? {
        ("file", path) if path.starts_with('/') => Ok(url),
        // The URL is logged, and shown to users.
        ("s3" | "gs" | "az", rest) if rest.contains(['@', '?', '#']) => {
            Err("a URL without credentials or options; these belong in the environment or the options file")
        }
        ("s3" | "gs" | "az", rest) if rest.split('/').all(|part| !matches!(part, "" | "." | "..")) => Ok(url),
        _ => Err(EXPECTED),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    pub key: String,
    pub bytes: u64,
    /// By the store's clock.
    pub modified_unix_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutMode {
    /// Fails with [`StoreError::Exists`], if the store supports conditions.
    Create,
    Overwrite,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("not found")]
    NotFound,
    #[error("already exists")]
    Exists,
    /// The object can be neither deleted nor overwritten until its lock ends.
    #[error("{0}")]
    Locked(String),
    /// Another attempt would get the same answer. Only for deletions, overwrites, and what concerns versions.
    #[error("{0}")]
    Denied(String),
    /// A put or a delete may have been executed.
    #[error("{0}")]
    Failed(String),
}

pub type StoreCall<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// Keys are paths below the store's URL. Calls may hang: callers set timeouts.
pub trait ObjectStore: Debug + Send + Sync + 'static {
    /// Atomic, and durable when it returns.
    fn put<'a>(&'a self, key: &'a str, data: Bytes, mode: PutMode) -> StoreCall<'a, ()>;

    fn get<'a>(&'a self, key: &'a str) -> StoreCall<'a, Bytes>;

    /// All objects below a directory, in any order. Recent changes may be missing.
    fn list<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<ObjectInfo>>;

    /// Those of them whose keys sort after `after`. A store that can begin a listing there does not visit the others.
    fn list_after<'a>(&'a self, dir: &'a str, after: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        let is_after = move |object: &ObjectInfo| object.key.as_str() > after;
        self.list(dir).map(move |listed| Ok(listed?.into_iter().filter(is_after).collect())).boxed()
    }

    /// The paths of the directories directly in `dir`, which is empty for the top.
    fn list_dirs<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<String>>;

    /// Succeeds if the object does not exist.
    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()>;

    fn list_versions<'a>(&'a self, _query: &'a VersionQuery) -> StoreCall<'a, VersionPage> {
        ready(Err(no_versions())).boxed()
    }

    fn get_version<'a>(&'a self, _key: &'a str, _id: &'a str) -> StoreCall<'a, Bytes> {
        ready(Err(no_versions())).boxed()
    }

    /// `None` if the store has none that its clients can read.
    fn bucket_rules(&self) -> StoreCall<'_, Option<BucketRules>> {
        ready(Ok(None)).boxed()
    }

    /// Listings of an earlier state are long, so [`super::Archive`] narrows them.
    fn as_earlier(&self) -> Option<&EarlierStore> {
        None
    }
}

fn no_versions() -> StoreError {
    StoreError::Denied("--as-of needs an s3:// bucket with versions".to_owned())
}

/// Repeats one request, such as for a page of a listing. Under throttling, a long listing that began again would never
/// end.
async fn repeat_request<'a, T>(attempts: usize, read: impl Fn() -> StoreCall<'a, T>) -> Result<T, StoreError> {
    let mut backoff = rt::Backoff::new(PAGE_DELAY, PAGE_DELAY_MAX);
    for _ in 1..attempts {
        match read().await {
            Err(StoreError::Failed(_)) => rt::sleep(backoff.next_delay()).await,
            answer => return answer,
        }
    }
    read().await
}

/// Determines where archives are stored.
pub trait ObjectStoreFactory: Debug + Send + Sync + 'static {
    /// Connects to nothing and cannot fail, so that a store never keeps a member from starting.
    fn open(&self, location: &StoreLocation) -> Arc<dyn ObjectStore>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized_and_contain_no_secrets() {
        assert_eq!(check_url("/mnt/archive/").as_deref(), Ok("file:///mnt/archive"));
        assert_eq!(check_url("s3://bucket/a/b/").as_deref(), Ok("s3://bucket/a/b"));
        for text in ["", "/", "archive", "file://archive", "s3://", "s3://b//a", "s3://key:secret@b", "ftp://host/a"] {
            assert!(check_url(text).is_err(), "{text}");
        }
    }
}

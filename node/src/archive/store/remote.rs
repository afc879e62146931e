//! Directories, S3, Azure Blob Storage and Google Cloud Storage, through the crate `object_store`.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path as LocalPath;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, TryFutureExt as _, TryStreamExt as _};
use holdfast_base::env::{RealDisk, read_file};
use holdfast_base::rt::IsolatedRuntime;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, GetOptions, ListResult, ObjectStoreExt as _, RetryConfig};
use parking_lot::Mutex;

use super::errors::{describe, from_change, is_not_implemented};
use super::options::{StoreOption, parse_options};
use super::s3::S3Requests;
use super::{
    BucketRules, EarlierStore, ObjectInfo, ObjectStore, ObjectStoreFactory, PAGE_ATTEMPTS_MAX, PutMode, StoreCall,
    StoreError, StoreLocation, VersionPage, VersionQuery, no_versions, repeat_request,
};
use crate::archive::objects::{CHUNK_TIMEOUT, OBJECT_BYTES_MAX};

/// Concurrent calls, and so connections and open files.
const CALLS_MAX: usize = 16;
const OPTIONS_BYTES_MAX: u64 = 64 * 1024;
const NO_CONDITIONS: &str =
    "the store may lack conditional puts, which the archive does not need: set AWS_CONDITIONAL_PUT=disabled";

#[derive(Clone)]
struct Backend {
    objects: Arc<dyn object_store::ObjectStore>,
    /// `None` for a directory.
    pages: Option<Pages>,
    s3: Option<Arc<S3Requests>>,
}

/// Lists a bucket page by page.
#[derive(Clone)]
struct Pages {
    bucket: Arc<dyn PaginatedListStore>,
    /// Empty, or ends with a slash.
    prefix: String,
}

#[derive(Debug)]
pub struct RemoteStores;

impl ObjectStoreFactory for RemoteStores {
    fn open(&self, location: &StoreLocation) -> Arc<dyn ObjectStore> {
        let client = Arc::new(Client { location: location.clone(), connected: Mutex::default() });
        let store = Arc::new(RemoteStore { client, runtime: IsolatedRuntime::new("archive", CALLS_MAX) });
        match location.as_of_unix_ms {
            Some(before_unix_ms) => Arc::new(EarlierStore::new(store, before_unix_ms)),
            None => store,
        }
    }
}

struct RemoteStore {
    client: Arc<Client>,
    runtime: IsolatedRuntime,
}

/// Without the options, which are secret.
impl fmt::Debug for RemoteStore {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("RemoteStore").field(&self.client.location.url).finish()
    }
}

struct Client {
    location: StoreLocation,
    /// With the text of the options file from which it was built.
    connected: Mutex<Option<(String, Backend)>>,
}

impl Client {
    /// Reads the options file for each call, so that new credentials need no restart. Blocks.
    fn backend(&self) -> Result<Backend, String> {
        let url = &self.location.url;
        if let Some(dir) = url.strip_prefix("file://") {
            // The library would create it, on the root file system if a volume is not mounted.
            if !LocalPath::new(dir).is_dir() {
                return Err(format!("directory not found: {dir}; check the path, and whether its volume is mounted"));
            }
            let files = LocalFileSystem::new_with_prefix(dir).map_err(|error| describe(&error))?;
            return Ok(Backend { objects: Arc::new(files.with_fsync(true)), pages: None, s3: None });
        }
        let options = self.options_text()?;
        let mut connected = self.connected.lock();
        if let Some((_, backend)) = connected.as_ref().filter(|(known, _)| *known == options) {
            return Ok(backend.clone());
        }
        let backend = connect(url, &parse_options(&options, url)?)?;
        *connected = Some((options, backend.clone()));
        Ok(backend)
    }

    /// Blocks.
    fn options_text(&self) -> Result<String, String> {
        let Some(path) = &self.location.options_file else { return Ok(String::new()) };
        let text = match read_file(&RealDisk, path, OPTIONS_BYTES_MAX + 1) {
            Ok(bytes) if bytes.len() as u64 > OPTIONS_BYTES_MAX => Err(format!("more than {OPTIONS_BYTES_MAX} bytes")),
            Ok(bytes) => holdfast_proto::text::decode_lossy(&bytes),
            Err(error) => Err(error.to_string()),
        };
        text.map_err(|reason| format!("options file unreadable: {}: {reason}", path.display()))
    }
}

/// The URL of the bucket, and the prefix in it.
fn split_url(url: &str) -> (&str, &str) {
    let start = url.find("://").map_or(0, |scheme| scheme + 3);
    url[start..].find('/').map_or((url, ""), |slash| (&url[..start + slash], &url[start + slash + 1..]))
}

/// Builds the client of a bucket. A macro, because the builders have no common trait.
macro_rules! build {
    ($builder:ty, $bucket:expr, $options:expr) => {{
        // Callers repeat failed calls, and report them meanwhile.
        let retry = RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(5), ..RetryConfig::default() };
        let mut builder = <$builder>::from_env().with_url($bucket).with_retry(retry);
        // The library's default of 30 s for a whole request is shorter than the callers' timeouts.
        let timeout = "timeout".parse().map_err(|error| describe(&error))?;
        builder = builder.with_config(timeout, format!("{}s", CHUNK_TIMEOUT.as_secs()));
        // Objects are deleted one at a time, and a plain DELETE has a status of its own. Azure has no such option.
        if let Ok(key) = "disable_bulk_delete".parse() {
            builder = builder.with_config(key, "true");
        }
        for (number, name, value) in $options {
            // Without the name, which may be a part of a secret.
            let key = name.parse().map_err(|_| format!("invalid options file: unknown name in line {number}"))?;
            builder = builder.with_config(key, value);
        }
        builder.build().map_err(|error| describe(&error))?
    }};
}

fn connect(url: &str, options: &[StoreOption]) -> Result<Backend, String> {
    let (bucket, prefix) = split_url(url);
    let path = Path::parse(prefix).map_err(|error| describe(&error))?;
    Ok(match url.split_once("://").unwrap_or_default().0 {
        "s3" => {
            let s3 = build!(AmazonS3Builder, bucket, options);
            let requests = S3Requests::new(s3.clone(), &http_options(options), prefix_of(&path))?;
            Backend { s3: Some(Arc::new(requests)), ..Backend::from_bucket(s3, path) }
        }
        "gs" => Backend::from_bucket(build!(GoogleCloudStorageBuilder, bucket, options), path),
        "az" => Backend::from_bucket(build!(MicrosoftAzureBuilder, bucket, options), path),
        scheme => return Err(format!("unknown scheme: {scheme}")),
    })
}

/// The builder for S3 keeps its settings for HTTP to itself, so they are collected in the same way.
fn http_options(options: &[StoreOption]) -> ClientOptions {
    let from_environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| name.starts_with("AWS_"));
    let named = from_environment.chain(options.iter().map(|(_, name, value)| (name.clone(), value.clone())));
    named.fold(ClientOptions::new(), |http, (name, value)| match name.to_ascii_lowercase().parse() {
        Ok(AmazonS3ConfigKey::Client(key)) => http.with_config(key, value),
        _ => http,
    })
}

fn prefix_of(dir: &Path) -> String {
    if dir.as_ref().is_empty() { String::new() } else { format!("{dir}/") }
}

impl Backend {
    fn from_bucket(bucket: impl object_store::ObjectStore + PaginatedListStore + Clone, path: Path) -> Self {
        let pages = Pages { bucket: Arc::new(bucket.clone()), prefix: prefix_of(&path) };
        Self { objects: Arc::new(PrefixStore::new(bucket, path)), pages: Some(pages), s3: None }
    }
}

impl Pages {
    /// Keys in the result include the prefix. Callers repeat the first page, and report its error meanwhile.
    async fn list(&self, dir: &Path, mut options: PaginatedListOptions) -> Result<Vec<ListResult>, StoreError> {
        let (prefix, mut pages) = (format!("{}{}", self.prefix, prefix_of(dir)), Vec::new());
        let prefix = Some(prefix.as_str()).filter(|prefix| !prefix.is_empty());
        loop {
            let read = || self.bucket.list_paginated(prefix, options.clone()).map_err(StoreError::from).boxed();
            let page = repeat_request(if pages.is_empty() { 1 } else { PAGE_ATTEMPTS_MAX }, read).await?;
            pages.push(page.result);
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                return Ok(pages);
            }
        }
    }

    /// `after` is empty for all objects.
    async fn objects(&self, dir: &Path, after: &str) -> Result<Vec<ObjectInfo>, StoreError> {
        let offset = (!after.is_empty()).then(|| format!("{}{after}", self.prefix));
        let pages = self.list(dir, PaginatedListOptions { offset, ..PaginatedListOptions::default() }).await?;
        let below = |object: ObjectInfo| Some(ObjectInfo { key: self.without_prefix(&object.key)?, ..object });
        let objects = pages.into_iter().flat_map(|page| page.objects).map(info_of).filter_map(below);
        // Azure's emulator ignores the offset.
        Ok(objects.filter(|object| object.key.as_str() > after).collect())
    }

    async fn dirs(&self, dir: &Path) -> Result<Vec<String>, StoreError> {
        let options = PaginatedListOptions { delimiter: Some("/".into()), ..PaginatedListOptions::default() };
        let dirs = self.list(dir, options).await?.into_iter().flat_map(|page| page.common_prefixes);
        let dirs: BTreeSet<String> = dirs.filter_map(|dir| self.without_prefix(dir.as_ref())).collect();
        Ok(dirs.into_iter().collect())
    }

    fn without_prefix(&self, key: &str) -> Option<String> {
        key.strip_prefix(&self.prefix).map(str::to_owned)
    }
}

fn info_of(object: object_store::ObjectMeta) -> ObjectInfo {
    let modified_unix_ms = u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0);
    ObjectInfo { key: object.location.into(), bytes: object.size, modified_unix_ms }
}

impl RemoteStore {
    fn call<T, F>(&self, key: &str, call: impl FnOnce(Backend, Path) -> F + Send + 'static) -> StoreCall<'_, T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, StoreError>> + Send,
    {
        let (client, path) = (Arc::clone(&self.client), Path::parse(key));
        let failed = |error: std::io::Error| StoreError::Failed(error.to_string());
        let running = self.runtime.run(async move {
            let backend = holdfast_base::rt::spawn_blocking(move || client.backend()).await.map_err(failed)?;
            let path = path.map_err(|error| StoreError::Failed(error.to_string()))?;
            call(backend.map_err(StoreError::Failed)?, path).await
        });
        async move { running.await.map_err(failed)? }.boxed()
    }

    fn download(&self, key: &str, version: Option<String>) -> StoreCall<'_, Bytes> {
        self.call(key, |backend, path| async move {
            match backend.objects.get_opts(&path, GetOptions { version, ..GetOptions::default() }).await {
                Err(object_store::Error::NotFound { .. }) => Err(StoreError::NotFound),
                // No object of ours is that large. The caller finds the empty content damaged.
                Ok(object) if object.meta.size > 2 * OBJECT_BYTES_MAX as u64 => Ok(Bytes::new()),
                object => Ok(object?.bytes().await?),
            }
        })
    }
}

impl ObjectStore for RemoteStore {
    fn put<'a>(&'a self, key: &'a str, data: Bytes, mode: PutMode) -> StoreCall<'a, ()> {
        self.call(key, move |Backend { objects, .. }, path| async move {
            if mode == PutMode::Overwrite {
                return objects.put(&path, data.into()).await.map(drop).map_err(|error| from_change(&error));
            }
            let created = match objects.put_opts(&path, data.clone().into(), object_store::PutMode::Create.into()).await
            {
                // Conditions are switched off. Keys contain digests, so an overwrite changes nothing.
                Err(object_store::Error::NotImplemented { .. }) => objects.put(&path, data.into()).await,
                Err(error) if is_not_implemented(&error.to_string()) => {
                    return Err(StoreError::Failed(format!("{}; {NO_CONDITIONS}", describe(&error))));
                }
                created => created,
            };
            match created {
                Err(error) if matches!(from_change(&error), StoreError::Locked(_)) => Err(StoreError::Exists),
                created => Ok(created.map(drop)?),
            }
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> StoreCall<'a, Bytes> {
        self.download(key, None)
    }

    fn list<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        self.list_after(dir, "")
    }

    fn list_after<'a>(&'a self, dir: &'a str, after: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        let after = after.to_owned();
        self.call(dir, |Backend { objects, pages, .. }, path| async move {
            if let Some(pages) = pages {
                return pages.objects(&path, &after).await;
            }
            let after = Path::parse(after).map_err(|error| StoreError::Failed(error.to_string()))?;
            Ok(objects.list_with_offset(Some(&path), &after).map_ok(info_of).try_collect().await?)
        })
    }

    fn list_dirs<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<String>> {
        self.call(dir, |Backend { objects, pages, .. }, path| async move {
            if let Some(pages) = pages {
                return pages.dirs(&path).await;
            }
            Ok(objects.list_with_delimiter(Some(&path)).await?.common_prefixes.into_iter().map(String::from).collect())
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()> {
        self.call(key, |backend, path| async move {
            match backend.objects.delete(&path).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(from_change(&error)),
            }
        })
    }

    fn list_versions<'a>(&'a self, query: &'a VersionQuery) -> StoreCall<'a, VersionPage> {
        let query = query.clone();
        self.call("", |backend, _| async move { backend.s3.ok_or_else(no_versions)?.list_versions(query).await })
    }

    fn get_version<'a>(&'a self, key: &'a str, id: &'a str) -> StoreCall<'a, Bytes> {
        self.download(key, Some(id.to_owned()))
    }

    fn bucket_rules(&self) -> StoreCall<'_, Option<BucketRules>> {
        self.call("", |backend, _| async move {
            let Some(s3) = backend.s3 else { return Ok(None) };
            s3.bucket_rules().await.map(Some)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_checked_without_showing_them() {
        let parse_options = |text| parse_options(text, "s3://bucket");
        let options =
            parse_options("# login\nexport AWS_REGION=\"eu\"\n\naws_server_side_encryption = AES256\n").unwrap();
        assert_eq!(options[0], (2, "aws_region".to_owned(), "eu".to_owned()));
        assert!(connect("s3://bucket/prefix", &options).is_ok());
        let error = connect("s3://bucket", &parse_options("\nc2VjcmV0==").unwrap()).err().unwrap();
        assert_eq!(error, "invalid options file: unknown name in line 2");
        assert_eq!(parse_options("secret").unwrap_err(), "invalid options file: line 1 is not NAME=value");
    }

    #[test]
    fn options_file_may_have_comments_and_be_saved_by_windows() {
        let text = "\u{feff}A=eu # region\r\nB = 'x # y' # it's quoted\r\nC=#a$b#\\\r\nD= # none\r\nE={\"a\": 1}\r\n\
            [s3://other] # east\r\nA=us\r\n";
        for bytes in [text.into(), text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()] {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            std::io::Write::write_all(&mut file, &bytes).unwrap();
            let location = StoreLocation { options_file: Some(file.path().into()), ..StoreLocation::new("") };
            let client = Client { location, connected: Mutex::default() };
            let options = parse_options(&client.options_text().unwrap(), "").unwrap();
            let options: Vec<_> = options.iter().map(|(_, name, value)| format!("{name}={value}")).collect();
            assert_eq!(options, ["a=eu", "b=x # y", "c=#a$b#\\", "d=", "e={\"a\": 1}"]);
        }
        assert_eq!(parse_options("A=\"secret", "").unwrap_err(), "invalid options file: line 1 has an open quote");
        assert!(parse_options("[default]\nA=b", "").unwrap_err().contains("line 1 is not a URL"));
        assert!(parse_options("# \u{fffd}\nA=\u{fffd}", "").unwrap_err().contains("line 2 is not UTF-8"));
    }

    #[test]
    fn federation_file_of_google_is_rejected_with_the_way_on() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        std::io::Write::write_all(&mut file, br#"{"type": "external_account"}"#).unwrap();
        let text =
            format!("GOOGLE_BASE_URL=http://127.0.0.1:1\nGOOGLE_APPLICATION_CREDENTIALS={}", file.path().display());
        let error = connect("gs://bucket", &parse_options(&text, "").unwrap()).err().unwrap();
        assert!(error.ends_with("clouds.md#google"), "{error}");
    }

    #[tokio::test]
    async fn missing_directory_is_not_created() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("volume");
        let store = RemoteStores.open(&StoreLocation::new(&format!("file://{}", dir.display())));
        let error = store.put("a/b", Bytes::new(), PutMode::Create).await.unwrap_err();
        assert!(error.to_string().contains("directory not found") && !dir.exists(), "{error}");
    }
}

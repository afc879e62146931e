//! Directories, S3, Azure Blob Storage and Google Cloud Storage, through the crate `object_store`.

use std::error::Error;
use std::fmt;
use std::path::Path as LocalPath;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, TryStreamExt as _};
use holdfast_base::env::{RealDisk, read_file};
use holdfast_base::rt::IsolatedRuntime;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, GetOptions, ObjectStoreExt as _, RetryConfig};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::versions::Versions;
use super::{ObjectInfo, ObjectStore, ObjectStoreFactory, PutMode, StoreCall, StoreError, StoreLocation};
use crate::archive::objects::{CHUNK_TIMEOUT, OBJECT_BYTES_MAX};

/// Concurrent calls, and so connections and open files.
const CALLS_MAX: usize = 16;
const OPTIONS_BYTES_MAX: u64 = 64 * 1024;
/// Error texts contain the store's answer, which may be a whole web page.
const ERROR_CHARS_MAX: usize = 600;
const NO_CONDITIONS: &str =
    "the store may lack conditional puts, which the archive does not need: set AWS_CONDITIONAL_PUT=disabled";

type Backend = Arc<dyn object_store::ObjectStore>;

#[derive(Debug)]
pub struct RemoteStores;

impl ObjectStoreFactory for RemoteStores {
    fn open(&self, location: &StoreLocation) -> Arc<dyn ObjectStore> {
        let client = Arc::new(Client { location: location.clone(), connected: Mutex::default() });
        let store = RemoteStore { client, runtime: IsolatedRuntime::new("archive", CALLS_MAX) };
        match location.as_of_unix_ms {
            Some(before_unix_ms) => Arc::new(EarlierStore { store, before_unix_ms, versions: OnceCell::new() }),
            None => Arc::new(store),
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
            return Ok(Arc::new(files.with_fsync(true)));
        }
        let options = self.options_text()?;
        let mut connected = self.connected.lock();
        if let Some((_, backend)) = connected.as_ref().filter(|(known, _)| *known == options) {
            return Ok(Arc::clone(backend));
        }
        let backend = connect(url, &parse_options(&options, url)?)?;
        *connected = Some((options, Arc::clone(&backend)));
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

/// Line number, name in lower case, and value.
type StoreOption = (usize, String, String);

/// Lines of `NAME=value`, as in the environment files of systemd and shells. Those after a line `[PREFIX]` count only
/// for a `url` at or below that prefix, because the archive of another region may need another login.
fn parse_options(text: &str, url: &str) -> Result<Vec<StoreOption>, String> {
    let lines = (1..).zip(text.lines().flat_map(|line| line.split('\r')).map(str::trim));
    let (mut options, mut is_for_url) = (Vec::new(), true);
    for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        if let Some(prefix) = without_comment(line).strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            // Such as `[default]` of another program's file, which would hide all lines after it.
            if !prefix.contains('/') {
                return Err(format!("invalid options file: line {number} is not a URL like [s3://bucket]"));
            }
            let rest = url.strip_prefix(prefix.trim().trim_end_matches('/'));
            is_for_url = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
            continue;
        }
        let pair = line.trim_start_matches("export ").split_once('=');
        let (name, value) = pair.ok_or_else(|| format!("invalid options file: line {number} is not NAME=value"))?;
        let value = unquoted(value).ok_or_else(|| format!("invalid options file: line {number} has an open quote"))?;
        if [name, value].iter().any(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(format!("invalid options file: line {number} is not UTF-8; save it as UTF-8"));
        }
        options.extend(is_for_url.then(|| (number, name.trim().to_ascii_lowercase(), value.to_owned())));
    }
    Ok(options)
}

/// As in a shell, a comment begins with a `#` that follows a space.
fn without_comment(text: &str) -> &str {
    let start = text.match_indices('#').map(|(at, _)| at).find(|at| text[..*at].ends_with(char::is_whitespace));
    text[..start.unwrap_or(text.len())].trim()
}

/// A value without its quotes and its comment. Unlike in a shell, `$` and `\` are plain, because secrets and JSON have
/// them.
fn unquoted(value: &str) -> Option<&str> {
    let Some(quote) = value.trim_start().chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        return Some(without_comment(value));
    };
    let rest = &value.trim_start()[1..];
    let (end, _) = rest.match_indices(quote).find(|(at, _)| without_comment(&rest[at + 1..]).is_empty())?;
    Some(&rest[..end])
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
    let prefix = Path::parse(prefix).map_err(|error| describe(&error))?;
    Ok(match url.split_once("://").unwrap_or_default().0 {
        "s3" => Arc::new(PrefixStore::new(build!(AmazonS3Builder, bucket, options), prefix)),
        "gs" => Arc::new(PrefixStore::new(build!(GoogleCloudStorageBuilder, bucket, options), prefix)),
        "az" => Arc::new(PrefixStore::new(build!(MicrosoftAzureBuilder, bucket, options), prefix)),
        scheme => return Err(format!("unknown scheme: {scheme}")),
    })
}

async fn list_versions(client: Arc<Client>, before_unix_ms: u64) -> Result<Versions, String> {
    let url = client.location.url.clone();
    let text = holdfast_base::rt::spawn_blocking(move || client.options_text()).await;
    let options = parse_options(&text.map_err(|error| error.to_string())??, &url)?;
    let (bucket, prefix) = split_url(&url);
    let s3 = build!(AmazonS3Builder, bucket, &options);
    // The builder keeps its settings for HTTP to itself, so they are collected in the same way.
    let from_environment = std::env::vars().filter(|(name, _)| name.starts_with("AWS_"));
    let named = from_environment.chain(options.into_iter().map(|(_, name, value)| (name, value)));
    let http = named.fold(ClientOptions::new(), |http, (name, value)| match name.to_ascii_lowercase().parse() {
        Ok(AmazonS3ConfigKey::Client(key)) => http.with_config(key, value),
        _ => http,
    });
    let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
    Versions::list(&s3, &http, &prefix, before_unix_ms).await
}

/// The error with its last cause, which the library's own text leaves out.
pub(super) fn describe(error: &(dyn Error + 'static)) -> String {
    let text = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last().map(ToString::to_string);
    // It may quote the name of any object in the bucket.
    let short: String = text.chars().filter(|letter| !letter.is_control()).take(ERROR_CHARS_MAX).collect();
    match cause
        .filter(|cause| !cause.contains(char::is_control) && cause.len() < ERROR_CHARS_MAX && !short.contains(cause))
    {
        Some(cause) if cause.contains("URL scheme is not allowed") => {
            format!("{short}: the endpoint does not use https; set AWS_ALLOW_HTTP=true to allow that")
        }
        Some(cause) => format!("{short}: {cause}"),
        None => short,
    }
}

/// The status, or S3's error code. The library has no type for either.
fn is_not_implemented(error: &str) -> bool {
    error.contains("501 Not Implemented") || error.contains("<Code>NotImplemented</Code>")
}

impl From<object_store::Error> for StoreError {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::AlreadyExists { .. } => Self::Exists,
            other => Self::Failed(describe(&other)),
        }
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

    fn get_version(&self, key: &str, version: Option<String>) -> StoreCall<'_, Bytes> {
        self.call(key, |backend, path| async move {
            match backend.get_opts(&path, GetOptions { version, ..GetOptions::default() }).await {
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
        self.call(key, move |backend, path| async move {
            if mode == PutMode::Create {
                match backend.put_opts(&path, data.clone().into(), object_store::PutMode::Create.into()).await {
                    // Conditions are switched off. Keys contain digests, so an overwrite changes nothing.
                    Err(object_store::Error::NotImplemented { .. }) => {}
                    Err(error) if is_not_implemented(&error.to_string()) => {
                        return Err(StoreError::Failed(format!("{}; {NO_CONDITIONS}", describe(&error))));
                    }
                    created => return Ok(created.map(drop)?),
                }
            }
            Ok(backend.put(&path, data.into()).await.map(drop)?)
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> StoreCall<'a, Bytes> {
        self.get_version(key, None)
    }

    fn list<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        self.call(
            dir,
            |backend, path| async move { Ok(backend.list(Some(&path)).map_ok(info_of).try_collect().await?) },
        )
    }

    fn list_after<'a>(&'a self, dir: &'a str, after: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        let after = Path::parse(after).map_err(|error| StoreError::Failed(error.to_string()));
        self.call(dir, |backend, path| async move {
            Ok(backend.list_with_offset(Some(&path), &after?).map_ok(info_of).try_collect().await?)
        })
    }

    fn list_dirs<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<String>> {
        self.call(dir, |backend, path| async move {
            Ok(backend.list_with_delimiter(Some(&path)).await?.common_prefixes.into_iter().map(String::from).collect())
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()> {
        self.call(key, |backend, path| async move {
            match backend.delete(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                deleted => Ok(deleted?),
            }
        })
    }
}

/// A bucket with versions, as it was before a time.
#[derive(Debug)]
struct EarlierStore {
    store: RemoteStore,
    before_unix_ms: u64,
    versions: OnceCell<Versions>,
}

impl EarlierStore {
    async fn versions(&self) -> Result<&Versions, StoreError> {
        let list = async || {
            let listing = self.store.runtime.run(list_versions(Arc::clone(&self.store.client), self.before_unix_ms));
            listing.await.map_err(|error| error.to_string())?
        };
        self.versions.get_or_try_init(list).await.map_err(StoreError::Failed)
    }

    fn read_only<'a>() -> StoreCall<'a, ()> {
        std::future::ready(Err(StoreError::Failed("an earlier state of a bucket cannot be changed".to_owned()))).boxed()
    }
}

impl ObjectStore for EarlierStore {
    fn put<'a>(&'a self, _key: &'a str, _data: Bytes, _mode: PutMode) -> StoreCall<'a, ()> {
        Self::read_only()
    }

    fn get<'a>(&'a self, key: &'a str) -> StoreCall<'a, Bytes> {
        Box::pin(async move {
            let version = self.versions().await?.version_id(key).ok_or(StoreError::NotFound)?;
            self.store.get_version(key, Some(version)).await
        })
    }

    fn list<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<ObjectInfo>> {
        Box::pin(async move { Ok(self.versions().await?.objects(dir).collect()) })
    }

    fn list_dirs<'a>(&'a self, dir: &'a str) -> StoreCall<'a, Vec<String>> {
        Box::pin(async move { Ok(self.versions().await?.dirs(dir)) })
    }

    fn delete<'a>(&'a self, _key: &'a str) -> StoreCall<'a, ()> {
        Self::read_only()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_count_only_for_their_urls() {
        let text = "a=all\n[s3://west/]\na=west\n[s3://east/kv]\na=east";
        let values = |url| parse_options(text, url).unwrap().into_iter().map(|(.., value)| value).collect::<Vec<_>>();
        assert_eq!([values("s3://west/kv"), values("s3://east/kv")], [["all", "west"], ["all", "east"]]);
        assert_eq!([values("s3://western"), values("s3://east")], [["all"], ["all"]]);
    }

    #[test]
    fn options_are_checked_without_showing_them() {
        let parse_options = |text| parse_options(text, "s3://bucket");
        let options =
            parse_options("# login\nexport AWS_REGION=\"eu\"\n\naws_server_side_encryption = AES256\n").unwrap();
        assert_eq!(options[0], (2, "aws_region".to_owned(), "eu".to_owned()));
        assert!(connect("s3://bucket/prefix", &options).is_ok());
        let error = connect("s3://bucket", &parse_options("\nc2VjcmV0==").unwrap()).unwrap_err();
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

    #[tokio::test]
    async fn missing_directory_is_not_created() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("volume");
        let store = RemoteStores.open(&StoreLocation::new(&format!("file://{}", dir.display())));
        let error = store.put("a/b", Bytes::new(), PutMode::Create).await.unwrap_err();
        assert!(error.to_string().contains("directory not found") && !dir.exists(), "{error}");
    }
}

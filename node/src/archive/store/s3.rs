//! The requests to S3 that `object_store` lacks: the list of versions, and the settings of the bucket.
//!
//! The library signs their URLs, and the answers are parsed here.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use http::StatusCode;
use jiff::Timestamp;
use object_store::ClientOptions;
use object_store::aws::AmazonS3;
use object_store::client::{HttpClient, HttpConnector as _, HttpRequestBody, ReqwestConnector};
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer as _};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::errors::describe;
use super::lifecycle::{BucketRules, Lifecycle};
use super::{ObjectInfo, ObjectVersion, StoreError, VersionMarker, VersionPage, VersionQuery, repeat_request};

const SIGNATURE_VALIDITY: Duration = Duration::from_secs(300);
/// As many as the library makes of its own requests.
const SETTING_ATTEMPTS_MAX: usize = 3;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    is_truncated: bool,
    next_key_marker: Option<String>,
    next_version_id_marker: Option<String>,
    #[serde(default)]
    version: Vec<Entry>,
    #[serde(default)]
    delete_marker: Vec<Entry>,
    #[serde(default)]
    common_prefixes: Vec<Directory>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    version_id: String,
    last_modified: String,
    #[serde(default)]
    size: u64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Directory {
    prefix: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Versioning {
    /// Absent if the bucket never had versions.
    status: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorAnswer {
    code: String,
}

#[derive(Debug)]
pub(super) struct S3Requests {
    s3: AmazonS3,
    http: HttpClient,
    /// Empty, or ends with a slash.
    prefix: String,
}

fn failed(error: impl std::error::Error + 'static) -> StoreError {
    StoreError::Failed(describe(&error))
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, StoreError> {
    quick_xml::de::from_reader(body).map_err(failed)
}

impl S3Requests {
    pub fn new(s3: AmazonS3, options: &ClientOptions, prefix: String) -> Result<Self, String> {
        Ok(Self { s3, http: ReqwestConnector::default().connect(options).map_err(|error| describe(&error))?, prefix })
    }

    /// Makes one attempt.
    async fn get(&self, query: Vec<(&'static str, String)>, permission: &str) -> Result<Bytes, StoreError> {
        let (bucket, query) = (Path::default(), SignedUrlOptions::new().with_query(query));
        let url = self.s3.signed_url_opts(http::Method::GET, &bucket, SIGNATURE_VALIDITY, &query).await;
        let request = http::Request::get(url.map_err(failed)?.as_str()).body(HttpRequestBody::empty());
        let answer = self.http.execute(request.map_err(failed)?).await.map_err(failed)?;
        let status = answer.status();
        let body = answer.into_body().bytes().await.map_err(failed)?;
        if status.is_success() {
            return Ok(body);
        }
        let code: String =
            parse::<ErrorAnswer>(&body).unwrap_or_default().code.chars().filter(char::is_ascii_alphanumeric).collect();
        Err(match (status, code.as_str()) {
            (_, "NoSuchLifecycleConfiguration") => StoreError::NotFound,
            (StatusCode::FORBIDDEN, "AccessDenied" | "") => {
                StoreError::Denied(format!("{status}; this needs the permission {permission}"))
            }
            (StatusCode::MOVED_PERMANENTLY, _) | (_, "AuthorizationQueryParametersError") => {
                StoreError::Denied(format!("{status}: {code}; set AWS_REGION to the region of the bucket"))
            }
            (StatusCode::FORBIDDEN | StatusCode::NOT_FOUND | StatusCode::NOT_IMPLEMENTED, _) => {
                StoreError::Denied(format!("{status}: {code}"))
            }
            _ => StoreError::Failed(format!("{status}: {code}")),
        })
    }

    pub async fn list_versions(&self, query: VersionQuery) -> Result<VersionPage, StoreError> {
        let VersionQuery { prefix, after, is_for_dirs } = query;
        let mut query = vec![("versions", String::new()), ("prefix", format!("{}{prefix}", self.prefix))];
        query.extend(is_for_dirs.then(|| ("delimiter", "/".to_owned())));
        // A marker from the store is sent back as it came, because some stores encode their own position in it.
        match after.version_id {
            Some(id) => {
                query.push(("key-marker", after.key));
                query.extend((!id.is_empty()).then_some(("version-id-marker", id)));
            }
            None if after.key.is_empty() => {}
            None => query.push(("key-marker", format!("{}{}", self.prefix, after.key))),
        }
        let body = self.get(query, "s3:ListBucketVersions").await?;
        self.read_page(parse(&body)?)
    }

    fn read_page(&self, page: Page) -> Result<VersionPage, StoreError> {
        let mut versions = Vec::new();
        let deletions = page.delete_marker.into_iter().map(|entry| (entry, true));
        for (entry, is_deletion) in deletions.chain(page.version.into_iter().map(|entry| (entry, false))) {
            let Some(key) = entry.key.strip_prefix(&self.prefix) else { continue };
            let time = entry.last_modified.parse::<Timestamp>().map_err(failed)?;
            let modified_unix_ms = u64::try_from(time.as_millisecond()).unwrap_or(0);
            let object = ObjectInfo { key: key.to_owned(), bytes: entry.size, modified_unix_ms };
            versions.push(ObjectVersion { object, id: entry.version_id, is_deletion });
        }
        let path_of = |dir: &Directory| Some(dir.prefix.strip_prefix(&self.prefix)?.strip_suffix('/')?.to_owned());
        let next = page.is_truncated.then(|| VersionMarker {
            key: page.next_key_marker.unwrap_or_default(),
            version_id: Some(page.next_version_id_marker.unwrap_or_default()),
        });
        Ok(VersionPage { versions, dirs: page.common_prefixes.iter().filter_map(path_of).collect(), next })
    }

    async fn get_setting(&self, name: &'static str, permission: &str) -> Result<Bytes, StoreError> {
        repeat_request(SETTING_ATTEMPTS_MAX, || self.get(vec![(name, String::new())], permission).boxed()).await
    }

    pub async fn bucket_rules(&self) -> Result<BucketRules, StoreError> {
        let lifecycle = match self.get_setting("lifecycle", "s3:GetLifecycleConfiguration").await {
            Err(StoreError::NotFound) => Lifecycle::default(),
            body => parse(&body?)?,
        };
        let versioning = self.get_setting("versioning", "s3:GetBucketVersioning").await;
        let versioning = versioning.and_then(|body| parse::<Versioning>(&body)).map_err(|error| error.to_string());
        let has_versions = versioning.map(|it| it.status.is_some_and(|status| !status.is_empty()));
        Ok(BucketRules { prefix: self.prefix.clone(), has_versions, lifecycle })
    }
}

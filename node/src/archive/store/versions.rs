//! An S3 bucket with versions, as it was at a time (`holdfast restore --as-of`). Only for reading.
//!
//! `object_store` can read a version, but not list them. So it signs the URL of `ListObjectVersions`, and the answer is
//! parsed here.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use object_store::ClientOptions;
use object_store::aws::AmazonS3;
use object_store::client::{HttpConnector as _, HttpRequestBody, ReqwestConnector};
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer as _};
use serde::Deserialize;

use super::ObjectInfo;
use super::remote::describe;

const SIGNATURE_VALIDITY: Duration = Duration::from_secs(300);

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

/// The last change of an object before the time.
#[derive(Debug)]
struct Change {
    unix_ms: u64,
    /// Id and size; `None` for a deletion.
    version: Option<(String, u64)>,
}

#[derive(Debug, Default)]
pub(super) struct Versions {
    /// By the key below the prefix.
    changes: BTreeMap<String, Change>,
}

impl Versions {
    /// Lists all versions below `prefix`, which is empty or ends with a slash.
    pub async fn list(
        s3: &AmazonS3,
        options: &ClientOptions,
        prefix: &str,
        before_unix_ms: u64,
    ) -> Result<Self, String> {
        let http = ReqwestConnector::default().connect(options).map_err(|error| describe(&error))?;
        let (mut versions, mut markers) = (Self::default(), Vec::new());
        loop {
            let query = [("versions", String::new()), ("prefix", prefix.to_owned())].into_iter().chain(markers.clone());
            let (bucket, query) = (Path::default(), SignedUrlOptions::new().with_query(query));
            let url = s3.signed_url_opts(http::Method::GET, &bucket, SIGNATURE_VALIDITY, &query).await;
            let request = http::Request::get(url.map_err(|error| describe(&error))?.as_str());
            let request = request.body(HttpRequestBody::empty()).map_err(|error| describe(&error))?;
            let answer = http.execute(request).await.map_err(|error| describe(&error))?;
            if !answer.status().is_success() {
                let needed = "--as-of needs the permissions s3:ListBucketVersions and s3:GetObjectVersion";
                return Err(format!("versions not listed: {}; {needed}", answer.status()));
            }
            let body = answer.into_body().bytes().await.map_err(|error| describe(&error))?;
            let page: Page = quick_xml::de::from_reader(&*body).map_err(|error| describe(&error))?;
            let next = [("key-marker", &page.next_key_marker), ("version-id-marker", &page.next_version_id_marker)];
            let next: Vec<_> = next.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect();
            let is_truncated = page.is_truncated;
            versions.add(page, prefix, before_unix_ms)?;
            if !is_truncated {
                return Ok(versions);
            }
            if std::mem::replace(&mut markers, next) == markers {
                return Err("versions not listed: the store repeats a page".to_owned());
            }
        }
    }

    /// Stores report whole seconds. Of the changes in one second the earliest upload counts, because the archive never
    /// changes an object, and deletes none that is new.
    fn add(&mut self, page: Page, prefix: &str, before_unix_ms: u64) -> Result<(), String> {
        let deletions = page.delete_marker.into_iter().map(|entry| (entry, false));
        // Newest first for each key.
        for (entry, is_upload) in deletions.chain(page.version.into_iter().map(|entry| (entry, true))) {
            let time = entry.last_modified.parse::<Timestamp>().map_err(|error| describe(&error))?;
            let unix_ms = u64::try_from(time.as_millisecond()).unwrap_or(0);
            let Some(key) = entry.key.strip_prefix(prefix).filter(|_| unix_ms < before_unix_ms) else { continue };
            let is_later = |known: &Change| unix_ms > known.unix_ms || (unix_ms == known.unix_ms && is_upload);
            if self.changes.get(key).is_none_or(is_later) {
                let version = is_upload.then_some((entry.version_id, entry.size));
                self.changes.insert(key.to_owned(), Change { unix_ms, version });
            }
        }
        Ok(())
    }

    /// `None` if the object did not exist.
    pub fn version_id(&self, key: &str) -> Option<String> {
        self.changes.get(key)?.version.as_ref().map(|(id, _)| id.clone())
    }

    /// The objects below a directory, which is empty for the top.
    pub fn objects(&self, dir: &str) -> impl Iterator<Item = ObjectInfo> {
        let start = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let below = self.changes.range(start.clone()..).take_while(move |(key, _)| key.starts_with(&start));
        below.filter_map(|(key, change)| {
            Some(ObjectInfo { key: key.clone(), bytes: change.version.as_ref()?.1, modified_unix_ms: change.unix_ms })
        })
    }

    /// The paths of the directories directly in `dir`.
    pub fn dirs(&self, dir: &str) -> Vec<String> {
        let start = if dir.is_empty() { 0 } else { dir.len() + 1 };
        let parent = |object: ObjectInfo| Some(object.key[..start + object.key[start..].find('/')?].to_owned());
        let mut dirs: Vec<String> = self.objects(dir).filter_map(parent).collect();
        dirs.dedup();
        dirs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_object_is_as_it_was_before_the_time() {
        let entries = [
            ("Version", "t/overwritten", "attack", 5),
            ("Version", "t/overwritten", "good", 1),
            ("DeleteMarker", "t/deleted", "attack", 6),
            ("Version", "t/deleted", "good", 2),
            ("DeleteMarker", "t/pruned", "retention", 3),
            ("Version", "t/pruned", "old", 1),
            ("Version", "t/at-once", "attack", 4),
            ("Version", "t/at-once", "good", 4),
            ("Version", "u/planted", "attack", 5),
        ];
        let element = |(kind, key, id, second)| {
            let time = format!("<LastModified>1970-01-01T00:00:0{second}.000Z</LastModified>");
            format!("<{kind}><Key>kv/{key}</Key><VersionId>{id}</VersionId>{time}</{kind}>")
        };
        let xml = format!("<R><IsTruncated>false</IsTruncated>{}</R>", entries.map(element).concat());
        let mut versions = Versions::default();
        versions.add(quick_xml::de::from_str(&xml).unwrap(), "kv/", 5000).unwrap();
        let found: Vec<_> = versions.objects("t").map(|it| (versions.version_id(&it.key).unwrap(), it.key)).collect();
        assert_eq!(found, ["t/at-once", "t/deleted", "t/overwritten"].map(|key| ("good".to_owned(), key.to_owned())));
        assert_eq!(versions.dirs(""), ["t"]);
    }
}

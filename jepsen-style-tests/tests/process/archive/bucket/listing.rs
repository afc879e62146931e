//! The pages of `ListObjectsV2` and `ListObjectVersions`.
//!
//! A page's token is `<number of the next page>:<id of the listing>:<position>`, so that no two listings share a
//! request.

use bytes::Bytes;

use super::{Query, State, Version, timestamp};

const PAGE_ENTRIES: usize = 1000;

/// A version of an object, or a directory.
struct Entry<'a> {
    key: &'a str,
    version: Option<&'a Version>,
}

fn token(query: &Query) -> Option<[&str; 3]> {
    let token = query.get("continuation-token").or(query.get("version-id-marker"))?;
    token.splitn(3, ':').collect::<Vec<_>>().try_into().ok()
}

/// 0 for the first page, and for other requests.
pub(super) fn page_number(query: &Query) -> usize {
    token(query).map_or(0, |[number, ..]| number.parse().expect("a token of this server"))
}

fn parameter<'a>(query: &'a Query, name: &str) -> &'a str {
    query.get(name).map_or("", String::as_str)
}

impl Entry<'_> {
    fn xml(&self, element: &str) -> String {
        let key = self.key;
        let Some(Version { id, unix_ms, data }) = self.version else {
            return format!("<CommonPrefixes><Prefix>{key}</Prefix></CommonPrefixes>");
        };
        let (time, size) = (timestamp(*unix_ms), data.as_ref().map_or(0, Bytes::len));
        let fields = format!("<Key>{key}</Key><VersionId>{id}</VersionId><LastModified>{time}</LastModified>");
        format!("<{element}>{fields}<Size>{size}</Size></{element}>")
    }

    fn is_marker(&self) -> bool {
        self.version.is_some_and(|version| version.data.is_none())
    }
}

impl State {
    /// Newest first for each key. Begins after `after`, or after its version `after_id`.
    fn versions<'a>(&'a self, query: &'a Query, after: &'a str, after_id: u64) -> impl Iterator<Item = Entry<'a>> {
        let prefix = parameter(query, "prefix");
        let objects = self.objects.range(after.max(prefix).to_owned()..);
        let objects = objects.take_while(move |(key, _)| key.starts_with(prefix));
        objects.flat_map(move |(key, versions)| {
            let rest = versions.iter().rev().filter(move |version| key.as_str() > after || version.id < after_id);
            rest.map(move |version| Entry { key, version: Some(version) })
        })
    }

    /// Joins the entries of each directory if the query has a delimiter. Also returns whether more follow.
    fn page<'a>(&self, query: &Query, after: &str, entries: impl Iterator<Item = Entry<'a>>) -> (Vec<Entry<'a>>, bool) {
        let size = match self.habits.page_entries {
            Some(_) if page_number(query) == 1 => 0,
            size => size.unwrap_or(PAGE_ENTRIES),
        };
        let (start, mut page) = (parameter(query, "prefix").len(), Vec::<Entry<'a>>::new());
        for mut entry in entries {
            if let Some(slash) = entry.key[start..].find('/').filter(|_| query.contains_key("delimiter")) {
                let key = entry.key;
                entry = Entry { key: &key[..=start + slash], version: None };
                if entry.key == page.last().map_or(after, |last| last.key) {
                    continue;
                }
            }
            if page.len() == size {
                return (page, true);
            }
            page.push(entry);
        }
        (page, false)
    }

    fn next_token(&self, query: &Query, position: &str) -> String {
        let listing = token(query).map_or_else(|| self.requests.len().to_string(), |[_, id, _]| id.to_owned());
        format!("{}:{listing}:{position}", page_number(query) + 1)
    }

    pub(super) fn list_current(&self, query: &Query) -> String {
        let after = token(query).map_or(parameter(query, "start-after"), |[.., key]| key);
        let is_newest =
            |entry: &Entry<'_>| self.objects[entry.key].last().map(|it| it.id) == entry.version.map(|it| it.id);
        let visits_markers = self.habits.has_slow_markers && !query.contains_key("delimiter");
        let entries = self.versions(query, after, 0).filter(is_newest).filter(|it| visits_markers || !it.is_marker());
        let (page, has_more) = self.page(query, after, entries);
        let mut xml: String = page.iter().filter(|entry| !entry.is_marker()).map(|it| it.xml("Contents")).collect();
        if has_more {
            let token = self.next_token(query, page.last().map_or(after, |last| last.key));
            xml += &format!("<NextContinuationToken>{token}</NextContinuationToken>");
        }
        format!("<ListBucketResult><IsTruncated>{has_more}</IsTruncated>{xml}</ListBucketResult>")
    }

    pub(super) fn list_versions(&self, query: &Query) -> String {
        let after = parameter(query, "key-marker");
        let after_id = token(query).map_or(0, |[.., id]| id.parse().expect("a token of this server"));
        let (page, has_more) = self.page(query, after, self.versions(query, after, after_id));
        let mut xml: String =
            page.iter().map(|entry| entry.xml(if entry.is_marker() { "DeleteMarker" } else { "Version" })).collect();
        if has_more {
            let (key, id) = page.last().map_or((after, after_id), |it| (it.key, it.version.map_or(0, |it| it.id)));
            let token = self.next_token(query, &id.to_string());
            xml += &format!("<NextKeyMarker>{key}</NextKeyMarker><NextVersionIdMarker>{token}</NextVersionIdMarker>");
        }
        format!("<ListVersionsResult><IsTruncated>{has_more}</IsTruncated>{xml}</ListVersionsResult>")
    }
}

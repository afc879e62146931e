//! An S3 server on a loopback port, with one bucket that keeps versions. It counts requests, and can have the habits of
//! real stores. It checks no signatures.

mod listing;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt::wall_unix_ms;
use http::{Method, Request, Response, request};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::task::{JoinHandle, JoinSet};

pub const BUCKET_URL: &str = "s3://bucket";

#[derive(Clone, Copy, Debug, Default)]
pub struct Habits {
    /// Every fifth request gets a 503, unless it repeats one that did. A second write of a name within a second gets a
    /// 429, as on R2 and GCS.
    pub is_throttling: bool,
    /// The second and third page of a listing get a 503 three times, which is more than the library repeats.
    pub has_failing_pages: bool,
    /// Pages have this many entries instead of 1000, and an empty one follows the first.
    pub page_entries: Option<usize>,
    /// Younger objects can be neither deleted nor overwritten.
    pub lock: Duration,
    /// Delete markers take up the pages of a listing of current objects, which may then be empty, as on S3.
    pub has_slow_markers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    Put,
    Get,
    /// One page.
    List,
    Delete,
}

/// Rejected requests count too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    pub put: usize,
    pub get: usize,
    pub list: usize,
    pub delete: usize,
}

#[derive(Clone)]
struct Version {
    id: u64,
    unix_ms: u64,
    /// `None` for a delete marker.
    data: Option<Bytes>,
}

#[derive(Default)]
struct State {
    /// Oldest first for each key.
    objects: BTreeMap<String, Vec<Version>>,
    last_id: u64,
    habits: Habits,
    /// The XML of the lifecycle rules.
    lifecycle: Option<String>,
    /// With the key, or the prefix of a listing.
    requests: Vec<(RequestKind, String)>,
    /// How often each request has failed since it last passed.
    failures: BTreeMap<String, usize>,
}

type Answer = Response<Full<Bytes>>;
type Query = BTreeMap<String, String>;

pub struct Bucket {
    state: Arc<Mutex<State>>,
    port: u16,
    server: JoinHandle<()>,
}

impl Bucket {
    /// Serves on the test's runtime, until it is dropped.
    pub fn start() -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        let (port, state) = (listener.local_addr().expect("an address").port(), Arc::default());
        let listener = tokio::net::TcpListener::from_std(listener).expect("a runtime");
        Self { server: tokio::spawn(serve(listener, Arc::clone(&state))), state, port }
    }

    /// The text of an options file.
    pub fn options(&self) -> String {
        let login = "AWS_ALLOW_HTTP=true\nAWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=secret";
        format!("AWS_ENDPOINT=http://127.0.0.1:{}\n{login}\n", self.port)
    }

    pub fn set_habits(&self, habits: Habits) {
        self.state.lock().habits = habits;
    }

    pub fn set_lifecycle(&self, rules: &str) {
        self.state.lock().lifecycle = Some(format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>"));
    }

    /// Since the start, or [`Bucket::forget_requests`]. Each has its key, or the prefix of its listing.
    pub fn requests(&self) -> Vec<(RequestKind, String)> {
        self.state.lock().requests.clone()
    }

    /// Of [`Bucket::requests`].
    pub fn counts(&self) -> RequestCounts {
        let requests = self.requests();
        let count = |kind| requests.iter().filter(|(other, _)| *other == kind).count();
        RequestCounts {
            put: count(RequestKind::Put),
            get: count(RequestKind::Get),
            list: count(RequestKind::List),
            delete: count(RequestKind::Delete),
        }
    }

    pub fn forget_requests(&self) {
        self.state.lock().requests.clear();
    }

    /// Makes all versions older.
    pub fn age(&self, by: Duration) {
        self.state.lock().objects.values_mut().flatten().for_each(|version| version.unix_ms -= by.as_millis() as u64);
    }

    /// The current objects.
    pub fn keys(&self) -> Vec<String> {
        let state = self.state.lock();
        state.objects.keys().filter(|key| state.current(key).is_some()).cloned().collect()
    }

    /// Adds a version, or a delete marker, whatever the habits.
    pub fn write(&self, key: &str, data: Option<Bytes>) {
        self.state.lock().add_version(key, data);
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn serve(listener: tokio::net::TcpListener, state: Arc<Mutex<State>>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let state = Arc::clone(&state);
        let service = hyper::service::service_fn(move |request| respond(Arc::clone(&state), request));
        connections.spawn(async move {
            let _closed =
                auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

async fn respond(state: Arc<Mutex<State>>, request: Request<Incoming>) -> Result<Answer, Infallible> {
    let (head, body) = request.into_parts();
    Ok(match body.collect().await {
        Ok(body) => state.lock().answer(&head, body.to_bytes()),
        Err(_) => error(400, "IncompleteBody"),
    })
}

fn answer(status: u16, body: impl Into<Bytes>) -> Answer {
    Response::builder().status(status).header("etag", "\"1\"").body(Full::new(body.into())).expect("a response")
}

fn error(status: u16, code: &str) -> Answer {
    answer(status, format!("<Error><Code>{code}</Code></Error>"))
}

/// S3 reports whole seconds.
fn timestamp(unix_ms: u64) -> Timestamp {
    Timestamp::from_second((unix_ms / 1000).cast_signed()).expect("a time")
}

impl State {
    fn answer(&mut self, head: &request::Parts, body: Bytes) -> Answer {
        let url = reqwest::Url::parse(&format!("http://127.0.0.1{}", head.uri)).expect("a path");
        let query: Query = url.query_pairs().into_owned().filter(|(name, _)| !name.starts_with("X-Amz")).collect();
        let key = url.path().trim_start_matches("/bucket").trim_start_matches('/');
        let kind = match head.method {
            Method::PUT => RequestKind::Put,
            Method::DELETE => RequestKind::Delete,
            Method::GET if query.contains_key("list-type") || query.contains_key("versions") => RequestKind::List,
            Method::GET => RequestKind::Get,
            _ => return error(501, "NotImplemented"),
        };
        self.requests.push((kind, query.get("prefix").map_or(key, String::as_str).to_owned()));
        let is_fifth = self.habits.is_throttling && self.requests.len().is_multiple_of(5);
        let is_failing_page = self.habits.has_failing_pages && (1..=2).contains(&listing::page_number(&query));
        if self.fails(format!("{kind:?} {key} {query:?}"), if is_failing_page { 3 } else { is_fifth.into() }) {
            return error(503, "SlowDown");
        }
        match kind {
            RequestKind::List if query.contains_key("versions") => answer(200, self.list_versions(&query)),
            RequestKind::List => answer(200, self.list_current(&query)),
            RequestKind::Get if query.contains_key("versioning") => {
                answer(200, "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
            }
            RequestKind::Get if query.contains_key("lifecycle") => self
                .lifecycle
                .clone()
                .map_or_else(|| error(404, "NoSuchLifecycleConfiguration"), |xml| answer(200, xml)),
            RequestKind::Get => self.get(key, query.get("versionId")),
            RequestKind::Put => self.change(key, Some(body), head.headers.contains_key("if-none-match")),
            RequestKind::Delete => self.change(key, None, false),
        }
    }

    /// True for `times` of these requests in a row.
    fn fails(&mut self, request: String, times: usize) -> bool {
        let failures = self.failures.remove(&request).unwrap_or(0);
        self.failures.extend((failures < times).then_some((request, failures + 1)));
        failures < times
    }

    fn current(&self, key: &str) -> Option<&Version> {
        self.objects.get(key)?.last().filter(|version| version.data.is_some())
    }

    fn get(&self, key: &str, id: Option<&String>) -> Answer {
        let mut newest_first = self.objects.get(key).into_iter().flatten().rev();
        let version = newest_first.find(|version| id.is_none_or(|id| *id == version.id.to_string()));
        let Some(Version { data: Some(data), unix_ms, .. }) = version else { return error(404, "NoSuchKey") };
        let modified = timestamp(*unix_ms).strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
        let mut found = answer(200, data.clone());
        found.headers_mut().insert("last-modified", modified.parse().expect("a header"));
        found
    }

    fn change(&mut self, key: &str, data: Option<Bytes>, must_be_new: bool) -> Answer {
        let age = self.current(key).map(|it| Duration::from_millis(wall_unix_ms().saturating_sub(it.unix_ms)));
        match age {
            Some(age) if self.habits.is_throttling && age < Duration::from_secs(1) => error(429, "TooManyRequests"),
            Some(_) if must_be_new => error(412, "PreconditionFailed"),
            Some(age) if age < self.habits.lock => error(403, "RetentionPolicyNotMet"),
            _ => {
                self.add_version(key, data);
                answer(200, "")
            }
        }
    }

    fn add_version(&mut self, key: &str, data: Option<Bytes>) {
        self.last_id += 1;
        let version = Version { id: self.last_id, unix_ms: wall_unix_ms(), data };
        self.objects.entry(key.to_owned()).or_default().push(version);
    }
}

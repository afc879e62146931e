//! Watches through the agent: one stream outlasts the members that serve it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::mpsc;
use holdfast_jepsen::testbed::sim::{SimAgent, Trace};
use holdfast_node::net::ClosedWindow;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{
    PutRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use madsim::time::{Instant, sleep, timeout};
use tonic::{Request, Streaming};

use super::outages::{Outage, Outages};
use super::{CALL_TIMEOUT, expect_answer, pause_randomly, put, run};
use crate::scenarios::client::client_of;
use crate::under_many_seeds;

pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// Each revision is a put of this key.
const KEY: &str = "watched";
/// As Kubernetes does. A member ignores a request while a watch is behind.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The id of an answer to a progress request.
const ALL_WATCHES: i64 = -1;
const CHOSEN_ID: i64 = 1_000;

/// An application's stream of watches on [`KEY`]. It checks each response that it reads.
pub(super) struct Watcher {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    /// By id, the revision of each watch's next event.
    next_revisions: BTreeMap<i64, i64>,
    /// Of the last progress notification.
    progress: i64,
}

fn request(request: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(request) }
}

fn create_request(watch_id: i64, start_revision: i64) -> RequestUnion {
    RequestUnion::CreateRequest(WatchCreateRequest { key: KEY.into(), watch_id, start_revision, ..Default::default() })
}

/// Returns the revision.
pub(super) async fn write(agent: &SimAgent) -> i64 {
    expect_answer("a put", KvClient::new(agent.channel()).put(put(KEY))).await.header.expect("a header").revision
}

impl Watcher {
    pub async fn open(agent: &SimAgent) -> Self {
        let (requests, sent) = mpsc::unbounded();
        let responses = expect_answer("a watch stream", WatchClient::new(agent.channel()).watch(sent)).await;
        Self { requests, responses, next_revisions: BTreeMap::new(), progress: 0 }
    }

    fn send(&self, message: RequestUnion) {
        self.requests.unbounded_send(request(message)).expect("the stream is open");
    }

    /// With the id 0, the agent chooses one. With the revision 0, the watch begins now. Returns the id.
    pub async fn create(&mut self, id: i64, start_revision: i64) -> i64 {
        self.send(create_request(id, start_revision));
        let created = timeout(CALL_TIMEOUT, self.next_confirmation()).await.expect("the watch is created");
        assert!(created.created && !created.canceled && (id == 0 || id == created.watch_id), "{created:?}");
        let first = if start_revision == 0 { created.header.expect("a header").revision + 1 } else { start_revision };
        assert_eq!(self.next_revisions.insert(created.watch_id, first), None, "an id is used twice");
        created.watch_id
    }

    async fn cancel(&mut self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        let canceled = timeout(CALL_TIMEOUT, self.next_confirmation()).await.expect("the watch is canceled");
        assert!(canceled.canceled && !canceled.created && canceled.watch_id == watch_id, "{canceled:?}");
        self.next_revisions.remove(&watch_id);
    }

    /// Reads until a progress notification has `revision`. So all watches have the events up to there.
    pub async fn catch_up(&mut self, revision: i64) {
        let begun = Instant::now();
        while self.progress < revision {
            assert!(begun.elapsed() < CALL_TIMEOUT, "no progress up to {revision}: {:?}", self.next_revisions);
            self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            self.read_for(PROGRESS_INTERVAL).await;
        }
    }

    async fn read_for(&mut self, time: Duration) {
        if let Ok(response) = timeout(time, self.next_confirmation()).await {
            panic!("a response to no request: {response:?}");
        }
    }

    /// Checks events and progress notifications until a watch is created or canceled.
    async fn next_confirmation(&mut self) -> WatchResponse {
        loop {
            let response = self.responses.message().await.expect("the stream works").expect("the stream is open");
            if response.created || response.canceled {
                return response;
            }
            if response.events.is_empty() {
                self.check_progress(&response);
            }
            for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
                let next = self.next_revisions.get_mut(&response.watch_id).expect("an event has the id of a watch");
                assert_eq!(kv.mod_revision, *next, "gap or repetition in watch {}", response.watch_id);
                *next += 1;
            }
        }
    }

    fn check_progress(&mut self, response: &WatchResponse) {
        assert_eq!(response.watch_id, ALL_WATCHES, "{response:?}");
        let revision = response.header.expect("a header").revision;
        let behind = self.next_revisions.iter().find(|(_, next)| **next <= revision);
        assert_eq!(behind, None, "the progress notification of {revision} has overtaken an event");
        assert!(revision >= self.progress, "progress went back from {} to {revision}", self.progress);
        self.progress = revision;
    }
}

/// Two watches last through all outages. Others come and go on the same stream, and begin in the past.
pub async fn watches_survive_outages(trace: Trace) {
    run(trace, async |cluster, agent| {
        let (outages, first) = (Outages::new(cluster, agent), write(agent).await);
        let written = Cell::new(first);
        let mut watcher = Watcher::open(agent).await;
        watcher.create(0, first).await;
        watcher.create(CHOSEN_ID, first + 1).await;
        let writer = async {
            while !outages.is_over() {
                written.set(write(agent).await);
                pause_randomly(300).await;
            }
        };
        let reader = async {
            while !outages.is_over() {
                let id = watcher.create(0, first.max(written.get() - 5)).await;
                watcher.catch_up(written.get()).await;
                watcher.cancel(id).await;
                watcher.read_for(5 * PROGRESS_INTERVAL).await;
            }
        };
        futures::join!(writer, reader, outages.run(&Outage::ALL, WATCH));
        watcher.catch_up(written.get()).await;

        assert_eq!(agent.open_calls(WATCH), 1, "the agent keeps streams that it has left");
        drop(watcher);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(agent.open_calls(WATCH), 0, "a stream outlives its application");
    })
    .await;
}

/// The application sends nothing after it has created the watch, so only the agent can notice the silence.
async fn idle_watch_survives_outages(trace: Trace) {
    run(trace, async |cluster, agent| {
        let (outages, mut watcher) = (Outages::new(cluster, agent), Watcher::open(agent).await);
        let id = watcher.create(0, 0).await;
        // Another client, so that the agent learns nothing from its own calls.
        let writer = client_of(cluster, CALL_TIMEOUT);
        let reader = async {
            while !outages.is_over() {
                let revision = writer.put(KEY, "").await.expect("a put").header.expect("a header").revision;
                let begun = Instant::now();
                while watcher.next_revisions[&id] <= revision {
                    assert!(begun.elapsed() < CALL_TIMEOUT, "no event for revision {revision}");
                    watcher.read_for(2 * PROGRESS_INTERVAL).await;
                }
            }
        };
        futures::join!(reader, outages.run(&[Outage::Frozen, Outage::Isolated], WATCH));
    })
    .await;
}

/// A follower that is cut off from the others answers each progress request at once, with an old revision.
async fn watch_leaves_a_member_that_reports_old_progress(trace: Trace) {
    run(trace, async |cluster, agent| {
        let mut watcher = Watcher::open(agent).await;
        watcher.create(0, 0).await;
        // Several times, because one slow answer would start the pings too.
        for _ in 0..5 {
            let endpoint = agent.last_endpoint(WATCH).expect("the watch is open");
            let serving = cluster.client_urls().iter().position(|url| *url == endpoint).expect("a member");
            if cluster.wait_leader(None).await == serving {
                cluster.move_leader(serving, (serving + 1) % cluster.len()).await.expect("another leader");
            }
            watcher.catch_up(write(agent).await).await;

            cluster.isolate(serving);
            let begun = Instant::now();
            watcher.catch_up(write(agent).await).await;
            assert!(begun.elapsed() < CALL_TIMEOUT / 2, "the watch has moved after {:?}", begun.elapsed());
            cluster.reconnect(serving);
            watcher.read_for(CALL_TIMEOUT).await;
        }
    })
    .await;
}

/// An application creates many watches, and reads nothing. The agent must leave their events at the member, and serve
/// other applications.
async fn slow_watcher(trace: Trace) {
    const WATCHES: usize = 50;
    const WRITES: usize = 80;
    const VALUE_BYTES: usize = 8 * 1024;
    run(trace, async |_, agent| {
        let creations = futures::stream::iter(vec![request(create_request(0, 0)); WATCHES]);
        let mut unread = Request::new(creations.chain(futures::stream::pending()));
        unread.extensions_mut().insert(ClosedWindow);
        let _unread = expect_answer("a watch stream", WatchClient::new(agent.channel()).watch(unread)).await;
        let mut watcher = Watcher::open(agent).await;
        watcher.create(0, 0).await;
        sleep(Duration::from_secs(1)).await;

        let mut kv = KvClient::new(agent.channel());
        for _ in 0..WRITES {
            let large = PutRequest { value: vec![0; VALUE_BYTES].into(), ..put(KEY) };
            expect_answer("a put", kv.put(large)).await;
        }
        watcher.catch_up(write(agent).await).await;
        sleep(Duration::from_secs(2)).await;
        let of_slow_watcher = agent.received_bytes() - WRITES * VALUE_BYTES;
        let bytes_max = WATCHES * WRITES * VALUE_BYTES / 10;
        assert!(of_slow_watcher < bytes_max, "the agent holds {of_slow_watcher} bytes of events");
    })
    .await;
}

#[test]
fn watches_survive_outages_under_many_seeds() {
    under_many_seeds(watches_survive_outages);
}

#[test]
fn idle_watch_survives_outages_under_many_seeds() {
    under_many_seeds(idle_watch_survives_outages);
}

#[test]
fn old_progress_under_many_seeds() {
    under_many_seeds(watch_leaves_a_member_that_reports_old_progress);
}

#[test]
fn slow_watcher_under_many_seeds() {
    under_many_seeds(slow_watcher);
}

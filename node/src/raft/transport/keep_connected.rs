//! Keeps connections to other members open, so that lost ones are restored before they are needed.
//!
//! Probes every connection once a second. A connection without an answer is probed again after its timeout, and delays
//! no other. If a peer reports that this member was removed, probing it pauses. A removed member may have no other way
//! to find out. The answers also show which URL of a member works (`peer_urls.rs`), and its clock (`wall_clocks.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::peer::HelloRequest;
use holdfast_proto::status_text;

use super::peers::{PeerPool, Purpose, WeakPeers, peer_client};
use crate::net;
use crate::raft::PeerError;

const PROBE_INTERVAL: Duration = Duration::from_millis(1000);
/// How long a peer may take to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2500);
/// Interval for peers that report this member as removed: it may be added again, or be so new that they do not know it
/// yet.
const REMOVED_INTERVAL: Duration = Duration::from_secs(30);

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeResult {
    Answer,
    /// No answer yet, on a connection that may be busy with entries.
    Busy,
    Failure,
    Removed,
}

/// A connection to probe.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Probe {
    member: u64,
    purpose: Purpose,
    url: String,
    /// Whether the member is contacted at this URL. Otherwise it is only awaited there.
    is_in_use: bool,
}

/// Runs as long as `peers` is used elsewhere. Calls `on_answer` when a started member answers at its URL in use.
pub fn keep_connected<F>(peers: &PeerPool, on_answer: F) -> impl Future<Output = ()> + Send + use<F>
where
    F: Fn(&PeerPool, u64) + Send + Sync,
{
    let shared = peers.downgrade();
    async move {
        let mut removed_at = BTreeMap::new();
        let mut running = BTreeSet::new();
        let mut results = FuturesUnordered::new();
        while let Some(peers) = shared.upgrade() {
            removed_at.retain(|_, at| rt::elapsed_since(*at) < REMOVED_INTERVAL);
            let due = peers.probes().into_iter().filter(|probe| !removed_at.contains_key(&probe.member));
            for probe in due.filter(|probe| running.insert(probe.clone())) {
                results.push(run(shared.clone(), probe, &on_answer));
            }
            drop(peers);
            let take_results = async {
                while let Some((probe, result)) = results.next().await {
                    running.remove(&probe);
                    if result == ProbeResult::Removed && probe.is_in_use {
                        if let Some(peers) = shared.upgrade() {
                            peers.close(probe.member);
                        }
                        removed_at.insert(probe.member, rt::now());
                    }
                }
                std::future::pending::<()>().await;
            };
            let _elapsed = rt::timeout(PROBE_INTERVAL, Box::pin(take_results)).await;
        }
    }
}

/// Holds no reference to the connections while it waits, so that they are closed with their last user.
async fn run(shared: WeakPeers, probe: Probe, on_answer: &impl Fn(&PeerPool, u64)) -> (Probe, ProbeResult) {
    let sent = shared.upgrade().and_then(|peers| {
        let channel = peers.channel(&probe.url, probe.purpose).ok()?;
        let question = HelloRequest { envelope: Some(peers.envelope(probe.member)), ..HelloRequest::default() };
        Some((channel, question))
    });
    let answer = match sent {
        Some((channel, question)) => {
            Some(rt::timeout(PROBE_TIMEOUT, Box::pin(peer_client(channel).hello(question))).await)
        }
        None => None,
    };
    let Some(peers) = shared.upgrade() else { return (probe, ProbeResult::Failure) };
    let result = match answer {
        Some(Ok(Ok(answer))) if answer.get_ref().member_id == probe.member => {
            peers.record_answer(probe.member, &probe.url);
            peers.secrets().record_digest(MemberId(probe.member), &answer.get_ref().secret_digest);
            // On the other connections, an answer may have waited behind large messages.
            if probe.purpose == Purpose::Vote {
                peers.wall_clocks().record(probe.member, answer.get_ref().wall_unix_ms);
            }
            if probe.is_in_use && answer.get_ref().state != status_text::STARTING {
                on_answer(&peers, probe.member);
            }
            ProbeResult::Answer
        }
        Some(Ok(Ok(_other_member))) => {
            peers.record_other_member(probe.member, &probe.url);
            ProbeResult::Failure
        }
        Some(Ok(Err(status))) if PeerError::of(&status) == Some(PeerError::Removed) => ProbeResult::Removed,
        // Any status from the peer itself proves the connection.
        Some(Ok(Err(status))) if std::error::Error::source(&status).is_none() => ProbeResult::Answer,
        Some(Err(_elapsed)) if probe.purpose.traffic() == net::Traffic::Bulk => ProbeResult::Busy,
        Some(Ok(Err(_)) | Err(_)) | None => ProbeResult::Failure,
    };
    if probe.is_in_use {
        match result {
            ProbeResult::Answer | ProbeResult::Removed => peers.record_contact(probe.member),
            ProbeResult::Failure => peers.record_failed_probe(probe.member, probe.purpose),
            ProbeResult::Busy => {}
        }
    }
    (probe, result)
}

impl PeerPool {
    /// One for each connection, and one for each URL at which a member is awaited.
    fn probes(&self) -> Vec<Probe> {
        let connections =
            self.others().into_iter().flat_map(|member| Purpose::KEPT_OPEN.map(|purpose| (member, purpose)));
        let in_use = connections.filter_map(|(member, purpose)| {
            Some(Probe { member, purpose, url: self.url_of(member, purpose)?, is_in_use: true })
        });
        let awaited = self.unconfirmed_urls().into_iter();
        let awaited =
            awaited.map(|(member, url)| Probe { member, purpose: Purpose::Forwarding, url, is_in_use: false });
        in_use.chain(awaited).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpListener;

    use super::*;

    /// A port that accepts connections and counts them.
    async fn member() -> (String, Arc<AtomicUsize>) {
        let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let taken = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&taken);
        rt::spawn(async move {
            let mut open = Vec::new();
            while let Ok((stream, _)) = listener.accept().await {
                open.push(stream);
                counted.fetch_add(1, Ordering::Relaxed);
            }
        });
        (url, taken)
    }

    #[tokio::test]
    async fn connections_of_every_purpose_are_opened_in_advance() {
        let (url, taken) = member().await;
        let peers = PeerPool::in_memory();
        peers.set_addresses(BTreeMap::from([(1, vec!["http://127.0.0.1:1".to_owned()]), (2, vec![url])]));
        let keeper = rt::spawn(keep_connected(&peers, |_, _| {}));
        while taken.load(Ordering::Relaxed) < Purpose::KEPT_OPEN.len() {
            rt::sleep(Duration::from_millis(5)).await;
        }
        drop(peers);
        keeper.await.expect("it ends with the last user of the connections");
    }

    #[tokio::test]
    async fn member_that_does_not_answer_delays_no_other_probe() {
        let (silent, _) = member().await;
        let peers = PeerPool::in_memory();
        // These ports are closed. Each failure switches to the next URL.
        let refused: Vec<String> = (1..=20).map(|port| format!("http://127.0.0.1:{port}")).collect();
        // With only two URLs, a second failure could restore the first one between two polls.
        let silent = [vec![silent], refused.clone()].concat();
        peers.set_addresses(BTreeMap::from([(2, silent.clone()), (3, refused.clone())]));
        let _keeper = rt::spawn(keep_connected(&peers, |_, _| {}));
        while peers.url_of(2, Purpose::Vote).as_ref() == silent.first() {
            rt::sleep(Duration::from_millis(5)).await;
        }
        let failures = refused.iter().position(|url| peers.url_of(3, Purpose::Vote).as_ref() == Some(url)).unwrap();
        assert!(failures > 1, "one probe a second, while the other member's took {PROBE_TIMEOUT:?}");
    }
}

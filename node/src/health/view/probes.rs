//! Probes the other members, for the view and to keep the connections to them open.
//!
//! Every connection is probed, so that a lost one is restored before it is needed: once a second if it is that for the
//! view, or if any probe of the member has failed since its last answer. One without an answer is probed again after
//! its timeout, and delays no other. The answers also show which URL of a member works (`raft/transport/peer_urls.rs`),
//! its clock (`raft/transport/wall_clocks.rs`), and which calls are its own (`net/peer_proofs.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_base::rt;
use holdfast_base::types::{Condition, MemberId};
use holdfast_proto::peer::{ClusterReplacement, HelloRequest, HelloResponse};
use holdfast_proto::status_text::STARTING;
use tonic::Status;

use super::{ClusterView, PROBE_INTERVAL, Report};
use crate::health::Health;
use crate::member::Deadline;
use crate::net;
use crate::raft::{PeerError, PeerPool, Purpose, peer_client};

/// The connection whose answers go into the view. On the others, they may wait behind large messages.
const VIEW_PURPOSE: Purpose = Purpose::Vote;
/// For the other connections to a member that answers. A probe costs more than a heartbeat.
const ANSWERING_INTERVAL: Duration = Duration::from_millis(3500);
/// Interval for peers that report this member as removed, while it has no leader: it may be added again, or be so new
/// that they do not know it yet.
const REMOVED_INTERVAL: Duration = Duration::from_secs(30);

/// A connection to probe.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Probe {
    member: MemberId,
    purpose: Purpose,
    url: String,
    /// Whether the member is contacted at this URL. Otherwise it is only awaited there.
    is_in_use: bool,
}

#[derive(Debug)]
enum ProbeError {
    Timeout,
    /// The address belongs to another member or cluster now.
    OtherMember,
    /// A restore has replaced this member's cluster.
    Replaced(ClusterReplacement),
    Url(Status),
    Status(Status),
}

/// Returns what this cluster has replaced.
type OwnReplacement<'a> = &'a (dyn Fn() -> Option<ClusterReplacement> + Sync);

impl Probe {
    fn is_for_view(&self) -> bool {
        self.is_in_use && self.purpose == VIEW_PURPOSE
    }
}

/// Runs as long as the node.
pub async fn run(health: Arc<Health>) {
    let on_result = |member, report: Option<Report>| {
        if let Some(report) = report.filter(|report| report.status.state != STARTING) {
            health.member.replica().record_probe_answer(member, report.round_trip);
        }
        health.update_upstreams();
    };
    let has_leader = || !health.has(Condition::NoLeader);
    let own = || health.member.replacement();
    let replacement = probe_all(health.member.peers(), &health.view, &own, has_leader, on_result).await;
    health.member.stop_as_replaced(&replacement).await;
}

/// Calls `on_result` after each change of the view. Returns only if an answer shows that the cluster was replaced.
async fn probe_all(
    peers: &PeerPool,
    view: &ClusterView,
    own: OwnReplacement<'_>,
    has_leader: impl Fn() -> bool,
    on_result: impl Fn(MemberId, Option<Report>),
) -> ClusterReplacement {
    let (mut running, mut results, mut removed_at) = (BTreeSet::new(), FuturesUnordered::new(), BTreeMap::new());
    let (mut next_round, mut answered_at) = (Deadline::after(Duration::ZERO), BTreeMap::<Probe, _>::new());
    loop {
        let is_round = next_round.is_expired();
        if is_round {
            next_round = Deadline::after(rt::periodic_pause(PROBE_INTERVAL));
            answered_at.retain(|_, at| rt::elapsed_since(*at) < ANSWERING_INTERVAL);
            removed_at.retain(|_, at| rt::elapsed_since(*at) < REMOVED_INTERVAL && !has_leader());
            let others = peers.others();
            view.last_probes.lock().retain(|member, _| others.contains(&member.0));
        }
        let is_due = |probe: &Probe| {
            (probe.is_for_view() || (is_round && !answered_at.contains_key(probe)))
                && !removed_at.contains_key(&probe.member)
        };
        for probe in all_probes(peers).into_iter().filter(is_due).filter(|probe| running.insert(probe.clone())) {
            results.push(async move { (rt::now(), send(peers, view, own, &probe).await, probe) });
        }
        let take_results = async {
            while let Some((sent_at, result, probe)) = results.next().await {
                running.remove(&probe);
                record_connection(peers, &probe, &result);
                match result {
                    Err(ProbeError::Replaced(replacement)) => return replacement,
                    Ok(_) => _ = answered_at.insert(probe.clone(), sent_at),
                    Err(_) => answered_at.retain(|answered, _| answered.member != probe.member),
                }
                if probe.is_in_use && is_removal(&result) && !has_leader() {
                    peers.close(probe.member.0);
                    removed_at.insert(probe.member, rt::now());
                }
                if probe.is_for_view() {
                    view.record(probe.member, sent_at, result.map_err(describe));
                    on_result(probe.member, view.report(probe.member));
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            replacement = take_results => return replacement,
            () = view.wakeup.notified() => {}
            () = rt::sleep(next_round.remaining().min(rt::periodic_pause(view.interval()))) => {}
        }
    }
}

/// One for each connection, and one for each URL at which a member is awaited.
fn all_probes(peers: &PeerPool) -> Vec<Probe> {
    let purposes = if net::KEEPS_CONNECTIONS { &Purpose::KEPT_OPEN[..] } else { &[VIEW_PURPOSE] };
    let connections = peers.others().into_iter().flat_map(|id| purposes.iter().map(move |purpose| (id, *purpose)));
    let in_use = connections.filter_map(|(id, purpose)| {
        Some(Probe { member: MemberId(id), purpose, url: peers.url_of(id, purpose)?, is_in_use: true })
    });
    let awaited = |(id, url)| Probe { member: MemberId(id), purpose: Purpose::Forwarding, url, is_in_use: false };
    in_use.chain(peers.unconfirmed_urls().into_iter().map(awaited)).collect()
}

async fn send(
    peers: &PeerPool,
    view: &ClusterView,
    own: OwnReplacement<'_>,
    probe: &Probe,
) -> Result<HelloResponse, ProbeError> {
    let channel = peers.dialback_channel(&probe.url, probe.purpose).map_err(ProbeError::Url)?;
    let mut client = peer_client(peers.dialer().proofs().prove_to(probe.member, channel));
    let may_pause = view.may_pause.lock().get(&probe.member).copied().filter(|_| probe.is_for_view());
    let request = HelloRequest { envelope: Some(peers.envelope(probe.member.0)), may_pause, ..HelloRequest::default() };
    // Longer than other queries, because a connection is given up after it.
    let answer = rt::timeout(view.answer_timeout * 5 / 2, Box::pin(client.hello(request))).await;
    let status = answer.map_err(|_elapsed| ProbeError::Timeout)?.map_err(ProbeError::Status)?.into_inner();
    if let Some(replacement) = peers.replacement_in(&status, own) {
        return Err(ProbeError::Replaced(replacement));
    }
    if peers.is_answer_of(probe.member, &status) { Ok(status) } else { Err(ProbeError::OtherMember) }
}

fn record_connection(peers: &PeerPool, probe: &Probe, result: &Result<HelloResponse, ProbeError>) {
    let Probe { member: MemberId(id), purpose, url, is_in_use } = probe;
    let is_connected = match result {
        Ok(status) => {
            peers.record_answer(*id, url);
            peers.secrets().record_digest(probe.member, &status.secret_digest);
            peers.dialer().proofs().record_requirement(status);
            if *purpose == VIEW_PURPOSE {
                peers.wall_clocks().record(*id, status.wall_unix_ms);
            }
            true
        }
        Err(ProbeError::OtherMember | ProbeError::Replaced(_)) => {
            peers.record_other_member(*id, url);
            false
        }
        // Any status from the peer itself proves the connection.
        Err(ProbeError::Status(status)) => std::error::Error::source(status).is_none(),
        // It may be busy with entries.
        Err(ProbeError::Timeout) if purpose.traffic() == net::Traffic::Bulk => return,
        Err(ProbeError::Timeout | ProbeError::Url(_)) => false,
    };
    match (is_in_use, is_connected) {
        (true, true) => peers.record_contact(*id),
        (true, false) => peers.record_failed_probe(*id, *purpose),
        (false, _) => {}
    }
}

fn is_removal(result: &Result<HelloResponse, ProbeError>) -> bool {
    matches!(result, Err(ProbeError::Status(status)) if PeerError::of(status) == Some(PeerError::Removed))
}

fn describe(error: ProbeError) -> String {
    match error {
        ProbeError::Timeout => "no answer".to_owned(),
        ProbeError::OtherMember | ProbeError::Replaced(_) => "another member answers there".to_owned(),
        ProbeError::Url(status) | ProbeError::Status(status) => status.message().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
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

    fn start_probes(peers: &PeerPool) {
        let (peers, view) = (peers.clone(), ClusterView::new(Duration::from_secs(1)));
        rt::spawn(async move { probe_all(&peers, &view, &|| None, || false, |_, _| {}).await });
    }

    #[tokio::test]
    async fn connections_of_every_purpose_are_opened_in_advance() {
        let (url, taken) = member().await;
        let peers = PeerPool::in_memory();
        peers.set_addresses(BTreeMap::from([(1, vec!["http://127.0.0.1:1".to_owned()]), (2, vec![url])]));
        start_probes(&peers);
        while taken.load(Ordering::Relaxed) < Purpose::KEPT_OPEN.len() {
            rt::sleep(Duration::from_millis(5)).await;
        }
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
        start_probes(&peers);
        while peers.url_of(2, Purpose::Vote).as_ref() == silent.first() {
            rt::sleep(Duration::from_millis(5)).await;
        }
        let failures = refused.iter().position(|url| peers.url_of(3, Purpose::Vote).as_ref() == Some(url)).unwrap();
        assert!(failures > 1, "one probe a second, while the other member's timed out");
    }
}

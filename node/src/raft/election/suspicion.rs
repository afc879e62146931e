//! Decides whether this member suspects that its leader is gone. `failover.rs` acts if a majority does.
//!
//! ```text
//!   a request waits for the leader, a call to it fails, or its stream of entries closes
//!     -> ping --- an answer, or any message from the leader ------------------> not suspected
//!             |-- the ping fails, and the stream has closed: a crash ---------> suspected at once
//!             +-- silence for the ping timeout (ping_timeout.rs) -------------> suspected
//! ```
//!
//! A failover matters only while a request waits, so an idle cluster sends no pings. The leader answers a ping without
//! its disk, its apply and Raft's core, so a leader that is only slow is not suspected.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use holdfast_base::env::sometimes;
use holdfast_base::rt;
use holdfast_base::types::{MemberId, Vote};
use holdfast_proto::peer;
use holdfast_store::wal::Wal;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ping_timeout::PingTimeout;
use crate::raft::{PeerPool, Purpose, Timing, peer_client};

/// The ping timeout is counted in steps of this length.
const STEP: Duration = Duration::from_millis(5);
/// A longer step is a pause of this member. It does not count, because the answer may be waiting unread.
const STEP_MAX: Duration = Duration::from_millis(15);
/// The second attempt of a ping opens a new connection.
const PING_ATTEMPTS: usize = 2;

/// Why a leader is suspected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Symptom {
    Disconnected,
    Silent,
}

impl Symptom {
    /// For the log.
    pub fn text(self) -> &'static str {
        match self {
            Self::Disconnected => "connection closed",
            Self::Silent => "ping unanswered",
        }
    }
}

#[derive(Clone, Copy)]
struct LeaderCheck {
    leader: Vote,
    started_at: rt::Instant,
    ended_at: rt::Instant,
    symptom: Option<Symptom>,
}

pub struct Suspicion {
    peers: PeerPool,
    log: Arc<Wal>,
    heartbeat_interval: Duration,
    /// A ping is given up after this time, because the election timer acts then.
    pub(super) election_timeout: Duration,
    ping_timeout: Mutex<PingTimeout>,
    pub(super) check_requested: Notify,
    /// Streams of entries. That of a former leader may still be among them, which only delays a suspicion.
    open_streams: AtomicUsize,
    /// Locked during a check, so that concurrent callers share its result.
    checking: tokio::sync::Mutex<()>,
    last_check: Mutex<Option<LeaderCheck>>,
}

/// Lives as long as a stream of entries from a leader.
pub struct OpenStream(Arc<Suspicion>);

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.open_streams.fetch_sub(1, Ordering::Relaxed);
        self.0.request_check();
    }
}

impl Suspicion {
    pub(in crate::raft) fn new(peers: PeerPool, log: Arc<Wal>, timing: &Timing) -> Self {
        Self {
            peers,
            log,
            heartbeat_interval: Duration::from_millis(timing.heartbeat_ms),
            election_timeout: timing.election(),
            ping_timeout: Mutex::new(PingTimeout::new(timing)),
            check_requested: Notify::new(),
            open_streams: AtomicUsize::new(0),
            checking: tokio::sync::Mutex::default(),
            last_check: Mutex::default(),
        }
    }

    /// Has the leader checked, unless it was heard a moment ago.
    pub fn request_check(&self) {
        self.check_requested.notify_one();
    }

    /// Run this beside a call to the leader. It never resolves.
    pub async fn check_while_waiting<T>(&self, leader: MemberId) -> T {
        loop {
            rt::sleep(self.usual_wait(leader)).await;
            self.request_check();
        }
    }

    /// Records how long a member took to answer a call that needs no disk.
    pub fn record_answer(&self, member: MemberId, took: Duration) {
        self.ping_timeout.lock().record_answer(member, took, rt::now());
    }

    /// The time since the leader of `term` fell silent, if the last check has suspected it.
    pub fn suspected_for(&self, term: u64) -> Option<Duration> {
        let check = self.last_check.lock().filter(|check| check.leader.term == term && check.symptom.is_some())?;
        Some(rt::elapsed_since(check.started_at))
    }

    pub(in crate::raft) fn open_stream(self: &Arc<Self>) -> OpenStream {
        self.open_streams.fetch_add(1, Ordering::Relaxed);
        OpenStream(Arc::clone(self))
    }

    /// Delays the entries of a leader that was suspected a moment ago. If it wakes up during the election, they would
    /// make this member's log longer than the candidate's, and the election would fail.
    pub(in crate::raft) async fn delay_entries_of(&self, leader: Vote) {
        let suspected = self.last_check.lock().filter(|check| check.leader == leader && check.symptom.is_some());
        let Some(check) = suspected else { return };
        let delay = self.ping_timeout(MemberId(leader.node)).saturating_sub(rt::elapsed_since(check.ended_at));
        if !delay.is_zero() {
            rt::sleep(delay).await;
        }
    }

    pub(super) fn ping_timeout(&self, leader: MemberId) -> Duration {
        self.ping_timeout.lock().of(leader, rt::now())
    }

    /// A member that is in touch shows that within this time.
    pub(super) fn usual_wait(&self, member: MemberId) -> Duration {
        self.ping_timeout(member) / 2
    }

    /// Whether the leader has sent a message a moment ago, and its stream is open.
    pub(super) fn is_in_touch(&self, leader: MemberId) -> bool {
        self.peers.has_recent_leader_message(leader.0, self.usual_wait(leader)) && self.has_open_stream()
    }

    fn has_open_stream(&self) -> bool {
        self.open_streams.load(Ordering::Relaxed) > 0
    }

    fn is_heard_since(&self, leader: MemberId, since: rt::Instant) -> bool {
        self.peers.has_recent_leader_message(leader.0, rt::elapsed_since(since))
    }

    /// `None` if the leader with this vote is not suspected.
    pub(super) async fn check(self: &Arc<Self>, leader: Vote) -> Option<Symptom> {
        let requested_at = rt::now();
        let _checking = self.checking.lock().await;
        let shared = self.last_check.lock().filter(|check| check.leader == leader && check.ended_at > requested_at);
        if let Some(check) = shared {
            return check.symptom;
        }
        let started_at = rt::now();
        let symptom = self.observe(leader, started_at).await;
        *self.last_check.lock() = Some(LeaderCheck { leader, started_at, ended_at: rt::now(), symptom });
        symptom
    }

    async fn observe(self: &Arc<Self>, vote: Vote, started_at: rt::Instant) -> Option<Symptom> {
        let leader = MemberId(vote.node);
        let mut time_left = self.ping_timeout(leader);
        // In a task, because an answer after the timeout shows that the suspicion was false.
        let mut ping = rt::spawn(Arc::clone(self).ping(vote)).fuse();
        let mut has_ping_failed = false;
        while !time_left.is_zero() {
            let step_started_at = rt::now();
            match rt::timeout(STEP, &mut ping).await {
                Ok(Ok(true)) => return None,
                Ok(Ok(false) | Err(_)) => {
                    has_ping_failed = true;
                    // If only its peer port is closed, the leader still sends heartbeats, and transfers leadership.
                    time_left += self.heartbeat_interval;
                }
                Err(_elapsed) => {}
            }
            if has_ping_failed && !self.has_open_stream() {
                return Some(Symptom::Disconnected);
            }
            // After a crash, messages that were received before it are still being processed.
            if self.has_open_stream() && self.is_heard_since(leader, started_at) {
                return None;
            }
            let step = rt::elapsed_since(step_started_at);
            if step <= STEP_MAX {
                time_left = time_left.saturating_sub(step);
            }
        }
        (!self.is_heard_since(leader, started_at)).then_some(Symptom::Silent)
    }

    /// Returns whether the leader has answered.
    async fn ping(self: Arc<Self>, vote: Vote) -> bool {
        let (leader, sent_at) = (MemberId(vote.node), rt::now());
        let Ok(channel) = self.peers.channel_to(leader.0, Purpose::Vote) else { return false };
        let mut client = peer_client(channel);
        let request = peer::SavedTermRequest { envelope: Some(self.peers.envelope(leader.0)) };
        let attempts = async {
            for _ in 0..PING_ATTEMPTS {
                if client.saved_term(request).await.is_ok() {
                    return true;
                }
            }
            false
        };
        let is_answered = rt::timeout(self.election_timeout, Box::pin(attempts)).await.unwrap_or(false);
        if is_answered {
            self.record_ping(vote, rt::elapsed_since(sent_at));
        }
        is_answered
    }

    fn record_ping(&self, leader: Vote, took: Duration) {
        self.record_answer(MemberId(leader.node), took);
        // Not without an election: a suspicion of this member alone costs nothing, and one lost packet causes it.
        let is_replaced = self.log.vote().is_some_and(|vote| vote.term > leader.term);
        if is_replaced && self.suspected_for(leader.term).is_some() {
            sometimes!(SuspicionFalse);
            self.ping_timeout.lock().record_false_suspicion(took, rt::now());
        }
    }
}

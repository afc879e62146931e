//! Caches whether this member is a learner and whether it has a leader. Every call needs both, and reading the
//! membership would cost more than a read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use tonic::Status;

use crate::api::grpc_status;
use crate::member::Member;

/// Cheap to clone.
#[derive(Clone)]
pub struct LeaderMonitor {
    is_learner: Arc<AtomicBool>,
    /// Since this member's start.
    has_had_leader: Arc<AtomicBool>,
    /// False after too long without a leader.
    has_leader: rt::watch::Receiver<bool>,
}

impl LeaderMonitor {
    /// Runs until Raft stops.
    pub fn start(member: Arc<Member>) -> Self {
        let is_learner = Arc::new(AtomicBool::new(is_learner(&member)));
        let (leader_sender, has_leader) = rt::watch::channel(true);
        let leader_timeout = member.timing().leader_lost();
        let halt = member.halt().clone();
        let monitor = Self { is_learner, has_had_leader: Arc::default(), has_leader };
        halt.supervise("leader-monitor", run(member, monitor.clone(), leader_sender, leader_timeout));
        monitor
    }

    pub fn has_had_leader(&self) -> bool {
        self.has_had_leader.load(Ordering::Relaxed)
    }

    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    pub fn require_leader(&self) -> Result<(), Status> {
        if *self.has_leader.borrow_watched() { Ok(()) } else { Err(grpc_status::no_leader()) }
    }

    pub async fn wait_leader_lost(&mut self) {
        loop {
            if !*self.has_leader.borrow_and_update() {
                return;
            }
            if self.has_leader.changed().await.is_err() {
                // Raft has stopped, which ends the stream elsewhere.
                futures::future::pending::<()>().await;
            }
        }
    }
}

fn is_learner(member: &Member) -> bool {
    let members = member.members();
    members.get(member.member_id()).is_some_and(crate::raft::MemberEntry::is_plain_learner)
}

async fn run(
    member: Arc<Member>,
    monitor: LeaderMonitor,
    has_leader: rt::watch::Sender<bool>,
    leader_timeout: Duration,
) {
    let mut status_watcher = member.replica().watch_status();
    let mut leaderless_since = None;
    loop {
        monitor.is_learner.store(is_learner(&member), Ordering::Relaxed);
        let is_led = if member.replica().live_leader().is_some() {
            leaderless_since = None;
            monitor.has_had_leader.store(true, Ordering::Relaxed);
            true
        } else {
            rt::elapsed_since(*leaderless_since.get_or_insert_with(rt::now)) < leader_timeout
        };
        // After the timeout, only a new leader resets it.
        has_leader.send_if_modified(|led| is_led != std::mem::replace(led, is_led));
        // Poll: a leader that loses its quorum causes no status change.
        if let Ok(Err(_raft_has_stopped)) =
            rt::timeout(leader_timeout / 4, member.replica().changed(&mut status_watcher)).await
        {
            return;
        }
    }
}

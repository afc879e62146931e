//! Runs leader-only operations from any member.
//!
//! ```text
//!   run_on_leader:
//!              this member leads?  run it here
//!              otherwise           call the leader --- answered ------------------> the response
//!                    ^                   |------------ another leader is known ---> give up (or wait a moment)
//!                    +-- not the leader, or none, before the deadline ------------+
//! ```
//!
//! A leader that is paused, partitioned or without power does not close connections, so calls to it end when a new
//! leader is known. True for writes, reads, leases and membership changes.

use std::future::Future;
use std::time::Duration;

use holdfast_base::env::sometimes;
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::peer::peer_client::PeerClient;
use tonic::Status;

use super::{Deadline, Ops, OpsError};
use crate::net;
use crate::raft::{MemberChangeError, Purpose};

/// Retry interval while there is no leader.
pub(super) const LEADER_WAIT: Duration = Duration::from_millis(50);
/// How long to wait for a replaced leader. After an orderly transfer it still answers.
pub(super) const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_millis(1000);

/// What happens to a pending call when a new leader is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WhenReplaced {
    /// For idempotent operations: retry at the new leader.
    Retry,
    /// Wait [`LATE_RESPONSE_TIMEOUT`] for the old leader. After that the outcome is unknown.
    AwaitOutcome,
}

impl Ops {
    /// Client for another member, at the URL that worked last.
    pub fn client_of(&self, id: MemberId) -> Result<PeerClient<net::Channel>, OpsError> {
        self.peers().forwarding_client(id).map_err(|_no_url| OpsError::NoLeader)
    }

    /// Records a failed call. If connecting failed, the next call tries the next URL.
    pub(super) fn note_failure(&self, id: MemberId, status: &Status) {
        if net::NotConnected::is_cause_of(status) {
            self.peers().record_failure(id.0, Purpose::Forwarding);
        }
    }

    /// Whether this member gets the leader's messages, but cannot connect to it. Requests that need the leader are then
    /// rejected at once, so that clients use another member.
    pub(super) fn is_cut_off_from_leader(&self) -> bool {
        let is_unreachable = |leader: MemberId| self.peers().unreachable().contains(&leader.0);
        self.replica().live_leader().is_some_and(|leader| leader != self.member_id() && is_unreachable(leader))
    }

    /// Whether a call that needs the leader can reach one, directly or through an upstream.
    pub fn can_reach_leader(&self) -> bool {
        (self.replica().live_leader().is_some() && !self.is_cut_off_from_leader()) || self.has_upstream()
    }

    /// Resolves when another leader is known.
    async fn wait_until_replaced(&self, leader: MemberId) {
        let mut status_watcher = self.replica().watch_status();
        while self.replica().leader().is_none_or(|now| now == leader) {
            if self.replica().changed(&mut status_watcher).await.is_err() {
                return;
            }
        }
    }

    /// Awaits a `call` to `leader`. `None` if another leader is known first.
    pub(super) async fn unless_replaced<F: Future>(&self, leader: MemberId, call: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            answer = call => Some(answer),
            () = self.wait_until_replaced(leader) => {
                sometimes!(OldLeaderCallAbandoned);
                None
            }
        }
    }

    /// Runs an operation on the leader, locally or remotely. Retries until the deadline while it was certainly not
    /// executed.
    pub(super) async fn run_on_leader<T, Local, Remote>(
        &self,
        deadline: Deadline,
        when_replaced: WhenReplaced,
        local: impl Fn() -> Local,
        remote: impl Fn(MemberId) -> Remote,
    ) -> Result<T, OpsError>
    where
        Local: Future<Output = Result<T, OpsError>>,
        Remote: Future<Output = Result<T, OpsError>>,
    {
        let mut status_watcher = self.replica().watch_status();
        loop {
            let attempt = async {
                if self.replica().is_leader() {
                    self.until_replaced(self.member_id(), when_replaced, local()).await
                } else {
                    match self.replica().leader() {
                        Some(_) if self.is_cut_off_from_leader() => Err(OpsError::NoLeader),
                        Some(leader) => self.until_replaced(leader, when_replaced, remote(leader)).await,
                        None => Err(OpsError::NoLeader),
                    }
                }
            };
            match rt::timeout(deadline.remaining(), Box::pin(attempt)).await {
                Err(_elapsed) if when_replaced == WhenReplaced::Retry => {
                    return Err(self.explain_timeout(OpsError::DeadlineExceeded));
                }
                // The last attempt may have been executed.
                Err(_elapsed) => return Err(OpsError::OutcomeUnknown),
                // Only one membership change runs at a time, and every starting member needs one.
                Ok(Err(
                    OpsError::NoLeader | OpsError::NotLeader { .. } | OpsError::Member(MemberChangeError::InProgress),
                )) if !deadline.is_expired() && !self.is_cut_off_from_leader() => {
                    let wait = LEADER_WAIT.min(deadline.remaining());
                    if let Ok(Err(stopped)) = rt::timeout(wait, self.replica().changed(&mut status_watcher)).await {
                        return Err(stopped.into());
                    }
                }
                // The caller did not address a specific member.
                Ok(Err(OpsError::NotLeader { .. })) => return Err(OpsError::NoLeader),
                Ok(result) => return result,
            }
        }
    }

    async fn until_replaced<T>(
        &self,
        leader: MemberId,
        when_replaced: WhenReplaced,
        work: impl Future<Output = Result<T, OpsError>>,
    ) -> Result<T, OpsError> {
        let mut work = std::pin::pin!(work);
        if let Some(answer) = self.unless_replaced(leader, &mut work).await {
            return answer;
        }
        match when_replaced {
            WhenReplaced::Retry => Err(OpsError::NotLeader { leader: None }),
            WhenReplaced::AwaitOutcome => {
                rt::timeout(LATE_RESPONSE_TIMEOUT, work).await.unwrap_or(Err(OpsError::OutcomeUnknown))
            }
        }
    }
}

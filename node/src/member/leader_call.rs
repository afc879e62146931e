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
use holdfast_base::types::{LogId, MemberId};
use holdfast_proto::peer::peer_client::PeerClient;
use tonic::Status;

use super::{Deadline, RequestError};
use crate::member::Member;
use crate::net;
use crate::raft::{MemberChangeError, Purpose};

/// Retry interval while there is no leader.
pub const LEADER_WAIT: Duration = Duration::from_millis(50);
/// How long to wait for a replaced leader. After an orderly transfer it still answers.
pub const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_millis(1000);

/// What happens to a pending call when a new leader is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenReplaced {
    /// For idempotent operations: retry at the new leader.
    Retry,
    /// Wait `LATE_RESPONSE_TIMEOUT` for the old leader. After that the outcome is unknown.
    AwaitOutcome,
}

impl Member {
    /// Client for another member, at the URL that worked last.
    pub fn client_of(&self, id: MemberId) -> Result<PeerClient<net::Channel>, RequestError> {
        self.peers().forwarding_client(id).map_err(|_no_url| RequestError::NoLeader)
    }

    /// Records a failed call. If connecting failed, the next call tries the next URL.
    pub fn note_failure(&self, id: MemberId, status: &Status) {
        if self.replica().leader() == Some(id) {
            self.replica().suspicion().request_check();
        }
        if net::NotConnected::is_cause_of(status) {
            self.peers().record_failure(id.0, Purpose::Forwarding);
        }
    }

    /// Whether this member gets the leader's messages, but cannot connect to it. Requests that need the leader are then
    /// rejected at once, so that clients use another member.
    pub fn is_cut_off_from_leader(&self) -> bool {
        let is_unreachable = |leader: MemberId| self.peers().unreachable().contains(&leader.0);
        self.replica().live_leader().is_some_and(|leader| leader != self.member_id() && is_unreachable(leader))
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

    /// Awaits a `call` to `leader`, and has the leader checked if that takes long. `None` if another leader is known
    /// first.
    pub async fn unless_replaced<F: Future>(&self, leader: MemberId, call: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            answer = call => Some(answer),
            () = self.wait_until_replaced(leader) => {
                sometimes!(OldLeaderCallAbandoned);
                None
            }
            never = self.replica().suspicion().check_while_waiting(leader) => never,
        }
    }

    /// Runs an operation on the leader, locally or remotely. Retries until the deadline while it was certainly not
    /// executed.
    pub async fn run_on_leader<T, Local, Remote>(
        &self,
        deadline: Deadline,
        when_replaced: WhenReplaced,
        local: impl Fn() -> Local,
        remote: impl Fn(MemberId) -> Remote,
    ) -> Result<T, RequestError>
    where
        Local: Future<Output = Result<T, RequestError>>,
        Remote: Future<Output = Result<T, RequestError>>,
    {
        let mut status_watcher = self.replica().watch_status();
        loop {
            let attempt = async {
                if self.replica().is_leader() {
                    self.until_replaced(self.member_id(), when_replaced, local()).await
                } else {
                    match self.replica().leader() {
                        Some(_) if self.is_cut_off_from_leader() => Err(RequestError::NoLeader),
                        Some(leader) => self.until_replaced(leader, when_replaced, remote(leader)).await,
                        None => Err(RequestError::NoLeader),
                    }
                }
            };
            match rt::timeout(deadline.remaining(), Box::pin(attempt)).await {
                Err(_elapsed) if when_replaced == WhenReplaced::Retry => {
                    return Err(self.explain_timeout(RequestError::DeadlineExceeded));
                }
                // The last attempt may have been executed.
                Err(_elapsed) => return Err(RequestError::OutcomeUnknown),
                // Only one membership change runs at a time, and every starting member needs one.
                Ok(Err(
                    RequestError::NoLeader
                    | RequestError::NotLeader { .. }
                    | RequestError::Member(MemberChangeError::InProgress),
                )) if !deadline.is_expired() && !self.is_cut_off_from_leader() => {
                    let wait = LEADER_WAIT.min(deadline.remaining());
                    if let Ok(Err(stopped)) = rt::timeout(wait, self.replica().changed(&mut status_watcher)).await {
                        return Err(stopped.into());
                    }
                }
                // The caller did not address a specific member.
                Ok(Err(RequestError::NotLeader { .. })) => return Err(RequestError::NoLeader),
                Ok(result) => return result,
            }
        }
    }

    async fn until_replaced<T>(
        &self,
        leader: MemberId,
        when_replaced: WhenReplaced,
        work: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        let mut work = std::pin::pin!(work);
        if let Some(answer) = self.unless_replaced(leader, &mut work).await {
            return answer;
        }
        match when_replaced {
            WhenReplaced::Retry => Err(RequestError::NotLeader { leader: None }),
            WhenReplaced::AwaitOutcome => {
                rt::timeout(LATE_RESPONSE_TIMEOUT, work).await.unwrap_or(Err(RequestError::OutcomeUnknown))
            }
        }
    }

    /// Names the missing leader as the reason for a timeout.
    pub fn explain_timeout(&self, error: RequestError) -> RequestError {
        match error {
            RequestError::DeadlineExceeded if self.replica().live_leader().is_none() => RequestError::NoLeader,
            other => other,
        }
    }

    /// For a round of reads on `member`, which is this one or a follower whose saved term is `term`. Fails if this
    /// member is not the leader.
    pub async fn read_index_for(&self, member: MemberId, term: u64, deadline: Deadline) -> Result<LogId, RequestError> {
        let confirmed = rt::timeout(deadline.remaining(), self.replica().read_index_for(member, term)).await;
        Ok(confirmed.map_err(|_elapsed| RequestError::NoLeader)??)
    }

    /// The read index, after a quorum has confirmed this member as the leader.
    pub async fn read_index_as_leader(&self, deadline: Deadline) -> Result<LogId, RequestError> {
        let confirmed = rt::timeout(deadline.remaining(), self.replica().read_index()).await;
        Ok(confirmed.map_err(|_elapsed| RequestError::NoLeader)??)
    }
}

/// Sets the `grpc-timeout` header.
pub fn with_timeout<T>(message: T, deadline: Deadline) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(deadline.remaining());
    request
}

//! Queries other members over the peer connections.

use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::types::{FeatureLevel, MemberId};
use holdfast_proto::peer;
use holdfast_proto::peer::peer_client::PeerClient;
use tonic::Status;

use super::Deadline;
use crate::member::{Member, with_timeout};
use crate::net;
use crate::raft::{MemberEntry, peer_client};

/// So that operators get an answer in a second, also if a member is frozen.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(600);

pub struct PeerAnswers<T> {
    pub answers: Vec<T>,
    /// Names of the members whose query failed or timed out, sorted.
    pub silent_members: Vec<String>,
}

impl Member {
    /// Whether only members may call the peer port, as of the applied state. An unreadable level counts as the newest.
    pub fn requires_peer_proofs(&self) -> bool {
        self.auth_cache().is_enabled() && !self.feature_level().is_ok_and(|level| level < FeatureLevel::PEER_PROOFS)
    }

    /// Whether the member has this secret. Queries it before a denial, because it may have restarted.
    pub async fn has_secret(&self, member: MemberId, secret: &[u8]) -> bool {
        let secrets = self.peers().secrets();
        if !secrets.is_secret_of(member, secret)
            && let Some(answer) =
                self.query_member(member, peer::HelloRequest::default(), Deadline::after(ANSWER_TIMEOUT)).await
        {
            secrets.record_digest(member, &answer.secret_digest);
        }
        secrets.is_secret_of(member, secret)
    }

    /// Runs `query` for the IDs of all other members at once.
    pub async fn query_peers<T, F>(&self, query: impl Fn(u64) -> F) -> PeerAnswers<T>
    where
        F: Future<Output = Result<T, Status>> + Send,
    {
        let others = self.peers().others();
        let results = join_all(others.iter().map(|id| rt::timeout(ANSWER_TIMEOUT, Box::pin(query(*id))))).await;
        let (mut answers, mut silent_members) = (Vec::new(), Vec::new());
        for (id, result) in others.into_iter().zip(results) {
            match result.unwrap_or_else(|_elapsed| Err(Status::deadline_exceeded("no answer in time"))) {
                Ok(answer) => answers.push(answer),
                Err(error) => {
                    let peer_name = self.peers().name_or_id(id);
                    tracing::debug!(peer_name, %error, "peer query failed");
                    silent_members.push(peer_name);
                }
            }
        }
        silent_members.sort();
        PeerAnswers { answers, silent_members }
    }

    /// Sends a Hello to another member. `None` if it does not answer, or if its address belongs to another member or
    /// cluster now.
    pub async fn query_member(
        &self,
        id: MemberId,
        question: peer::HelloRequest,
        deadline: Deadline,
    ) -> Option<peer::HelloResponse> {
        self.send_hello(self.client_of(id).ok()?, id, question, deadline).await
    }

    /// The same for a member whose address this one does not have.
    pub async fn query_member_at(
        &self,
        id: MemberId,
        url: &str,
        question: peer::HelloRequest,
        deadline: Deadline,
    ) -> Option<peer::HelloResponse> {
        let channel = self.peers().dialer().connect_to_member(id, url).ok()?;
        self.send_hello(peer_client(channel), id, question, deadline).await
    }

    async fn send_hello(
        &self,
        mut client: PeerClient<net::Channel>,
        id: MemberId,
        question: peer::HelloRequest,
        deadline: Deadline,
    ) -> Option<peer::HelloResponse> {
        let answer = rt::timeout(deadline.remaining(), client.hello(with_timeout(question, deadline))).await;
        let answer = answer.ok()?.ok()?.into_inner();
        self.peers().is_answer_of(id, &answer).then_some(answer)
    }

    /// The known members except this one and witnesses.
    pub fn other_data_members(&self) -> impl Iterator<Item = MemberId> + use<> {
        let members = self.members();
        let others = self.peers().others().into_iter().map(MemberId);
        others.filter(move |id| !members.get(*id).is_some_and(MemberEntry::is_witness))
    }

    pub fn other_voters(&self) -> Vec<MemberId> {
        self.members().voters().map(|voter| voter.id).filter(|id| *id != self.member_id()).collect()
    }
}

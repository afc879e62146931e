//! Queries all other members for an operator, over the peer connections.

use std::time::Duration;

use futures::future::join_all;
use tonic::Status;

use super::Ops;
use crate::rt;

/// So that operators get an answer in a second, also if a member is frozen.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(600);

pub(super) struct PeerAnswers<T> {
    pub answers: Vec<T>,
    /// Names of the members whose query failed or timed out, sorted.
    pub silent_members: Vec<String>,
}

impl Ops {
    /// Runs `query` for the IDs of all other members at once.
    pub(super) async fn query_peers<T, F>(&self, query: impl Fn(u64) -> F) -> PeerAnswers<T>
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
}

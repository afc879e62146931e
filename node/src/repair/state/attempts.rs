//! Tries one peer after the other for a snapshot, again and again, for `repair/state/mod.rs` and
//! `node/state_recovery.rs`.

use std::future::Future;
use std::time::Duration;

use holdfast_base::rt;

use crate::raft::{FetchError, PeerPool};

/// Before the peers are tried again. It grows, because they read all their data.
const RETRY: rt::Backoff = rt::Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// The attempts to repair one state.
pub struct Attempts {
    retry: rt::Backoff,
    reported: String,
}

impl Default for Attempts {
    fn default() -> Self {
        Self { retry: RETRY, reported: String::new() }
    }
}

impl Attempts {
    /// Logs why the last attempt failed, unless the one before had the same reason, and waits for the next one.
    pub async fn wait(&mut self, error: String) {
        if error != self.reported {
            tracing::warn!(error, doc = "docs/runbooks/corruption.md#state", "state repair failed, retrying");
            self.reported = error;
        }
        self.retry.wait().await;
    }
}

/// Returns the first success of `repair_from` with one of `members`, or why each of them failed.
pub async fn try_each_peer<T, F>(
    peers: &PeerPool,
    members: Vec<u64>,
    repair_from: impl Fn(u64) -> F,
) -> Result<T, String>
where
    F: Future<Output = Result<T, FetchError>>,
{
    let mut failed = Vec::new();
    for member in members {
        match repair_from(member).await {
            Ok(repaired) => return Ok(repaired),
            Err(error) => failed.push(format!("{}: {error}", peers.name_or_id(member))),
        }
    }
    Err(if failed.is_empty() { "no other member that has started answers".to_owned() } else { failed.join("; ") })
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    use super::*;

    #[tokio::test]
    async fn peers_are_tried_until_one_succeeds() {
        let peers = PeerPool::in_memory();
        let query = async |able: u64| {
            let queried = RefCell::new(Vec::new());
            let repaired = try_each_peer(&peers, peers.others(), |member| {
                queried.borrow_mut().push(member);
                std::future::ready(if member == able { Ok(member) } else { Err(FetchError::Timeout("offer")) })
            });
            (repaired.await, queried.take())
        };
        assert_eq!(query(2).await, (Err("no other member that has started answers".to_owned()), vec![]));
        let address = || vec!["http://127.0.0.1:1".to_owned()];
        peers.set_addresses((1..=4).map(|member| (member, address())).collect());
        peers.set_names(BTreeMap::from([(2, "n2".to_owned())]));
        assert_eq!(query(3).await, (Ok(3), vec![2, 3]));
        let errors = "n2: peer timeout: offer; 3: peer timeout: offer; 4: peer timeout: offer";
        assert_eq!(query(5).await, (Err(errors.to_owned()), vec![2, 3, 4]));
    }
}

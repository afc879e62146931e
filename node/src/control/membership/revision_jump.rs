//! Agrees on the first revision of a restored cluster (`state/revision_jump.rs`). No client is served before.

use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::types::Condition;
use holdfast_store::state::{RevisionJump, command};

use crate::control::Membership;
use crate::member::Deadline;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const PROPOSAL_TIMEOUT_MS: u64 = 5_000;
/// After this time, the clocks of a quorum are enough.
const ALL_CLOCKS_TIMEOUT: Duration = Duration::from_secs(1);
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(60);

impl Membership {
    /// Proposes the jump until this member has applied one. Returns at once unless the cluster was just restored.
    pub async fn jump_revision(&self) {
        let (started, error_lines) = (rt::now(), rt::LogLimit::new(ERROR_LOG_INTERVAL));
        while self.health.has(Condition::Restoring) {
            let pending = RevisionJump::pending(&*self.member.store().engine().view());
            if let Ok(Some(jump)) = pending
                && let Some(unix_ms) = self.median_unix_ms(started).await
            {
                match jump.target(unix_ms) {
                    Ok(revision) => {
                        let deadline = Deadline::after_ms(PROPOSAL_TIMEOUT_MS);
                        let _checked_below = self.writes.propose(command::jump_revision(revision), deadline).await;
                    }
                    Err(error) if error_lines.admit(rt::now()).is_some() => {
                        let doc = "docs/operate/snapshots.md#revisions-after-a-restore";
                        tracing::error!(event = "restore", %error, doc, "revision jump waiting");
                    }
                    Err(_logged) => {}
                }
            }
            if !self.health.has(Condition::Restoring) {
                return tracing::info!(
                    event = "restore",
                    revision = self.member.hub().published().0,
                    "revision jump applied"
                );
            }
            rt::sleep(RETRY_INTERVAL).await;
        }
    }

    /// The median of the voters' wall clocks, so that one wrong clock does not decide. Of two in the middle the later,
    /// which repeats no revision. `None` if too few have answered.
    async fn median_unix_ms(&self, started: rt::Instant) -> Option<u64> {
        let members = Some(self.member.members()).filter(|members| !members.is_forming())?;
        let voters: Vec<_> = members.voters().map(|voter| voter.id).collect();
        let deadline = Deadline::after(self.member.timing().answer_timeout());
        let answers = join_all(voters.iter().map(|id| self.health.query_status(*id, deadline))).await;
        let mut clocks: Vec<u64> =
            answers.into_iter().flatten().map(|hello| hello.wall_unix_ms).filter(|unix_ms| *unix_ms > 0).collect();
        clocks.sort_unstable();
        let needed = if rt::elapsed_since(started) < ALL_CLOCKS_TIMEOUT { voters.len() } else { voters.len() / 2 + 1 };
        clocks.get(clocks.len() / 2).copied().filter(|_| clocks.len() >= needed)
    }
}

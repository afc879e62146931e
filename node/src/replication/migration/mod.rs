//! Moves the data of a running etcd, or one prefix of another Holdfast, into this cluster. The phases and their rules
//! are in apply (`state/replication/migration.rs`): here are only proposals and calls of the source.
//! See decisions/0037.
//!
//! ```text
//!   control.rs   the member that an operator calls   start, cut-over, abort, finish, status
//!   verify.rs    the same                            compares all keys
//!   clients.rs   the same                            looks for clients of the source
//!   forward.rs   the member that a client calls      passes requests to the source, until the cut-over
//!   leader.rs    the leader                          runs the tasks of the phase, and reports their problems:
//!     copy.rs                                          imports a snapshot
//!     events.rs                                        follows the source's watch
//!     mirror.rs                                        follows what makes no event: leases, users, compactions
//!     cutover.rs                                       one attempt, and the time after it
//!   fence.rs                                         stops the source's writes
//!   login.rs                                         keeps the login for the source out of the log
//!   pacer.rs                                         limits the rate of large reads
//!   source.rs                                        connections
//! ```

mod clients;
mod control;
mod copy;
mod cutover;
mod events;
mod fence;
mod forward;
mod leader;
mod login;
mod mirror;
mod pacer;
mod source;
mod verify;

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_proto::log::migration_change::Change;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{Migration, MigrationChange, Rejection, outcome, replication_change};
use holdfast_store::state::{self, command};
use holdfast_store::storage::View;
use parking_lot::Mutex;
use tonic::Status;

use self::login::LoginFile;
use self::source::{Source, Unreachable};
use super::PROPOSAL_TIMEOUT;
use crate::archive::{ArchiveError, Scratch};
use crate::member::{Deadline, Member, RequestError};
use crate::requests::{Leases, Reads, Writes};

const DOC: &str = "docs/runbooks/migration.md";
/// For a call of the source that no client waits for.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub struct MigratorDeps {
    pub member: Arc<Member>,
    pub reads: Arc<Reads>,
    pub writes: Arc<Writes>,
    pub leases: Arc<Leases>,
    pub scratch: Scratch,
}

pub struct Migrator {
    deps: MigratorDeps,
    /// With the generation of its login.
    source: Mutex<Option<(u64, Arc<Source>)>>,
    logins: LoginFile,
}

#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    #[error(transparent)]
    Request(#[from] RequestError),
    /// Of the scratch directory.
    #[error(transparent)]
    Scratch(#[from] ArchiveError),
    /// Nothing has changed.
    #[error("{0}")]
    Rejected(String),
    /// By apply, usually because another proposal came first.
    #[error("this cluster has rejected a change: {} {}", .0.reason().as_str_name(), .0.detail)]
    NotApplied(Rejection),
    /// The source decides again.
    #[error("{0}")]
    Undone(String),
    #[error(transparent)]
    Unreachable(#[from] Unreachable),
    #[error("call of the source failed: {}", .0.message())]
    Source(#[from] Status),
    /// The source's history is not that of this cluster. Ends the migration.
    #[error("{0}")]
    Differs(String),
    /// The next events cannot be had. Only a new copy helps.
    #[error("{0}")]
    Gap(String),
}

impl MigrationError {
    fn differs(key: &[u8], revision: i64) -> Self {
        Self::Differs(format!("the key \"{}\" differs at revision {revision}", key.escape_ascii()))
    }

    /// The error with which the source has rejected a request.
    pub fn answer(&self) -> Option<&Status> {
        match self {
            Self::Source(status) if source::is_answer(status) => Some(status),
            _ => None,
        }
    }
}

impl Migrator {
    pub fn new(deps: MigratorDeps) -> Self {
        Self { deps, source: Mutex::default(), logins: LoginFile::default() }
    }

    fn member(&self) -> &Arc<Member> {
        &self.deps.member
    }

    /// As of the applied state.
    fn row(&self) -> Migration {
        self.member().replication().migration.clone().unwrap_or_default()
    }

    fn generation(&self) -> u64 {
        self.member().replication().migration.as_ref().map_or(0, |row| row.generation)
    }

    fn now_unix_ms(&self) -> u64 {
        self.member().peers().wall_clocks().cluster_unix_ms()
    }

    async fn source(&self) -> Result<Arc<Source>, MigrationError> {
        let wanted = self.member().replication().migration.as_ref().map_or(0, |row| row.login_generation);
        if let Some((_, source)) = self.source.lock().as_ref().filter(|(generation, _)| *generation == wanted) {
            return Ok(Arc::clone(source));
        }
        let load = |view: &dyn View| Ok((state::replication(view)?.migration, state::migration_login(view)?.login));
        let (row, login) = match read_state(self.member(), load).await? {
            (Some(row), Some(login)) => (row, login),
            (Some(row), None) if row.login_id != 0 && !self.member().is_witness() => {
                let login = Box::pin(self.load_login(row.login_id)).await?;
                (row, login)
            }
            _ => return Err(MigrationError::Rejected("this member has no login for the source".to_owned())),
        };
        let source =
            Source::new(Arc::clone(self.member()), row.source.unwrap_or_default(), login, row.source_cluster_id)?;
        let mut cached = self.source.lock();
        // Another call may have been faster, and have a connection already.
        cached.take_if(|(generation, _)| *generation != row.login_generation);
        Ok(Arc::clone(&cached.get_or_insert((row.login_generation, Arc::new(source))).1))
    }

    /// Returns when it is applied.
    async fn propose(&self, generation: u64, change: Change) -> Result<(), MigrationError> {
        let change = replication_change::Change::Migrate(MigrationChange { generation, change: Some(change) });
        let command = command::replication_change(self.member().replication().epoch_number(), change);
        match self.deps.writes.propose(command, Deadline::after(PROPOSAL_TIMEOUT)).await?.result {
            Some(outcome::Result::Rejection(rejection)) if rejection.reason() == Reason::SourceDiffers => {
                Err(MigrationError::Differs(rejection.detail))
            }
            Some(outcome::Result::Rejection(rejection)) => Err(MigrationError::NotApplied(rejection)),
            _ => Ok(()),
        }
    }

    /// Checks the condition after each entry. Has no timeout.
    async fn wait_until(&self, is_so: impl Fn() -> bool) -> Result<(), RequestError> {
        loop {
            let next_index = self.member().replica().applied().index + 1;
            if is_so() {
                return Ok(());
            }
            self.member().replica().wait_applied(next_index).await?;
        }
    }

    /// Also ends if the source no longer decides.
    async fn wait_for_revision(&self, revision: i64, deadline: Deadline) -> Result<(), RequestError> {
        let member = self.member();
        let is_reached = || !member.forwards() || member.revision().is_ok_and(|own| own.0 >= revision);
        rt::timeout(deadline.remaining(), self.wait_until(is_reached))
            .await
            .map_err(|_| RequestError::DeadlineExceeded)?
    }
}

async fn read_state<T: Send + 'static>(
    member: &Member,
    read: impl FnOnce(&dyn View) -> Result<T, RequestError> + Send + 'static,
) -> Result<T, RequestError> {
    let engine = member.store().engine();
    let reading = rt::spawn_blocking(move || read(&*engine.view()));
    reading.await.map_err(holdfast_store::storage::EngineError::Io)?
}

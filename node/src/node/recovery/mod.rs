//! `holdfastctl recover`: one member, the host, begins a new cluster in the place of its own. See decisions/0043.
//!
//! ```text
//!   survey.rs     what each member has                          \
//!   choice.rs     the host, and whether a quorum is left         > plan.rs: changes nothing
//!   source.rs     a survivor, the archive, or set-aside data    /
//!   execute.rs    writes the first state beside the old data, checks the plan again, commits with one rename
//!   switch.rs     at the next start: sets the old data aside, and installs the first state
//!   fencing.rs    stops the old cluster before the new one serves
//! ```
//!
//! The new cluster has one voter. The other members learn of it as of any restore (`member/replaced.rs`), take the
//! same way through `switch.rs`, and join as empty members. `automatic.rs` has the recoveries without a command.

mod automatic;
mod choice;
mod execute;
pub(super) mod fencing;
mod lost_writes;
mod plan;
pub(super) mod set_aside;
mod source;
mod survey;
pub(super) mod switch;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use holdfast_base::rt;
use holdfast_base::types::Condition;
use holdfast_proto::peer::{RecoveryRecord, RecoveryStanding};
use holdfast_proto::v1::recovery_status::{Done, Running, Status as Outcome};
use holdfast_proto::v1::{
    ExecuteRecoveryRequest, ListSetAsideResponse, LostWritesSummary, RecoveryRequest, RecoveryStatus,
};
use holdfast_store::state;
use parking_lot::Mutex;
use tonic::Status;

use self::plan::{Plan, Planned};
use super::bootstrap::Rejection;
use super::bootstrap::service::BootstrapService;
use super::io::Io;
use super::settings::Settings;
use crate::api::{Answer, Components, Recover, SendWrites};
use crate::archive::{Archiver, Progress};
use crate::health::Health;
use crate::member::Member;
use crate::net::Dialer;
use crate::replication::Replicator;

const DOC: &str = "docs/runbooks/recover.md";
/// How long one call of Execute waits.
const WAIT_TIME: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// For this long after a recovery, a cluster with a quorum answers that it is done. Later the command is a mistake.
const RECENT_MS: u64 = 15 * 60 * 1000;

/// The member on which this runs.
pub enum Local {
    Empty(BootstrapService),
    Running(RunningMember),
}

pub struct RunningMember {
    member: Arc<Member>,
    health: Arc<Health>,
    archiver: Option<Archiver>,
    replicator: Arc<Replicator>,
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    /// Kept, so that the archive need not be watched again after the confirmation.
    Planned(Arc<Plan>),
    Running(Arc<Plan>, Progress),
    /// With the fingerprint of the plan. Nothing has changed.
    Failed(u64, String),
    /// The member is about to restart.
    Committed(Done),
}

pub struct Recovery {
    settings: Settings,
    io: Io,
    dialer: Dialer,
    local: Local,
    phase: Mutex<Phase>,
    standing: Mutex<RecoveryStanding>,
    /// Held while files are used, and by an empty member while it joins. False once that has found a cluster.
    pub(super) turn: tokio::sync::Mutex<bool>,
}

/// For a member that runs.
pub fn start_with(
    settings: &Settings,
    io: &Io,
    dialer: &Dialer,
    (Components { member, health, .. }, archiver, replicator): (&Components, Option<Archiver>, &Arc<Replicator>),
) -> Arc<dyn Recover> {
    let (member, health, replicator) = (Arc::clone(member), Arc::clone(health), Arc::clone(replicator));
    io.halt.supervise_job("replacement-marks", fencing::run_marking(Arc::clone(&member), settings.clone(), io.clone()));
    let local = Local::Running(RunningMember { member, health, archiver, replicator });
    let recovery = Recovery::start(settings, io, dialer, local);
    io.halt.supervise("recovered-primary", automatic::run_following(Arc::clone(&recovery)));
    io.halt.supervise_job("force-new-cluster", automatic::run_forced(Arc::clone(&recovery)));
    recovery
}

impl Recovery {
    pub fn start(settings: &Settings, io: &Io, dialer: &Dialer, local: Local) -> Arc<Self> {
        let (settings, io, dialer) = (settings.clone(), io.clone(), dialer.clone());
        let (phase, standing, turn) = (Mutex::default(), Mutex::default(), true.into());
        let recovery = Arc::new(Self { settings, io, dialer, local, phase, standing, turn });
        recovery.io.halt.supervise_job("set-aside", set_aside::announce(Arc::downgrade(&recovery)));
        recovery
    }

    fn running(&self) -> Option<&RunningMember> {
        match &self.local {
            Local::Running(running) => Some(running),
            Local::Empty(_) => None,
        }
    }

    /// Changes what the other members find in their surveys.
    fn announce(&self, change: impl FnOnce(&mut RecoveryStanding)) {
        let mut standing = self.standing.lock();
        change(&mut standing);
        match &self.local {
            Local::Empty(service) => service.set_recovery_standing(*standing),
            Local::Running(running) => running.health.set_recovery_standing(*standing),
        }
    }

    /// The recovery with which this member's cluster has begun.
    fn record(&self) -> Option<RecoveryRecord> {
        state::recovery(&*self.running()?.member.store().engine().view()).ok()?
    }

    fn done_if(&self, is_wanted: impl FnOnce(&RecoveryRecord) -> bool) -> Option<Outcome> {
        let (RunningMember { member, health, .. }, record) = (self.running()?, self.record().filter(is_wanted)?);
        let RecoveryRecord { fingerprint, unix_ms, revision, .. } = record;
        let is_serving = ![Condition::NoLeader, Condition::Restoring].into_iter().any(|it| health.has(it));
        let cluster_id = member.peers().cluster().0;
        Some(Outcome::Done(Done { cluster_id, fingerprint, unix_ms, revision, warnings: Vec::new(), is_serving }))
    }

    /// A command that is run again must not drop the writes since its first run.
    fn done_before(&self, request: &RecoveryRequest) -> Option<Outcome> {
        let member = &self.running()?.member;
        self.done_if(|record| {
            let last = record.request.clone().unwrap_or_default();
            // A cluster of one voter needs no other for a quorum. A larger one may have lost it again.
            let works =
                member.replica().is_live_leader() || member.members().voters().all(|it| it.id == member.member_id());
            let is_recent = rt::wall_unix_ms().saturating_sub(record.unix_ms) < RECENT_MS;
            let is_same = (last.to, last.is_undo) == (request.to, request.is_undo) && !request.is_repetition;
            if plan::goes_back(request) { is_same } else { is_recent && works }
        })
    }

    /// Of a recovery that this member executes.
    fn outcome_under_way(&self) -> Option<(Outcome, Option<Arc<Plan>>)> {
        match &*self.phase.lock() {
            Phase::Running(plan, progress) => {
                let running = Running { fingerprint: plan.shown.fingerprint, progress: Some(progress.now()) };
                Some((Outcome::Running(running), Some(Arc::clone(plan))))
            }
            Phase::Committed(done) => Some((Outcome::Done(done.clone()), None)),
            Phase::Idle | Phase::Planned(_) | Phase::Failed(..) => None,
        }
    }

    async fn answer_plan(&self, request: &RecoveryRequest) -> Result<Outcome, Rejection> {
        match self.outcome_under_way() {
            Some((outcome, Some(plan))) if plan.request == *request => return Ok(outcome),
            Some((_, Some(_))) => return Err(Rejection::Final("another recovery is running".to_owned())),
            Some((_, None)) => return Err(Rejection::NotYet("the member restarts after a recovery".to_owned())),
            None => {}
        }
        if let Some(done) = self.done_before(request) {
            return Ok(done);
        }
        let _turn = self.take_turn().await?;
        Ok(match Box::pin(self.make_plan(request)).await? {
            Planned::Elsewhere(host) => Outcome::Host(host),
            Planned::Here(plan) => {
                let (shown, mut phase) = (plan.shown.clone(), self.phase.lock());
                // An execution may be waiting for its turn.
                if !matches!(*phase, Phase::Running(..)) {
                    *phase = Phase::Planned(plan);
                }
                Outcome::Plan(shown)
            }
        })
    }

    async fn take_turn(&self) -> Result<tokio::sync::MutexGuard<'_, bool>, Rejection> {
        let turn = Some(self.turn.lock().await).filter(|is_open| **is_open);
        turn.ok_or_else(|| Rejection::NotYet(format!("{} has found a cluster", self.settings.name)))
    }

    async fn answer_execute(
        self: Arc<Self>,
        fingerprint: u64,
        remote: Option<SocketAddr>,
    ) -> Result<Outcome, Rejection> {
        if let Some(done) = self.done_if(|record| record.fingerprint == fingerprint) {
            return Ok(done);
        }
        let called = rt::now();
        loop {
            match &mut *self.phase.lock() {
                Phase::Running(plan, _) if plan.shown.fingerprint == fingerprint => {}
                Phase::Committed(done) if done.fingerprint == fingerprint => return Ok(Outcome::Done(done.clone())),
                Phase::Failed(failed, reason) if *failed == fingerprint => {
                    return Err(Rejection::Final(reason.clone()));
                }
                phase => match phase {
                    Phase::Planned(plan) if plan.shown.fingerprint == fingerprint => {
                        let (plan, progress) = (Arc::clone(plan), Progress::default());
                        *phase = Phase::Running(Arc::clone(&plan), progress.clone());
                        self.io.halt.supervise_job("recovery", execute::run(Arc::clone(&self), plan, progress, remote));
                    }
                    _ => return Err(Rejection::NotYet("the member does not have this plan any more".to_owned())),
                },
            }
            if let Some((outcome, _)) = self.outcome_under_way().filter(|_| rt::elapsed_since(called) >= WAIT_TIME) {
                return Ok(outcome);
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }
}

fn rejected(reason: impl std::fmt::Display) -> Status {
    Status::failed_precondition(format!("holdfast: {reason}"))
}

fn to_status(outcome: Result<Outcome, Rejection>) -> Result<RecoveryStatus, Status> {
    match outcome {
        Ok(outcome) => Ok(RecoveryStatus { status: Some(outcome) }),
        Err(Rejection::NotYet(obstacle)) => Ok(RecoveryStatus { status: Some(Outcome::Obstacle(obstacle)) }),
        Err(Rejection::Final(reason)) => Err(rejected(reason)),
    }
}

impl Recover for Recovery {
    fn plan(self: Arc<Self>, request: RecoveryRequest) -> Answer<RecoveryStatus> {
        async move { to_status(self.answer_plan(&request).await) }.boxed()
    }

    fn execute(self: Arc<Self>, request: ExecuteRecoveryRequest, remote: Option<SocketAddr>) -> Answer<RecoveryStatus> {
        self.answer_execute(request.fingerprint, remote).map(to_status).boxed()
    }

    fn list_set_aside(self: Arc<Self>) -> Answer<ListSetAsideResponse> {
        async move { Ok(self.survey().await.set_aside_list()) }.boxed()
    }

    fn lost_writes(self: Arc<Self>, send: SendWrites) -> Answer<LostWritesSummary> {
        async move { lost_writes::list(&self, send).await.map_err(rejected) }.boxed()
    }

    fn discard(self: Arc<Self>) -> Answer<()> {
        async move { set_aside::discard(&self).await.map_err(rejected) }.boxed()
    }
}

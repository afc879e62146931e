//! Runs the command of `lock`, and ends all its processes before another client can get the lock.
//!
//! ```text
//! event                            SIGTERM to the group   SIGKILL
//! a fifth of the TTL is left       at once                just before the lease can expire
//! key deleted, or lease revoked    at once                after a moment: the next holder may have started
//! the command ends, others remain  at once                after the TTL, or 10 s if that is shorter
//! this process is interrupted      it is passed on        never: the lock is held until the command ends
//! ```

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;
use std::time::Duration;

use holdfast_client::{Error, Lock};
use rustix::process::{Signal, getpid};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use super::group::ProcessGroup;
use super::offspring::Offspring;
use super::watchdog::Watchdog;
use crate::failure::Failure;
use crate::interruption::{Interruption, Interruptions};

/// The part of the TTL that the command has for its shutdown.
const SHUTDOWN_SHARE: f64 = 0.2;
/// Lets a signal handler run, if the lock is gone already.
const LATE_SHUTDOWN_TIME: Duration = Duration::from_millis(100);
/// For processes that outlive the command.
const LEFTOVER_SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(10);
/// After a loss, how long to wait for a process that SIGKILL does not end, such as one of another user.
const KILL_WAIT_MAX: Duration = Duration::from_secs(1);
/// For what sends no SIGCHLD: the end of a grandchild, a renewal, and the return to the foreground.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Supervisor<'a> {
    lock: &'a Lock,
    ttl: Duration,
    group: ProcessGroup,
    offspring: Offspring,
    /// Why the lock is lost, or is about to be.
    loss: Option<Error>,
    is_terminating: bool,
    kill_at: Option<Instant>,
}

/// Returns when all processes of the command have ended.
pub(super) async fn run(
    lock: &Lock,
    ttl: Duration,
    program: &OsStr,
    arguments: &[OsString],
    interruptions: &mut Interruptions,
) -> Result<(), Failure> {
    let setup_failed = |error| Failure::error(format!("command not started, because it cannot be supervised: {error}"));
    let mut exits = signal(SignalKind::child()).map_err(setup_failed)?;
    let mut watchdog = Watchdog::start().map_err(setup_failed)?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("ETCD_LOCK_KEY", OsStr::from_bytes(lock.key()))
        .env("ETCD_LOCK_REV", lock.header().revision.to_string())
        .env("HOLDFAST_FENCING_TOKEN", lock.token().to_string());
    let group = ProcessGroup::spawn(command)
        .map_err(|error| Failure::error(format!("command start failed: {}: {error}", program.display())))?;
    let offspring = Offspring::new(group.id(), Some(getpid()), watchdog.id());
    let mut supervisor = Supervisor { lock, ttl, group, offspring, loss: None, is_terminating: false, kill_at: None };
    let mut is_loss_reported = false;
    loop {
        if let Some(result) = supervisor.step() {
            return result;
        }
        if !is_loss_reported {
            watchdog.extend(supervisor.group.id(), lock.remaining());
        }
        tokio::select! {
            biased;
            why = lock.lost(), if !is_loss_reported => {
                is_loss_reported = true;
                let is_expiring = matches!(why, Error::LeaseNotRenewed { .. });
                supervisor.terminate(if is_expiring { Duration::ZERO } else { LATE_SHUTDOWN_TIME });
                supervisor.loss = Some(why);
            }
            interruption = interruptions.next() => supervisor.pass_on(interruption),
            _ = exits.recv() => {}
            () = sleep_until(supervisor.next_step_at()) => {}
        }
    }
}

impl Supervisor<'_> {
    /// Sends the signals that are due. Returns the result once the group has ended.
    fn step(&mut self) -> Option<Result<(), Failure>> {
        let status = self.group.poll();
        let remaining = self.lock.remaining();
        // At zero, `Lock::lost` has the reason for the result.
        if status.is_some() && self.offspring.has_ended() && (self.loss.is_some() || !remaining.is_zero()) {
            return Some(match (&self.loss, status.filter(|status| !status.success())) {
                (Some(why), _) => Err(Failure::lost(format!("lock lost, command ended: {why}"))),
                (None, Some(status)) => Err(Failure::of_command(status)),
                (None, None) => Ok(()),
            });
        }
        if self.loss.is_none() && !remaining.is_zero() && remaining <= self.ttl.mul_f64(SHUTDOWN_SHARE) {
            self.loss = Some(Error::LeaseNotRenewed { id: self.lock.session().lease() });
            self.terminate(remaining);
        }
        if status.is_some() {
            self.terminate(self.ttl.min(LEFTOVER_SHUTDOWN_TIME_MAX));
        }
        let overdue = self.kill_at.and_then(|at| Instant::now().checked_duration_since(at));
        if overdue.is_some() {
            self.offspring.signal(Signal::KILL);
        }
        let why = self.loss.as_ref().filter(|_| remaining.is_zero() && overdue >= Some(KILL_WAIT_MAX))?;
        Some(Err(Failure::lost(format!("lock lost, and a process of the command survives SIGKILL: {why}"))))
    }

    fn next_step_at(&self) -> Instant {
        let now = Instant::now();
        self.kill_at.filter(|at| (now..now + POLL_INTERVAL).contains(at)).unwrap_or(now + POLL_INTERVAL)
    }

    /// Sends SIGTERM only once, because some programs skip their shutdown at the second one.
    fn terminate(&mut self, shutdown_time: Duration) {
        let kill_at = Instant::now() + shutdown_time;
        if !std::mem::replace(&mut self.is_terminating, true) {
            self.offspring.signal(Signal::TERM);
        }
        self.kill_at = Some(self.kill_at.map_or(kill_at, |earlier| earlier.min(kill_at)));
    }

    fn pass_on(&mut self, interruption: Interruption) {
        self.is_terminating |= interruption == Interruption::Terminate;
        self.offspring.signal(match interruption {
            Interruption::Interrupt => Signal::INT,
            Interruption::Terminate => Signal::TERM,
        });
    }
}

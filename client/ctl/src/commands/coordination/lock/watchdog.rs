//! A second process, which ends the command of `lock` if `holdfastctl` is killed or stopped and renews no lease.
//!
//! It reads lines from a pipe: the process group, and the milliseconds for which the lock is certain. It sends SIGKILL
//! when that time has passed without another line, and SIGTERM as soon as the pipe is closed.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, getpid};

use super::offspring::Offspring;

/// The only argument of the watchdog's process.
pub(crate) const ARGUMENT: &str = "--lock-watchdog";
/// On Linux, this program even if an upgrade has replaced its file.
const OWN_PROGRAM: &str = "/proc/self/exe";
/// Smaller changes of the deadline are not renewals.
const EXTENSION_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Watchdog {
    process: Child,
    deadline: Option<Instant>,
}

impl Watchdog {
    pub(super) fn start() -> io::Result<Self> {
        let program = PathBuf::from(OWN_PROGRAM);
        let mut command = Command::new(if program.exists() { program } else { std::env::current_exe()? });
        // In a group of its own, so that it outlives a signal to the group of `holdfastctl`.
        command.arg0("holdfastctl").arg(ARGUMENT).process_group(0);
        let process = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { process, deadline: None })
    }

    pub(super) fn id(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    pub(super) fn extend(&mut self, group: Pid, remaining: Duration) {
        let deadline = Instant::now() + remaining;
        if self.deadline.is_some_and(|known| deadline < known + EXTENSION_MIN) {
            return;
        }
        self.deadline = Some(deadline);
        let line = format!("{} {}\n", group.as_raw_nonzero(), remaining.as_millis());
        // Without a watchdog, this process still ends the command.
        let _written = self.process.stdin.as_mut().map(|pipe| pipe.write_all(line.as_bytes()));
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // After a panic the command still runs, and the closed pipe ends it.
        if std::thread::panicking() {
            return;
        }
        // It may have ended, and `ProcessGroup::poll` may have reaped it. `try_wait` then fails.
        if matches!(self.process.try_wait(), Ok(None)) {
            let _ended = self.process.kill().and_then(|()| self.process.wait());
        }
    }
}

/// The watchdog's process.
pub(crate) fn run() {
    let (sender, extensions) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        io::stdin().lines().map_while(|line| parse(&line.ok()?)).try_for_each(|extension| sender.send(extension))
    });
    let Ok((group, mut deadline)) = extensions.recv() else { return };
    let mut offspring = Offspring::new(group, None, getpid());
    loop {
        match extensions.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok((_, later)) => deadline = later,
            Err(RecvTimeoutError::Timeout) => break,
            Err(RecvTimeoutError::Disconnected) => {
                offspring.signal(Signal::TERM);
                break;
            }
        }
    }
    while Instant::now() < deadline {
        if offspring.has_ended() {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    offspring.signal(Signal::KILL);
}

fn parse(line: &str) -> Option<(Pid, Instant)> {
    let (group, remaining_ms) = line.split_once(' ')?;
    // To `kill`, the group 1 means all processes.
    let group = group.parse().ok().filter(|id| *id > 1).and_then(Pid::from_raw)?;
    Some((group, Instant::now().checked_add(Duration::from_millis(remaining_ms.parse().ok()?))?))
}

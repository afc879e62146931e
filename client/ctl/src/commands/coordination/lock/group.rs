//! The process group of a command: its start, its exit, and its use of the terminal.
//!
//! Only the foreground group may read a terminal. The command's group becomes that when it first tries, which stops it
//! with SIGTTIN or SIGTTOU. Until then, the other processes of a pipeline or a script keep the terminal.

use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};

use rustix::process::{self, Pid, Signal, WaitOptions};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

pub(super) struct ProcessGroup {
    /// Also the ID of the command's own process.
    id: Pid,
    status: Option<ExitStatus>,
    terminal: Option<File>,
    is_waiting_for_terminal: bool,
}

impl ProcessGroup {
    pub(super) fn spawn(mut command: Command) -> io::Result<Self> {
        // Orphans become children of this process. The first process of a container might never reap them.
        #[cfg(target_os = "linux")]
        process::set_child_subreaper(Some(process::getpid()))?;
        let id = Pid::from_child(&command.process_group(0).spawn()?);
        // Only now, because the command would inherit it.
        ignore_job_control();
        Ok(Self { id, status: None, terminal: File::open("/dev/tty").ok(), is_waiting_for_terminal: false })
    }

    pub(super) fn id(&self) -> Pid {
        self.id
    }

    /// Reaps processes that have ended, and serves those that the terminal has stopped. Returns the command's status,
    /// once it has one.
    pub(super) fn poll(&mut self) -> Option<ExitStatus> {
        while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            match status.stopping_signal() {
                Some(libc::SIGTTIN | libc::SIGTTOU) => self.is_waiting_for_terminal = true,
                // After Ctrl-Z, the terminal would belong to a stopped group that the shell does not know.
                Some(libc::SIGTSTP) => self.resume(),
                None if pid == self.id => self.status = Some(ExitStatus::from_raw(status.as_raw())),
                _ => {}
            }
        }
        if self.is_waiting_for_terminal && self.move_terminal(process::getpgrp(), self.id) {
            self.is_waiting_for_terminal = false;
            self.resume();
        }
        self.status
    }

    fn resume(&self) {
        // It may have ended meanwhile.
        let _sent = process::kill_process_group(self.id, Signal::CONT);
    }

    /// Returns false unless `from` had the terminal.
    fn move_terminal(&self, from: Pid, to: Pid) -> bool {
        self.terminal.as_ref().is_some_and(|tty| tcgetpgrp(tty) == Ok(from) && tcsetpgrp(tty, to).is_ok())
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.move_terminal(self.id, process::getpgrp());
    }
}

/// A stopped process renews no lease. Ignoring SIGTTOU also lets it take the terminal back from the background.
#[expect(unsafe_code, reason = "the standard library has no call for it")]
fn ignore_job_control() {
    for signal in [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU] {
        // SAFETY: this installs no handler, and nothing else in this program uses these signals.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
}

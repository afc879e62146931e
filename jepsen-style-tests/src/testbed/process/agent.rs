//! An agent as a process, on a loopback address of its own.

use std::fs::File;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;

use super::address::Net;
use super::command::command;
use super::http::try_http_get;
use super::node_process::send_signal;
use super::wait::WAIT_TIMEOUT;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The process is killed on drop. All methods block, and panic after [`WAIT_TIMEOUT`].
#[derive(Debug)]
pub struct AgentProcess {
    child: Child,
    address: SocketAddr,
    log: NamedTempFile,
}

impl AgentProcess {
    /// Runs `program agent` without TLS on its port, and waits until it listens.
    pub fn start(program: &Path, endpoints: &[String], flags: &[&str]) -> Self {
        Self::start_with(|address| {
            let mut agent = command(program);
            agent.arg("agent").arg(format!("--endpoints={}", endpoints.join(",")));
            agent.arg(format!("--listen-client-urls=http://{address}")).args(flags);
            agent
        })
    }

    /// Runs the command that `listening_at` returns for a free address, and waits until it listens there.
    pub fn start_with(listening_at: impl FnOnce(SocketAddr) -> Command) -> Self {
        let address = Net::draw().take(0).client;
        let log = NamedTempFile::new().expect("a file for the log");
        let stderr = File::options().append(true).open(log.path()).expect("the log can be opened");
        let child = listening_at(address).stdin(Stdio::null()).stderr(stderr).spawn().expect("the agent starts");
        let mut agent = Self { child, address, log };
        agent.wait_for("open port", |agent| {
            assert_eq!(agent.exit_status(), None, "the agent has ended");
            TcpStream::connect(address).ok()
        });
        agent
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// With `http`.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log.path()).expect("the log is text")
    }

    /// Waits until it reaches a quorum. Only without TLS on its port.
    pub fn wait_ready(&mut self) {
        let readyz = |agent: &mut Self| try_http_get(&agent.url(), "/readyz", WAIT_TIMEOUT).ok();
        self.wait_for("quorum", |agent| readyz(agent).filter(|(status, _)| *status == 200));
    }

    /// Sends SIGTERM, and waits for the end.
    pub fn stop(&mut self) -> ExitStatus {
        send_signal(&self.child, "TERM");
        self.wait_for("exit", Self::exit_status)
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    fn wait_for<T>(&mut self, what: &str, check: impl Fn(&mut Self) -> Option<T>) -> T {
        let begun = Instant::now();
        loop {
            if let Some(found) = check(self) {
                return found;
            }
            assert!(begun.elapsed() < WAIT_TIMEOUT, "timeout: no {what} of the agent after {WAIT_TIMEOUT:?}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for AgentProcess {
    fn drop(&mut self) {
        // It may have exited by itself.
        let _already_gone = self.child.kill().and_then(|()| self.child.wait());
        if std::thread::panicking() {
            eprintln!("log of the agent at {}:\n{}", self.address, self.log());
        }
    }
}

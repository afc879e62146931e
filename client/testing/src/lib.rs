//! A Holdfast cluster for the tests of an application. It runs `holdfast dev`, so `holdfast` must be in `PATH`.
//!
//! ```no_run
//! # async fn example() -> Result<(), holdfast_client::Error> {
//! let mut cluster = holdfast_testing::Cluster::start().await;
//! let killed = cluster.kill_leader().await;
//! cluster.client().put("key", "value").await?;
//! cluster.restart(killed).await;
//! # Ok(())
//! # }
//! ```
//!
//! Each cluster has free ports and a temporary directory, so tests can run at the same time. Its methods panic if they
//! fail, or wait for more than a minute.

#![warn(missing_docs)]

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use holdfast_client::{Client, Options};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const LOG_FILE: &str = "log";

/// The line of `holdfast dev --json`.
#[derive(serde::Deserialize)]
struct Announcement {
    endpoints: Vec<String>,
    pids: Vec<i32>,
    commands: Vec<Vec<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    Frozen,
    Killed,
}

struct Member {
    endpoint: String,
    command: Vec<String>,
    state: State,
    pid: Pid,
    /// After a restart. The first process is a child of `holdfast dev`.
    child: Option<Child>,
}

/// Members on this machine, numbered from 0. Dropping it kills them and deletes their data. If the test has panicked,
/// their log is printed.
pub struct Cluster {
    members: Vec<Member>,
    launcher: Child,
    folder: TempDir,
}

impl Cluster {
    /// Starts three members, and returns when they serve.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Like [`start`](Self::start), with further arguments of `holdfast dev`, such as `["--members", "5"]`.
    pub async fn start_with(arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut dev = command("holdfast", &folder);
        dev.args(["dev", "--client-port=0", "--json", "--data-dir"]).arg(folder.path()).args(arguments);
        let mut launcher = dev.stdout(Stdio::piped()).spawn().unwrap_or_else(|error| {
            panic!("cannot run holdfast: {error}; install it, or add its directory to PATH");
        });
        let mut output = BufReader::new(launcher.stdout.take().expect("a pipe")).lines();
        let mut cluster = Self { members: Vec::new(), launcher, folder };
        let line = tokio::task::spawn_blocking(move || output.next()?.ok()).await.ok().flatten();
        let line = line.expect("cluster not started; its log follows");
        let Announcement { endpoints, pids, commands } = serde_json::from_str(&line).expect("a line of JSON");
        for ((endpoint, pid), command) in endpoints.into_iter().zip(pids).zip(commands) {
            let pid = Pid::from_raw(pid).expect("a process id");
            cluster.members.push(Member { endpoint, command, state: State::Running, pid, child: None });
        }
        cluster
    }

    /// The client URLs of all members.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.endpoint.clone()).collect()
    }

    /// A new client of all members, with the default options.
    #[must_use]
    pub fn client(&self) -> Client {
        connect(self.endpoints())
    }

    /// Waits until a member leads that is neither killed nor frozen, and returns its number.
    pub async fn leader(&self) -> usize {
        let running = self.members.iter().filter(|member| member.state == State::Running);
        let client = connect(running.map(|member| member.endpoint.clone()).collect());
        let waiting = Wait::new("no leader; a majority of the members must run");
        loop {
            let endpoint = client.find_leader().await.and_then(|_| client.leader_endpoint());
            if let Some(leader) = self.members.iter().position(|member| Some(&member.endpoint) == endpoint.as_ref()) {
                return leader;
            }
            waiting.pause().await;
        }
    }

    /// Kills the leader, and returns its number. Does not wait for the next one.
    pub async fn kill_leader(&mut self) -> usize {
        let leader = self.leader().await;
        self.kill(leader);
        leader
    }

    /// Freezes the leader, and returns its number. Does not wait for the next one.
    pub async fn freeze_leader(&mut self) -> usize {
        let leader = self.leader().await;
        self.freeze(leader);
        leader
    }

    /// Sends SIGKILL to a member. It keeps its data.
    pub fn kill(&mut self, member: usize) {
        self.members[member].signal(Signal::KILL, State::Killed);
    }

    /// Sends SIGSTOP to a member. Its connections stay open, and get no answer.
    pub fn freeze(&mut self, member: usize) {
        self.members[member].signal(Signal::STOP, State::Frozen);
    }

    /// Lets a frozen member continue.
    pub fn resume(&mut self, member: usize) {
        self.members[member].signal(Signal::CONT, State::Running);
    }

    /// Starts a member again with its data, and returns when it answers. Kills it first if it runs.
    pub async fn restart(&mut self, member: usize) {
        let member = &mut self.members[member];
        member.end();
        let waiting = Wait::new("member not restarted; its log follows");
        while test_kill_process(member.pid).is_ok() {
            waiting.pause().await;
        }
        let child = command(&member.command[0], &self.folder).args(&member.command[1..]).spawn().expect("a process");
        (member.pid, member.state, member.child) = (Pid::from_child(&child), State::Running, Some(child));
        // Any answer will do, because the member may demand a login.
        let client = connect(vec![member.endpoint.clone()]);
        while let Err(holdfast_client::Error::Unavailable { .. }) = client.member_list_serializable().await {
            waiting.pause().await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.members.iter_mut().for_each(Member::end);
        // It exits when it has collected its members, so none of them writes to the directory afterwards.
        let _ended = kill_process(Pid::from_child(&self.launcher), Signal::TERM).map(|()| self.launcher.wait());
        if std::thread::panicking() {
            eprint!("{}", std::fs::read_to_string(self.folder.path().join(LOG_FILE)).unwrap_or_default());
        }
    }
}

impl Member {
    fn signal(&mut self, signal: Signal, state: State) {
        assert!(self.state != State::Killed, "member is killed; restart it first");
        kill_process(self.pid, signal).expect("member has ended by itself; its log follows");
        self.state = state;
    }

    fn end(&mut self) {
        if std::mem::replace(&mut self.state, State::Killed) != State::Killed {
            let _may_have_ended = kill_process(self.pid, Signal::KILL);
        }
        if let Some(mut child) = self.child.take() {
            let _status = child.wait();
        }
    }
}

/// Without the variables that configure a member, which may be meant for another cluster.
fn command(program: &str, folder: &TempDir) -> Command {
    let log = File::options().create(true).append(true).open(folder.path().join(LOG_FILE)).expect("a file for the log");
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if ["ETCD_", "HOLDFAST_"].iter().any(|start| name.as_encoded_bytes().starts_with(start.as_bytes())) {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null()).stderr(log);
    command
}

fn connect(endpoints: Vec<String>) -> Client {
    Client::connect(endpoints, Options::default()).expect("a member must run")
}

/// The pauses of a loop that polls.
struct Wait {
    failure: &'static str,
    end: Instant,
}

impl Wait {
    fn new(failure: &'static str) -> Self {
        Self { failure, end: Instant::now() + WAIT_MAX }
    }

    async fn pause(&self) {
        assert!(Instant::now() < self.end, "{}", self.failure);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

//! One node: its addresses, folder, log, and process while it runs.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::address::Addresses;
use super::cluster_spec::{PeerHosts, Scheme, Server};
use super::command::command;
use super::program::{Program, find, holdfast_bin};

pub(super) const SIGTERM: i32 = 15;
/// SIGILL, SIGABRT, SIGBUS, SIGFPE and SIGSEGV.
const CRASH_SIGNALS: [i32; 5] = [4, 6, 7, 8, 11];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinMode {
    /// Bootstraps the cluster with the others.
    InitialMember,
    /// Added to an existing cluster.
    Joiner,
    /// Has `--join`, with the URLs of `initial_cluster`.
    ByItself,
}

#[derive(Debug, Default)]
struct LogOffsets {
    /// Length of the log at the last start.
    begin: u64,
    /// Bytes that were searched for panics.
    searched: u64,
}

/// The process is killed on drop.
#[derive(Debug)]
pub(super) struct NodeProcess {
    pub server: Server,
    /// Overrides the default program.
    pub program: Option<PathBuf>,
    pub name: String,
    pub zone: String,
    /// Listen addresses.
    pub addresses: Addresses,
    /// The same, or those of the proxies in front.
    pub advertised: Addresses,
    pub client_scheme: Scheme,
    pub peer_scheme: Scheme,
    pub peer_hosts: PeerHosts,
    pub data_dir: PathBuf,
    pub log: PathBuf,
    /// For the next start, instead of the log.
    pub stderr: Option<Stdio>,
    pub role: JoinMode,
    /// `n1=http://...,n2=http://...`
    pub initial_cluster: String,
    pub flags: Vec<String>,
    /// Override flags of the same name.
    further: BTreeMap<String, String>,
    log_offsets: LogOffsets,
    /// The end of an earlier process by one of [`CRASH_SIGNALS`], until it is reported.
    crash: Option<ExitStatus>,
    child: Option<Child>,
    paused: bool,
}

pub(super) fn server_program(server: Server) -> PathBuf {
    match server {
        Server::Holdfast => holdfast_bin(),
        Server::Etcd => find(Program::Etcd).expect("etcd is not installed; set HOLDFAST_ETCD_BIN"),
    }
}

/// Writes a script into `folder` that runs the server behind the shell text `command`.
pub fn server_behind(folder: &Path, command: &str) -> PathBuf {
    let path = folder.join("server.sh");
    let script = format!("#!/bin/sh\n{command} {} \"$@\"\n", holdfast_bin().display());
    std::fs::write(&path, script).expect("the script is written");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("it can be run");
    path
}

/// By name, such as TERM. Uses the shell's `kill`, which minimal systems have too.
///
/// # Panics
/// If there is no such process.
pub fn send_signal(child: &Child, signal: &str) {
    let pid = child.id();
    let sent = Command::new("sh").args(["-c", &format!("kill -s {signal} {pid}")]).status();
    assert!(sent.is_ok_and(|status| status.success()), "sending SIG{signal} to process {pid} failed");
}

/// After SIGSTOP, threads run until one of them has taken the signal. A hung disk can delay that, so the wait is short.
fn wait_stopped(pid: u32) {
    let (path, begun) = (format!("/proc/{pid}/status"), Instant::now());
    let runs = || std::fs::read_to_string(&path).is_ok_and(|status| !status.contains("State:\tT"));
    while runs() && begun.elapsed() < Duration::from_secs(1) {
        std::thread::sleep(Duration::from_millis(1));
    }
}

impl NodeProcess {
    pub(super) fn new(server: Server, name: &str, zone: &str, addresses: Addresses, folder: &Path) -> Self {
        Self {
            server,
            program: None,
            name: name.to_owned(),
            zone: zone.to_owned(),
            addresses,
            advertised: addresses,
            client_scheme: Scheme::Http,
            peer_scheme: Scheme::Http,
            peer_hosts: PeerHosts::Addresses,
            data_dir: folder.join(name),
            log: folder.join(format!("{name}.log")),
            stderr: None,
            role: JoinMode::InitialMember,
            initial_cluster: String::new(),
            flags: Vec::new(),
            further: BTreeMap::new(),
            log_offsets: LogOffsets::default(),
            crash: None,
            child: None,
            paused: false,
        }
    }

    /// Advertised.
    pub(super) fn client_url(&self) -> String {
        format!("{}://{}", self.client_scheme, self.advertised.client)
    }

    /// Behind any proxy.
    pub(super) fn own_client_url(&self) -> String {
        format!("{}://{}", self.client_scheme, self.addresses.client)
    }

    /// Advertised.
    pub(super) fn peer_url(&self) -> String {
        match self.peer_hosts {
            PeerHosts::Addresses => format!("{}://{}", self.peer_scheme, self.advertised.peer),
            PeerHosts::Names => format!("{}://{}:{}", self.peer_scheme, self.peer_host(), self.advertised.peer.port()),
        }
    }

    /// For members that use names.
    pub(super) fn peer_host(&self) -> String {
        format!("{}.holdfast.test", self.name)
    }

    /// Without the program.
    pub(super) fn args(&self) -> Vec<String> {
        let mut args = Vec::new();
        if self.server == Server::Holdfast {
            args.push("serve".to_owned());
            args.push(format!("--zone={}", self.zone));
        }
        args.push(format!("--name={}", self.name));
        args.push(format!("--data-dir={}", self.data_dir.display()));
        args.push(format!("--listen-client-urls={}", self.own_client_url()));
        args.push(format!("--advertise-client-urls={}", self.client_url()));
        args.push(format!("--listen-peer-urls={}://{}", self.peer_scheme, self.addresses.peer));
        args.push(format!("--initial-advertise-peer-urls={}", self.peer_url()));
        args.push("--initial-cluster-token=process-world".to_owned());
        if self.role == JoinMode::ByItself {
            let urls = self.initial_cluster.split(',').filter_map(|member| Some(member.split_once('=')?.1));
            args.push(format!("--join={}", urls.collect::<Vec<_>>().join(",")));
        } else {
            let state = if self.role == JoinMode::InitialMember { "new" } else { "existing" };
            args.push(format!("--initial-cluster={}", self.initial_cluster));
            args.push(format!("--initial-cluster-state={state}"));
        }
        let is_replaced = |flag: &str| flag.split_once('=').is_some_and(|(name, _)| self.further.contains_key(name));
        args.extend(self.flags.iter().filter(|flag| !is_replaced(flag)).cloned());
        args.extend(self.further.iter().map(|(name, value)| format!("{name}={value}")));
        args
    }

    /// From the next start on.
    pub(super) fn set_flag(&mut self, name: &str, value: &str) {
        self.further.insert(name.to_owned(), value.to_owned());
    }

    /// From the next start on.
    pub(super) fn restore_flags(&mut self) {
        self.further.clear();
    }

    /// The output is appended to the log.
    pub(super) fn spawn(&mut self) {
        assert!(!self.is_running(), "{} is already running", self.name);
        // Records how the previous process ended.
        self.kill9();
        let log = OpenOptions::new().create(true).append(true).open(&self.log).expect("the log can be opened");
        self.log_offsets.begin = log.metadata().expect("the log has a length").len();
        let same_log = log.try_clone().expect("a file can be duplicated");
        let program = self.program.clone().unwrap_or_else(|| server_program(self.server));
        let child = command(&program)
            .args(self.args())
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(self.stderr.take().unwrap_or(same_log.into()))
            .spawn()
            .unwrap_or_else(|error| panic!("start failed: {}: {error}", program.display()));
        self.child = Some(child);
        self.paused = false;
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| child.try_wait().expect("a child can be waited for").is_none())
    }

    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused
    }

    /// `None` while it runs.
    pub(super) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.as_mut().and_then(|child| child.try_wait().expect("a child can be waited for"))
    }

    pub(super) fn kill9(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It may have exited by itself.
            let _already_gone = child.kill();
            let status = child.wait().expect("a killed child ends");
            if status.signal().is_some_and(|signal| CRASH_SIGNALS.contains(&signal)) {
                self.crash = Some(status);
            }
        }
        self.paused = false;
    }

    /// A panic or a crash of Holdfast since the last call. A crash counts after the next `kill9` or `spawn`.
    pub(super) fn take_crash(&mut self) -> Option<String> {
        if self.server != Server::Holdfast {
            return None;
        }
        let lines = self.read_new_lines().unwrap_or_default();
        let panic = lines.lines().find(|line| line.contains("thread panicked")).map(str::to_owned);
        panic.or(self.crash.take().map(|status| status.to_string()))
    }

    /// The complete lines of the log since the last call.
    fn read_new_lines(&mut self) -> io::Result<String> {
        let (mut log, mut bytes) = (File::open(&self.log)?, Vec::new());
        log.seek(SeekFrom::Start(self.log_offsets.searched))?;
        log.read_to_end(&mut bytes)?;
        let complete = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        self.log_offsets.searched += complete as u64;
        Ok(String::from_utf8_lossy(&bytes[..complete]).into_owned())
    }

    pub(super) fn signal(&mut self, signal: &str) {
        send_signal(self.child.as_ref().unwrap_or_else(|| panic!("{} is not running", self.name)), signal);
        if let ("STOP", Some(pid)) = (signal, self.pid()) {
            wait_stopped(pid);
        }
        self.paused = signal == "STOP" || self.paused && signal != "CONT";
    }

    /// The log since the last start.
    pub(super) fn log_since_start(&self) -> String {
        let all = std::fs::read(&self.log).unwrap_or_default();
        let begin = usize::try_from(self.log_offsets.begin).unwrap_or(usize::MAX).min(all.len());
        String::from_utf8_lossy(&all[begin..]).into_owned()
    }

    /// The log of all starts.
    pub(super) fn full_log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    pub(super) fn tail(&self, lines: usize) -> String {
        let all = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&all);
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.kill9();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testbed::process::{ProcessCluster, ProcessClusterSpec};

    fn cluster() -> ProcessCluster {
        ProcessCluster::prepare(&ProcessClusterSpec::of(Server::Holdfast, 1))
    }

    #[tokio::test]
    async fn logged_panic_is_reported_once_when_its_line_is_complete() {
        let node = &mut cluster().nodes[0];
        std::fs::write(&node.log, "ready\nthread pan").unwrap();
        assert_eq!(node.take_crash(), None);
        std::fs::write(&node.log, "ready\nthread panicked: overflow\nmore\n").unwrap();
        assert_eq!(node.take_crash().as_deref(), Some("thread panicked: overflow"));
        assert_eq!(node.take_crash(), None);
    }

    #[tokio::test]
    async fn dropped_cluster_kills_its_processes_and_leaves_a_given_folder() {
        let folder = tempfile::tempdir().unwrap();
        let spec = ProcessClusterSpec { folder: Some(folder.path().to_owned()), ..ProcessClusterSpec::holdfast(1) };
        let mut cluster = ProcessCluster::prepare(&spec);
        cluster.nodes[0].child = Some(Command::new("sleep").arg("60").spawn().unwrap());
        let process = PathBuf::from(format!("/proc/{}", cluster.pid(0).unwrap()));
        assert!(process.exists());
        drop(cluster);
        assert!(!process.exists());
        assert!(folder.path().exists());
    }

    #[tokio::test]
    async fn crashed_process_fails_the_test() {
        let mut cluster = cluster();
        let mut child = Command::new("sh").args(["-c", "ulimit -c 0; kill -s ABRT $$"]).spawn().unwrap();
        child.wait().unwrap();
        cluster.nodes[0].child = Some(child);
        let folder = cluster.nodes[0].log.parent().unwrap().to_owned();
        let panic = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(cluster))).unwrap_err();
        std::fs::remove_dir_all(folder).expect("the folder was kept");
        assert!(panic.downcast_ref::<String>().unwrap().starts_with("n1 crashed: signal: 6"));
    }
}

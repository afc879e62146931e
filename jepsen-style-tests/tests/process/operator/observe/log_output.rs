//! If the log cannot be written, or its reader is stuck, only log lines are lost.

use std::fs::{File, OpenOptions};
use std::io::{PipeReader, Read as _, Write as _, pipe};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_client::{Put, Txn};
use holdfast_jepsen::testbed::process::{
    NodeIndex, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, holdfastctl_bin, metric_value,
    try_http_get, until,
};

/// The node with the broken log.
const BROKEN: NodeIndex = 0;
const STILL_OPEN: &str = "client connections still open at shutdown";
/// Writing all queued lines to a blocked pipe would take much longer.
const STOP_MAX: Duration = Duration::from_secs(30);
/// In a shell, after SIGPIPE.
const READER_GONE: i32 = 141;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputFault {
    DiskFull,
    ReaderGone,
    ReaderStalled,
}

fn dev_full() -> File {
    OpenOptions::new().write(true).open("/dev/full").expect("Linux has a disk that is always full")
}

/// The returned reader keeps the pipe open.
fn break_log(cluster: &mut ProcessCluster, fault: OutputFault) -> Option<PipeReader> {
    if fault == OutputFault::DiskFull {
        cluster.set_stderr(BROKEN, dev_full());
        return None;
    }
    let (reader, mut writer) = pipe().expect("a pipe");
    cluster.set_stderr(BROKEN, writer.try_clone().expect("a descriptor can be duplicated"));
    if fault == OutputFault::ReaderGone {
        return None;
    }
    // Blocks while the pipe is full, and ends with its reader.
    std::thread::spawn(move || while writer.write_all(&[b'\n'; 4096]).is_ok() {});
    Some(reader)
}

fn lines_lost(cluster: &ProcessCluster) -> Result<u64, String> {
    let (_, answer) =
        try_http_get(&cluster.endpoint(BROKEN), "/metrics", WAIT_TIMEOUT).map_err(|error| error.to_string())?;
    let lost = metric_value(&answer, "holdfast_log_lines_lost_total");
    lost.map(|count| count as u64).ok_or_else(|| "the metric is missing".to_owned())
}

/// Each slow phase of a start is logged when it ends, with its duration.
#[tokio::test(flavor = "multi_thread")]
async fn restart_logs_its_slow_phases() {
    let mut cluster = crate::operator::stopped_node(20).await;
    cluster.restart(0).await;
    let phases = ["state opened", "raft log recovered", "published local member to cluster through raft"];
    for phase in phases {
        cluster.wait_for_log(0, phase).await;
    }
    let logged = cluster.log_text(0);
    let lines: Vec<&str> = logged.lines().filter(|line| phases.iter().any(|phase| line.contains(phase))).collect();
    assert_eq!(lines.len(), phases.len(), "{logged}");
    assert!(lines.iter().all(|line| line.contains("took_ms")), "{lines:?}");
    assert!(!lines[1].contains(r#""entries":0"#) && !lines[1].contains(r#""bytes":0"#), "{}", lines[1]);
}

/// A follower restarts, a member is added, and the other follower is killed: writes must continue.
pub async fn leader_keeps_serving(fault: OutputFault) {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
    let _kept = break_log(&mut cluster, fault);
    (0..3).for_each(|index| cluster.spawn(index));
    cluster.wait_formed().await;
    if cluster.wait_leader(None).await != BROKEN {
        cluster.move_leader(BROKEN).await;
    }
    let client = cluster.client();
    // So that no write is sent to the member that is killed.
    client.find_leader().await.expect("a leader");
    client.put("before", "x").await.expect("a write");

    cluster.kill9(1);
    client.put("meanwhile", "x").await.expect("a write of two members");
    cluster.restart(1).await;
    let joiner = cluster.add_machine("d");
    let id = cluster.add_member(joiner, JoinAs::Learner).await;
    client.member_remove(id).await.expect("it is removed again");
    cluster.forget_machines(joiner);

    cluster.kill9(2);
    for number in 0..20 {
        until(WAIT_TIMEOUT, "write with two of three members", || async {
            client.put(format!("key/{number}"), "x").await.map(drop).map_err(|error| error.to_string())
        })
        .await;
    }
    let lost = lines_lost(&cluster).expect("the leader shows its metrics");
    assert_eq!(lost > 0, fault != OutputFault::ReaderStalled, "{lost} lines are lost; a stalled reader may come back");

    let begun = Instant::now();
    let status = cluster.terminate(BROKEN).await;
    assert!(begun.elapsed() < STOP_MAX, "the stop waited for the log: {:?}", begun.elapsed());
    assert_eq!(status.code(), Some(0), "{status}");
}

fn ends(program: &std::path::Path, args: &[&str], stdout: Stdio, stderr: Stdio) -> ExitStatus {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).stdout(stdout).stderr(stderr);
    let mut child = command.spawn().expect("the program is there");
    let begun = Instant::now();
    loop {
        if let Some(status) = child.try_wait().expect("a child can be waited for") {
            return status;
        }
        if begun.elapsed() > WAIT_TIMEOUT {
            child.kill().expect("a child can be killed");
            child.wait().expect("a killed child ends");
            panic!("{args:?} does not end");
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A pipe without a reader.
fn unread() -> Stdio {
    let (_reader, writer) = pipe().expect("a pipe");
    writer.into()
}

/// A full pipe with its reader.
fn stalled() -> (PipeReader, Stdio) {
    let (reader, mut writer) = pipe().expect("a pipe");
    let given = writer.try_clone().expect("a descriptor can be duplicated");
    std::thread::spawn(move || while writer.write_all(&[b'\n'; 4096]).is_ok() {});
    // The thread writes until the pipe is full.
    std::thread::sleep(Duration::from_millis(200));
    (reader, given.into())
}

/// Even if the error cannot be written.
#[test]
fn rejected_start_keeps_exit_code_without_log() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data_dir = format!("--data-dir={}", folder.path().join("data").display());
    let taken = TcpListener::bind("127.0.0.1:0").expect("a loopback port");
    let port = taken.local_addr().expect("a bound port has an address").port();
    let urls = [
        format!("--listen-client-urls=http://127.0.0.1:{port}"),
        format!("--advertise-client-urls=http://127.0.0.1:{port}"),
    ];
    let port_taken = ["serve", &data_dir, &urls[0], &urls[1]];
    let misused = ["serve", &data_dir, "--election-timeout=soon"];
    for (args, code) in [(&port_taken[..], 1), (&misused[..], 2), (&["serve", "--no-such-flag"][..], 2)] {
        let (_reader, full_pipe) = stalled();
        for stderr in [dev_full().into(), unread(), full_pipe] {
            let status = ends(&holdfast_bin(), args, Stdio::null(), stderr);
            assert_eq!(status.code(), Some(code), "{args:?}: {status}");
        }
    }
}

/// Silently, as in `... | head`.
#[tokio::test(flavor = "multi_thread")]
async fn tool_exits_quietly_on_closed_pipe() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    cluster.client().put("key", "value").await.expect("a write");
    let endpoints = format!("--endpoints={}", cluster.endpoint(0));
    let get = [endpoints.as_str(), "get", "", "--prefix"];
    let (ctl, server) = (holdfastctl_bin(), holdfast_bin());
    for (program, args) in [(&ctl, &get[..]), (&ctl, &["version"]), (&server, &["version"])] {
        let (mut logged, stderr) = pipe().expect("a pipe");
        let status = ends(program, args, unread(), stderr.into());
        let mut words = String::new();
        logged.read_to_string(&mut words).expect("text");
        assert_eq!((status.code(), words.as_str()), (Some(READER_GONE), ""), "{args:?}");
    }
    // The error cannot be written, but the tool must not panic.
    let status = ends(&ctl, &["no-such-command"], Stdio::null(), dev_full().into());
    assert_eq!(status.code(), Some(1), "{status}");
    let rejected = [endpoints.as_str(), "lease", "revoke", "77"];
    let status = ends(&ctl, &rejected, Stdio::null(), unread());
    assert_eq!(status.code(), Some(1), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_stops_reports_no_lost_leader() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    // The flush of these rows keeps the member running after Raft has stopped.
    let client = cluster.client();
    for txn in 0..200 {
        let puts = (0..128).map(|number| Put::new(format!("{number}/{txn}"), "value"));
        puts.fold(client.txn(), Txn::then).await.expect("a write");
    }
    assert!(cluster.terminate(0).await.success());
    let log = cluster.log_text(0);
    let (_, stop) = log.split_once("shutting down").expect("the signal is logged");
    assert!(!stop.contains("leader lost") && !stop.contains(STILL_OPEN), "{stop}");
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_reports_a_frozen_client() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let mut frozen = TcpStream::connect(cluster.endpoint(0).trim_start_matches("http://")).expect("a connection");
    frozen.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
    // The preface of HTTP/2 and empty settings. The client then answers no ping.
    frozen.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").expect("a preface");
    frozen.read_exact(&mut [0; 9]).expect("the settings of the server");
    assert!(cluster.terminate(0).await.success());
    assert!(cluster.log_text(0).contains(STILL_OPEN));
}

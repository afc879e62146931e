//! A holder stops before the next one starts, and no client waits for a key that nothing releases.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, Stdio};
use std::time::Duration;

use futures::FutureExt as _;
use holdfast_client::proto::v3electionpb::CampaignRequest;
use holdfast_client::{Client, Error};
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, command, holdfastctl_bin, send_signal,
};
use tokio::time::timeout;

use super::stubs::{LONG_TTL_S, Stubs, lease, queue_of};

const TTL_S: i64 = 5;
const LOST: i32 = 113;
/// A descendant of the command, in the process group of `timeout`. It prints its ID, and only SIGKILL ends it.
const STUBBORN: &str =
    r#"timeout 600 sh -c 'trap "echo terminated" TERM; echo $$; while :; do sleep 0.05; done' & wait"#;

/// `holdfastctl` while it holds a lock.
struct Holder {
    child: Child,
    /// The first line of its output.
    first_line: String,
}

impl Holder {
    fn start(endpoint: &str, words: &[&str]) -> Self {
        let mut ctl = command(&holdfastctl_bin());
        ctl.args(["--endpoints", endpoint]).args(words).stdin(Stdio::null()).stdout(Stdio::piped());
        let (mut child, mut first_line) = (ctl.spawn().unwrap(), String::new());
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut first_line).unwrap();
        assert!(!first_line.is_empty(), "it has not got the lock");
        Self { child, first_line }
    }

    fn stubborn(endpoint: &str, name: &str, ttl_s: i64) -> Self {
        Self::start(endpoint, &["lock", "--ttl", &ttl_s.to_string(), name, "sh", "-c", STUBBORN])
    }

    fn is_command_running(&self) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.first_line.trim()));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    }

    /// Takes the lock as soon as the cluster allows it.
    async fn expect_end_before_next_holder(&self, client: &Client, name: &str) {
        let _next = timeout(WAIT_TIMEOUT, client.lock(name, LONG_TTL_S)).await.unwrap().unwrap();
        assert!(!self.is_command_running(), "{name} has two holders");
    }

    /// The exit code, and the rest of the output.
    fn finish(mut self) -> (Option<i32>, String) {
        let mut rest = String::new();
        self.child.stdout.take().unwrap().read_to_string(&mut rest).unwrap();
        (self.child.wait().unwrap().code(), rest)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn holders_that_are_cut_off_stop_before_the_next_ones_start() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    let follower = (leader + 1) % 3;
    let [cut_off, other] = [follower, leader].map(|member| cluster.client_of(member, WAIT_TIMEOUT));
    let lock = cut_off.lock("rust", TTL_S).await.unwrap();
    let leadership = cut_off.campaign("chief", "a", TTL_S).await.unwrap();
    let running = Holder::stubborn(&cluster.endpoint(follower), "command", TTL_S);
    let idle = Holder::start(&cluster.endpoint(follower), &["lock", "--ttl", &TTL_S.to_string(), "idle"]);
    assert!(lock.lost().now_or_never().is_none() && running.is_command_running());

    cluster.pause(follower);
    let expect_loss = async |name: &str, lost: futures::future::BoxFuture<'_, Error>| {
        tokio::select! {
            biased;
            next = other.lock(name, LONG_TTL_S) => panic!("{name} has two holders: {next:?}"),
            why = lost => assert!(matches!(why, Error::LeaseNotRenewed { .. }), "{why}"),
        }
    };
    tokio::join!(
        expect_loss("rust", lock.lost().boxed()),
        expect_loss("chief", leadership.lost().boxed()),
        running.expect_end_before_next_holder(&other, "command"),
    );
    assert_eq!(lock.remaining(), Duration::ZERO);
    let (code, output) = running.finish();
    assert!(code == Some(LOST) && output.contains("terminated"), "{code:?}: {output}");
    assert_eq!(idle.finish().0, Some(LOST));
}

/// The leases are so long that no renewal can show the loss.
#[tokio::test(flavor = "multi_thread")]
async fn holders_learn_at_once_of_a_deleted_key_or_a_revoked_lease() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let (client, operator, endpoint) = (cluster.client(), cluster.client(), cluster.endpoint(0));
    let session = client.session(LONG_TTL_S).await.unwrap();
    let (deleted, kept) = (session.lock("deleted/a").await.unwrap(), session.lock("kept").await.unwrap());
    let (detached, revoked) = (session.lock("detached").await.unwrap(), client.campaign("revoked", "a", LONG_TTL_S));
    let revoked = revoked.await.unwrap();
    let tools =
        [Holder::stubborn(&endpoint, "deleted/b", LONG_TTL_S), Holder::start(&endpoint, &["elect", "deleted/c", "a"])];

    operator.delete("deleted/").prefix().await.unwrap();
    operator.put(detached.key(), "").await.unwrap();
    operator.lease_revoke(revoked.session().lease()).await.unwrap();
    let losses = async { tokio::join!(deleted.lost(), detached.lost(), revoked.lost()) };
    let losses: [Error; 3] = timeout(WAIT_TIMEOUT, losses).await.unwrap().into();
    assert!(losses.iter().all(|why| matches!(why, Error::LockLost { .. })), "{losses:?}");
    assert_eq!(deleted.remaining(), Duration::ZERO);
    assert_eq!(tools.map(|tool| tool.finish().0), [Some(LOST); 2]);

    assert!(kept.lost().now_or_never().is_none());
    // Before the request is even sent.
    assert!(session.close().now_or_never().is_none());
    assert!(matches!(kept.lost().now_or_never(), Some(Error::LeaseGone { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn command_ends_before_the_next_holder_whatever_ends_holdfastctl() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let (client, signals) = (cluster.client(), ["TERM", "HUP", "KILL", "STOP"]);
    let holders = signals.map(|signal| Holder::stubborn(&cluster.endpoint(0), signal, TTL_S));
    let checks = holders.iter().zip(signals).map(|(holder, signal)| {
        send_signal(&holder.child, signal);
        holder.expect_end_before_next_holder(&client, signal)
    });
    futures::future::join_all(checks).await;
    send_signal(&holders[3].child, "CONT");
    assert_eq!(holders.map(|holder| holder.finish().0), [Some(1), None, None, Some(LOST)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn command_reads_standard_input_and_the_terminal() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let ctl = format!("{} --endpoints {}", holdfastctl_bin().display(), cluster.endpoint(0));
    // The shell reads after the command, so it must get the terminal back.
    let line = format!("{ctl} lock jobs sh -c 'read word; echo inside $word'; read word; echo after $word");
    for words in [&["sh", "-c", &line][..], &["script", "--quiet", "--command", &line, "/dev/null"]] {
        let mut shell = command(words[0].as_ref());
        let mut child = shell.args(&words[1..]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut input = child.stdin.take().unwrap();
        input.write_all(b"one\ntwo\n").unwrap();
        let output = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
        assert!(output.contains("inside one") && output.contains("after two"), "{}: {output}", words[0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_key_in_a_queue_is_an_error_that_names_it() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let (client, stubs) = (cluster.client(), Stubs::of(&cluster, 0).await);
    let [waiting, own] = [lease(&client, LONG_TTL_S).await, lease(&client, LONG_TTL_S).await];
    client.put("jobs/1", "a job").await.unwrap();
    // As a Go client waits, for ever.
    client.put(format!("jobs/{waiting:x}"), "").lease(waiting).await.unwrap();
    let campaign = CampaignRequest { name: "jobs".into(), lease: own, value: "a".into() };
    let errors = async {
        [
            client.lock("jobs", LONG_TTL_S).await.unwrap_err().to_string(),
            client.campaign("jobs", "a", LONG_TTL_S).await.unwrap_err().to_string(),
            client.leader("jobs").await.unwrap_err().to_string(),
            stubs.acquire("jobs", 0).await.unwrap_err().to_string(),
            stubs.election().campaign(campaign).await.unwrap_err().to_string(),
        ]
    };
    for error in timeout(WAIT_TIMEOUT, errors).await.unwrap() {
        assert!(error.contains("ordinary key: jobs/1;"), "{error}");
    }
    queue_of(&client, "jobs", 2).await;

    // A lock with a longer name ends by itself.
    let inner = client.lock("tasks/daily", LONG_TTL_S).await.unwrap();
    let release = async {
        queue_of(&client, "tasks", 2).await;
        inner.unlock().await.unwrap();
    };
    tokio::join!(client.lock("tasks", LONG_TTL_S), release).0.unwrap().unlock().await.unwrap();
}

//! A source, and the new cluster that its data moves to.

use std::fmt::Debug;
use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt as _;
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::proto::mvccpb::{Event, KeyValue};
use holdfast_client::{Client, Error, Login, Options, Tls, Update, Watch};
use holdfast_jepsen::testbed::process::{
    CommandOutput, ProcessCluster, ProcessClusterSpec, Program, WAIT_TIMEOUT, find, find_or_skip, until,
};
use serde_json::Value;

use crate::archive::fixture::{ctl, expect};
use crate::tls::fixture::{TlsFixture, add_flag, hosts, start};

/// Of all users.
pub const PASSWORD: &str = "a-password";
/// etcd's answer to a write while it is fenced.
pub const FENCED: &str = "etcdserver: corrupt cluster";
pub const DENIED: &str = "permission denied";
/// Each poll starts a process.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);

pub struct Migration {
    pub source: ProcessCluster,
    pub target: ProcessCluster,
    /// Set if the source has TLS and authentication.
    secrets: Option<Secrets>,
}

struct Secrets {
    tls: Tls,
    /// Of `migrate start`.
    flags: String,
    _files: TlsFixture,
}

pub fn has_etcd() -> bool {
    find_or_skip(Program::Etcd).is_some()
}

/// The program that restores snapshots for the etcd under test. Before 3.5, that is etcdctl.
pub fn etcdutl() -> Option<PathBuf> {
    let beside_etcd = find(Program::Etcd)?.with_file_name("etcdutl");
    if beside_etcd.is_file() { Some(beside_etcd) } else { find_or_skip(Program::Etcdctl) }
}

impl Migration {
    pub async fn new(source: &ProcessClusterSpec, members: usize) -> Self {
        let target = ProcessClusterSpec::holdfast(members);
        let (source, target) = tokio::join!(ProcessCluster::start(source), ProcessCluster::start(&target));
        Self { source, target, secrets: None }
    }

    /// With one member on each side.
    pub async fn from_etcd() -> Self {
        Self::new(&ProcessClusterSpec::etcd(1), 1).await
    }

    /// etcd requires a client certificate and a login. Besides root, it has the user ann.
    /// She may read and write `app/`,
    /// read `config/`, and write `drop/`.
    pub async fn from_secured_etcd(members: usize) -> Self {
        let files = TlsFixture::new();
        let (pair, ca) = (files.authority.issue("no-user", &[]), files.authority.file());
        let tls = files.tls_as(&pair);
        let spec = ProcessClusterSpec::etcd(1).https_for_clients(tls.clone()).flag("--bcrypt-cost", 4);
        let spec = spec.flag("--client-cert-auth", true).flag("--trusted-ca-file", ca.display());
        let mut source = ProcessCluster::prepare(&spec);
        let own = files.authority.issue("etcd", &hosts(&source, 0));
        add_flag(&mut source, 0, "cert-file", &own.certificate);
        add_flag(&mut source, 0, "key-file", &own.key);
        let target = ProcessClusterSpec::holdfast(members);
        let ((), target) = tokio::join!(start(&mut source), ProcessCluster::start(&target));
        enable_authentication(&source.client().with_timeout(WAIT_TIMEOUT)).await;
        let [ca, certificate, key] = [&ca, &pair.certificate, &pair.key].map(|file| file.display());
        let flags =
            format!("--from-user root:{PASSWORD} --from-cacert {ca} --from-cert {certificate} --from-key {key}");
        Self { source, target, secrets: Some(Secrets { tls, flags, _files: files }) }
    }

    /// The flags that name the source.
    pub fn source_flags(&self) -> String {
        let secrets = self.secrets.as_ref().map_or("", |secrets| &secrets.flags);
        format!("--from {} {secrets}", self.source.endpoints().join(",")).trim_end().to_owned()
    }

    /// Runs `migrate start` with more flags, and expects it to succeed.
    #[track_caller]
    pub fn start(&self, flags: &str) {
        expect(&self.ctl(format!("migrate start {} {flags}", self.source_flags()).trim_end()), 0, &[]);
    }

    #[track_caller]
    pub fn cut_over(&self) {
        expect(&self.ctl("migrate cutover --yes"), 0, &[]);
    }

    /// On the new cluster, as root.
    pub fn ctl(&self, words: &str) -> CommandOutput {
        let login = self.secrets.as_ref().map(|_| format!("--user root:{PASSWORD} ")).unwrap_or_default();
        ctl(&self.target, &format!("--command-timeout 30s {login}{words}"))
    }

    /// A client of the source. The user matters only if it has authentication.
    pub fn at_source(&self, user: &str) -> Client {
        self.connect(&self.source, user, self.secrets.as_ref().map(|secrets| secrets.tls.clone()))
    }

    pub fn at_target(&self, user: &str) -> Client {
        self.connect(&self.target, user, None)
    }

    fn connect(&self, cluster: &ProcessCluster, user: &str, tls: Option<Tls>) -> Client {
        let login = self.secrets.as_ref().map(|_| Login { user: user.to_owned(), password: PASSWORD.to_owned() });
        let options = Options { tls, login, request_timeout: WAIT_TIMEOUT, ..Options::default() };
        Client::connect(cluster.endpoints(), options).unwrap()
    }

    /// Polls `migrate status -w json`.
    pub async fn wait_status(&self, what: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        until(WAIT_TIMEOUT, what, || async {
            let ran = self.ctl("migrate status -w json");
            if let Some(status) = serde_json::from_slice(&ran.stdout).ok().filter(&is_expected) {
                return Ok(status);
            }
            tokio::time::sleep(STATUS_INTERVAL).await;
            Err(ran.combined_output())
        })
        .await
    }

    pub async fn wait_phase(&self, phase: &str) -> Value {
        self.wait_status(phase, |status| status["phase"] == phase).await
    }

    /// Waits until the leader reports a problem with `text`.
    pub async fn wait_problem(&self, text: &str) {
        self.wait_status(text, |status| problem_of(status).contains(text)).await;
    }

    /// Waits until it follows without a problem.
    pub async fn wait_healthy(&self) {
        self.wait_status("following", |status| status["phase"] == "following" && problem_of(status).is_empty()).await;
    }

    /// Compares the keys of both clusters, with their revisions, versions and leases. Writes must have ended.
    pub async fn expect_equal_keys(&self) {
        let (expected, found) = (keys(&self.at_source("root"), "").await, keys(&self.at_target("root"), "").await);
        assert!(!expected.is_empty());
        assert_eq!(found.len(), expected.len());
        found.iter().zip(&expected).for_each(|(found, expected)| assert_eq!(found, expected));
    }
}

pub async fn enable_authentication(client: &Client) {
    for user in ["root", "ann"] {
        client.user_add(user, Some(PASSWORD)).await.unwrap();
        client.role_add(user).await.unwrap();
        client.user_grant_role(user, user).await.unwrap();
    }
    for (prefix, access) in [("app/", Access::Readwrite), ("config/", Access::Read), ("drop/", Access::Write)] {
        client.role_grant_permission("ann", access, PermittedKeys::prefix(prefix)).await.unwrap();
    }
    client.auth_enable().await.unwrap();
}

fn problem_of(status: &Value) -> &str {
    status["progress"]["problem"].as_str().unwrap_or_default()
}

/// Returns the revision.
pub async fn put(client: &Client, key: &str, value: &str) -> i64 {
    client.put(key, value).await.unwrap().header.unwrap().revision
}

pub async fn keys(client: &Client, prefix: &str) -> Vec<KeyValue> {
    client.get(prefix).prefix().await.unwrap().kvs
}

/// Waits until no key has this prefix.
pub async fn wait_deleted(client: &Client, prefix: &str) {
    until(WAIT_TIMEOUT, &format!("deletion of {prefix}"), || async {
        let found = keys(client, prefix).await;
        if found.is_empty() { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

/// The next events, up to those of the revision `last`.
pub async fn events_until(watch: &mut Watch, last: i64) -> Vec<Event> {
    let mut all: Vec<Event> = Vec::new();
    while all.last().is_none_or(|event| revision_of(event) < last) {
        let update = tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.expect("an event in time");
        if let Update::Events { events, .. } = update.unwrap().unwrap() {
            all.extend(events);
        }
    }
    all
}

/// The events of a prefix in these revisions. The last one must have an event there.
pub async fn history(client: &Client, prefix: &str, first: i64, last: i64) -> Vec<Event> {
    events_until(&mut client.watch(prefix).prefix().start_revision(first).await.unwrap(), last).await
}

pub fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

#[track_caller]
pub fn expect_error<T: Debug>(result: Result<T, Error>, text: &str) {
    let error = result.expect_err(text).to_string();
    assert!(error.contains(text), "{text:?} is not in {error:?}");
}

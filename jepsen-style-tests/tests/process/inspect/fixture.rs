//! A cluster with an archive, authentication and filler keys.

use std::time::Duration;

use futures::StreamExt as _;
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::{Client, Login, Options, Put, Txn};
use holdfast_jepsen::testbed::process::{CommandOutput, NodeIndex, ProcessCluster, WAIT_TIMEOUT, until};
use serde_json::Value;

use crate::archive::fixture::{Store, ctl, started};

/// The filler keys of a quick test.
pub const FEW_KEYS: usize = 3000;
/// Of every user.
pub const PASSWORD: &str = "a-password";
/// A filler key with its value has less.
pub const FILLER_KEY_BYTES_MAX: usize = 32;
const TXN_KEYS: usize = 2000;

pub struct Scene {
    pub cluster: ProcessCluster,
    pub root: Client,
    /// How many keys are below `filler/`, in ten prefixes.
    pub filler_keys: usize,
    _archive: Store,
}

impl Scene {
    pub async fn start(members: usize, filler_keys: usize) -> Self {
        Self::start_with_quota(members, filler_keys, 1 << 33).await
    }

    pub async fn start_with_quota(members: usize, filler_keys: usize, quota_bytes: usize) -> Self {
        let archive = Store::directory();
        let spec = archive.spec(members).flag("--bcrypt-cost", 4).flag("--max-txn-ops", TXN_KEYS);
        let cluster = started(&spec.flag("--quota-backend-bytes", quota_bytes)).await;
        let anonymous = cluster.client();
        anonymous.user_add("root", Some(PASSWORD)).await.expect("user root");
        anonymous.user_grant_role("root", "root").await.expect("role root");
        anonymous.auth_enable().await.expect("authentication");
        let scene = Self { root: login(cluster.endpoints(), "root"), cluster, filler_keys, _archive: archive };
        scene.fill().await;
        scene
    }

    async fn fill(&self) {
        let batches = futures::stream::iter((0..self.filler_keys).step_by(TXN_KEYS));
        let write = |first: usize| async move {
            let put = |number| Put::new(format!("filler/{}/{number:07}", number % 10), "filler");
            let puts = (first..self.filler_keys.min(first + TXN_KEYS)).map(put);
            puts.fold(self.root.txn(), Txn::then).await.expect("filler keys");
        };
        batches.for_each_concurrent(2, write).await;
    }

    /// Adds a user who may read and write one prefix.
    pub async fn add_user(&self, name: &str, prefix: &str) -> Client {
        let root = &self.root;
        root.user_add(name, Some(PASSWORD)).await.expect("a user");
        root.role_add(name).await.expect("a role of the same name");
        root.role_grant_permission(name, Access::Readwrite, PermittedKeys::prefix(prefix)).await.expect("a permission");
        root.user_grant_role(name, name).await.expect("the role");
        login(self.cluster.endpoints(), name)
    }

    /// A client of an existing user that uses only one member.
    pub fn login_at(&self, user: &str, member: NodeIndex) -> Client {
        login(vec![self.cluster.endpoint(member)], user)
    }

    /// Runs holdfastctl as root. The words are separated by spaces.
    pub fn ctl(&self, words: &str) -> CommandOutput {
        self.ctl_as("root", words)
    }

    pub fn ctl_as(&self, user: &str, words: &str) -> CommandOutput {
        ctl(&self.cluster, &format!("--user={user}:{PASSWORD} {words}"))
    }

    /// The lines of a command with `-w json`, which must succeed.
    #[track_caller]
    pub fn json_lines(&self, words: &str) -> Vec<Value> {
        let output = self.ctl(&format!("{words} -w json"));
        assert_eq!(output.code, Some(0), "{}", output.combined_output());
        output.out().lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
    }

    /// Compacts all history, and waits until the archive has it. Returns the revision.
    pub async fn compact(&self) -> i64 {
        let revision = self.root.put("compacted", "").await.expect("a write").header.expect("a header").revision;
        self.root.compact(revision).await.expect("a compaction");
        until(WAIT_TIMEOUT, "archive with all writes", || async {
            let status = self.root.backup_status().await.map_err(|error| error.to_string())?;
            if status.is_restorable && status.revision >= revision { Ok(()) } else { Err(format!("{status:?}")) }
        })
        .await;
        revision
    }
}

fn login(endpoints: Vec<String>, user: &str) -> Client {
    let login = Some(Login { user: user.to_owned(), password: PASSWORD.to_owned() });
    let options = Options { login, request_timeout: Duration::from_secs(60), ..Options::default() };
    Client::connect(endpoints, options).expect("valid options")
}

/// Checks that the command has succeeded, and that each line of its output has the texts of one item, in their order.
#[track_caller]
pub fn expect_lines(output: &CommandOutput, expected: &[&[&str]]) {
    let (out, all) = (output.out(), output.combined_output());
    assert_eq!((output.code, out.lines().count()), (Some(0), expected.len()), "{all}");
    for (line, texts) in out.lines().zip(expected) {
        let rest = texts.iter().try_fold(line, |rest, text| rest.split_once(text).map(|(_, rest)| rest));
        assert!(rest.is_some(), "{texts:?} is not in {line:?} of\n{all}");
    }
}

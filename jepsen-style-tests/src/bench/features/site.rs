//! One cluster with the keys of a run.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::{Client, Error, Login, Options, Put, Tls, Txn};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use super::Security;
use super::keys::Keys;
use super::table::{LARGE_VALUE_BYTES, LARGE_VALUES};
use crate::bench::cluster::{ELECTION_WAIT, FILL_TXN_PUTS};
use crate::bench::error::BenchError;
use crate::bench::host::proc_stat;
use crate::bench::target::{BenchKind, BenchTarget};
use crate::testbed::process::{AgentProcess, ProcessCluster};

/// May read and write all keys of the run.
pub const USER: &str = "app";
pub const ROOT: &str = "root";
pub const PASSWORD: &str = "password of the benchmark";
const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Site {
    pub contender: BenchTarget,
    pub security: Security,
    /// The leader's first.
    pub urls: Vec<String>,
    /// Beside Holdfast.
    pub agent: Option<AgentProcess>,
    pub folder: PathBuf,
    /// Has all keys, and is not the newest one.
    pub old_revision: i64,
    cluster: ProcessCluster,
}

impl Site {
    pub async fn start(
        contender: &BenchTarget,
        parent: &Path,
        security: Security,
        keys: &Keys,
    ) -> Result<Self, BenchError> {
        let folder = parent.join(contender.kind.to_string());
        std::fs::create_dir_all(&folder).map_err(|source| BenchError::File { path: folder.clone(), source })?;
        let mut spec = contender.spec(&folder);
        if let Some(tls) = security.tls() {
            spec = spec.https_for_clients(tls).https_for_peers().flag("--auto-tls", true).flag("--peer-auto-tls", true);
        }
        let cluster = ProcessCluster::start(&spec).await;
        let urls = cluster.endpoints();
        let failed = |error| BenchError::call("fill", &urls[0], error);
        let client = Client::connect(&urls, Options { login: None, ..security.options(ROOT) }).map_err(failed)?;
        let old_revision = fill(&client, keys).await.map_err(failed)?;
        let flags: &[&str] = match security {
            Security::Plain => &[],
            Security::Secure => {
                add_users(&client, keys).await.map_err(failed)?;
                &["--insecure-skip-tls-verify"]
            }
        };
        let has_agent = contender.kind == BenchKind::Holdfast;
        let agent = has_agent.then(|| AgentProcess::start(&contender.program, &urls, flags));
        Ok(Self { contender: contender.clone(), security, urls, agent, folder, old_revision, cluster })
    }

    pub fn pause(&mut self) {
        (0..self.cluster.len()).for_each(|at| self.cluster.pause(at));
    }

    pub async fn resume(&mut self) {
        (0..self.cluster.len()).for_each(|at| self.cluster.resume(at));
        tokio::time::sleep(ELECTION_WAIT).await;
        self.urls = self.cluster.endpoints();
        // With users, etcd reports its status only after a login.
        let Ok(client) = Client::connect(&self.urls, self.security.options(ROOT)) else { return };
        for (at, url) in self.cluster.endpoints().iter().enumerate() {
            if client.status(url).await.is_ok_and(|it| it.header.is_some_and(|header| header.member_id == it.leader)) {
                self.urls.swap(0, at);
            }
        }
    }

    /// Removes the history that the writes of a round have made.
    pub async fn compact(&self) -> Result<(), BenchError> {
        let compacting = async {
            let client = Client::connect(&self.urls, self.security.options(ROOT))?;
            let revision = client.put("compacted", "").await?.header.unwrap_or_default().revision;
            client.compact(revision).physical().await.map(drop)
        };
        compacting.await.map_err(|error| BenchError::call("compact", &self.urls[0], error))
    }

    pub fn resident_bytes(&self) -> u64 {
        proc_stat::resident_bytes(&Vec::from_iter((0..self.cluster.len()).filter_map(|at| self.cluster.pid(at))))
    }
}

impl Security {
    /// The members make their own certificates.
    pub fn tls(self) -> Option<Tls> {
        (self == Self::Secure).then(|| Tls::new().insecure_skip_verify())
    }

    pub fn options(self, user: &str) -> Options {
        let login = (self == Self::Secure).then(|| Login { user: user.to_owned(), password: PASSWORD.to_owned() });
        Options { tls: self.tls(), login, request_timeout: TIMEOUT, ..Options::default() }
    }
}

/// Returns a revision that has all keys.
async fn fill(client: &Client, keys: &Keys) -> Result<i64, Error> {
    let item = |number: u32| keys.other(format_args!("queue/{number:08}"));
    for first in (0..keys.count).step_by(FILL_TXN_PUTS) {
        let end = keys.count.min(first + FILL_TXN_PUTS as u32);
        (first..end).map(|number| Put::new(item(number), "")).fold(client.txn(), Txn::then).await?;
        client.delete(item(first)).range(item(end)).await?;
    }
    let used = client.put(item(keys.count), "").await?.header.unwrap_or_default().revision;
    client.compact(used).physical().await?;

    let write = async |puts: Vec<Put>| puts.into_iter().fold(client.txn(), Txn::then).await.map(drop);
    stream::iter(keys.fill()).chunks(FILL_TXN_PUTS).map(&write).buffer_unordered(3).try_collect::<()>().await?;
    let mut rng = SmallRng::seed_from_u64(keys.seed);
    let mut revision = 0;
    for number in 0..LARGE_VALUES {
        let put = client.put(keys.other(format_args!("large/{number}")), keys.value(&mut rng, LARGE_VALUE_BYTES));
        revision = put.await?.header.unwrap_or_default().revision;
    }
    Ok(revision - 1)
}

async fn add_users(client: &Client, keys: &Keys) -> Result<(), Error> {
    for name in [ROOT, USER] {
        client.role_add(name).await?;
        client.user_add(name, Some(PASSWORD)).await?;
        client.user_grant_role(name, name).await?;
    }
    client.role_grant_permission(USER, Access::Readwrite, PermittedKeys::prefix(keys.other(""))).await?;
    client.auth_enable().await.map(drop)
}

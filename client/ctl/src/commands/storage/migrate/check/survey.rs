//! Reads the facts about both clusters. No request changes anything.

use std::time::{Duration, Instant};

use futures::future::{join_all, select_ok};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::{AlarmMember, LeaseStatus, Member, StatusResponse};
use holdfast_client::proto::reason::Cause;
use holdfast_client::proto::v1::MigrationPhase;
use holdfast_client::proto::v1::replication_status::Role;
use holdfast_client::{AttachedKeys, Client, Code, Error, Get, Login, Options, Reason};

use super::pages::Pages;
use crate::commands::storage::migrate::is_login_error;
use crate::commands::storage::migrate::source::Source;
use crate::failure::Failure;
use crate::session::Session;

/// Of the write rate.
pub(super) const SAMPLE_TIME: Duration = Duration::from_secs(2);
/// For the count of all keys, and the lists of leases.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);
const LEASE_REQUESTS_MAX: usize = 16;
/// Kubernetes' API servers write it whenever they compact.
const KUBERNETES_COMPACTION_KEY: &str = "compact_rev_key";

#[derive(Debug, Default)]
pub(super) struct SourceFacts {
    /// Each of `--from`, with its answer.
    pub(super) endpoints: Vec<(String, Result<StatusResponse, String>)>,
    pub(super) members: Vec<Member>,
    pub(super) version: String,
    pub(super) cluster_id: u64,
    /// Only a Holdfast has one.
    pub(super) feature_level: Option<u32>,
    pub(super) size_bytes: u64,
    pub(super) in_use_bytes: u64,
    pub(super) keys: u64,
    pub(super) leases: u64,
    pub(super) users: u64,
    pub(super) roles: u64,
    pub(super) has_auth: bool,
    pub(super) revision: i64,
    pub(super) writes_per_s: u64,
    pub(super) alarms: Vec<AlarmMember>,
    pub(super) has_prefix: bool,
    /// Leases with keys inside and outside of the prefix.
    pub(super) split_leases: Vec<i64>,
    pub(super) is_kubernetes: bool,
    pub(super) pages: Pages,
}

#[derive(Debug, Default)]
pub(super) struct TargetFacts {
    pub(super) cluster_id: u64,
    pub(super) feature_level: u32,
    pub(super) is_secondary: bool,
    /// Of an earlier `migrate start`, with the id of its source.
    pub(super) migration: Option<(MigrationPhase, u64)>,
    /// What an empty cluster does not have.
    pub(super) contents: Vec<&'static str>,
    pub(super) has_auth: bool,
    pub(super) has_users: bool,
    pub(super) quota_bytes: u64,
    /// Whether it accepts as many operations as the source's `--max-txn-ops`, if that is known.
    pub(super) accepts_txn_ops: Option<bool>,
}

pub(super) async fn read_source(session: &Session, source: &Source) -> Result<SourceFacts, Failure> {
    let options = Options { login: source.login.clone(), tls: source.tls.clone(), ..session.options.clone() };
    let client = Client::connect(&source.endpoints, options.clone())?;
    let statuses = join_all(source.endpoints.iter().map(|endpoint| client.status(endpoint))).await;
    let answers = source.endpoints.iter().zip(&statuses);
    let answers: Vec<_> = answers.filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().ok()?))).collect();
    let Some(&(endpoint, status)) = answers.iter().min_by_key(|(_, status)| status.is_learner) else {
        let errors = statuses.iter().filter_map(|status| status.as_ref().err());
        return Err(source_failure(errors.max_by_key(|error| is_login_error(error)).expect("--from is not empty")));
    };
    let tls = source.tls.clone().unwrap_or_default();
    let mut facts = SourceFacts {
        version: status.version.clone(),
        cluster_id: status.header.unwrap_or_default().cluster_id,
        size_bytes: status.db_size.unsigned_abs(),
        in_use_bytes: status.db_size_in_use.unsigned_abs(),
        has_prefix: !source.prefix.is_empty(),
        pages: Pages::read(endpoint, &tls, options.request_timeout).await,
        ..SourceFacts::default()
    };
    // One member, because the others may belong to another cluster.
    read_contents(endpoint, options, &source.prefix, &mut facts).await.map_err(|error| source_failure(&error))?;
    let statuses = statuses.into_iter().map(|status| status.map_err(|error| error.message()));
    facts.endpoints = source.endpoints.iter().cloned().zip(statuses).collect();
    Ok(facts)
}

/// The usual hints name the global flags, which are for the new cluster.
fn source_failure(error: &Error) -> Failure {
    let message = error.message();
    Failure::error(if Cause::Error(Reason::AuthFailed).is_in(&message) {
        format!("login at the source failed: {message}; check --from-user and its password")
    } else if is_login_error(error) {
        format!("the move needs the role root at the source: {message}; give such a user in --from-user or --from-cert")
    } else {
        format!("source unreachable: {message}; check --from, and with TLS --from-cacert, --from-cert and --from-key")
    })
}

async fn read_contents(endpoint: &str, options: Options, prefix: &[u8], facts: &mut SourceFacts) -> Result<(), Error> {
    let client = Client::connect([endpoint], options.clone())?;
    // Needs the role root, like a snapshot.
    facts.users = client.user_list().await?.users.len() as u64;
    facts.roles = client.role_list().await?.roles.len() as u64;
    facts.has_auth = match client.auth_status().await {
        Err(error) if error.code() == Some(Code::Unimplemented) => rejects_unknown_user(endpoint, options).await?,
        status => status?.enabled,
    };
    facts.feature_level = match client.topology().await {
        Err(error) if error.code() == Some(Code::Unimplemented) => None,
        topology => Some(topology?.feature_level),
    };
    facts.members = client.member_list().await?.members;
    facts.alarms = client.alarms().await?.alarms;

    let marker = client.get(KUBERNETES_COMPACTION_KEY).await?;
    let (begun, first_revision) = (Instant::now(), marker.header.unwrap_or_default().revision);
    facts.is_kubernetes = marker.count > 0;
    tokio::time::sleep(SAMPLE_TIME).await;
    facts.revision = client.get(KUBERNETES_COMPACTION_KEY).await?.header.unwrap_or_default().revision;
    facts.writes_per_s = ((facts.revision - first_revision) as f64 / begun.elapsed().as_secs_f64()).ceil() as u64;

    let client = client.with_deadline(Instant::now() + SCAN_TIMEOUT);
    facts.keys = client.get(prefix).prefix().count_only().await?.count.unsigned_abs();
    let leases = client.leases().await?.leases;
    facts.leases = leases.len() as u64;
    if facts.has_prefix && facts.feature_level.is_some() {
        facts.split_leases = find_split_leases(&client, &leases, prefix).await?;
    }
    Ok(())
}

/// etcd 3.4 has no AuthStatus, but checks a login only while authentication is on.
async fn rejects_unknown_user(endpoint: &str, options: Options) -> Result<bool, Error> {
    let login = Some(Login { user: "holdfastctl-migrate-check".to_owned(), password: String::new() });
    match Client::connect([endpoint], Options { login, ..options })?.member_list().await {
        Err(error) if is_login_error(&error) => Ok(true),
        answer => answer.map(|_| false),
    }
}

async fn find_split_leases(client: &Client, leases: &[LeaseStatus], prefix: &[u8]) -> Result<Vec<i64>, Error> {
    let lists = stream::iter(leases).map(|lease| client.lease_time_to_live(lease.id, AttachedKeys::List));
    let split = lists.buffered(LEASE_REQUESTS_MAX).try_filter_map(async |lease| {
        let inside = lease.keys.iter().filter(|key| key.starts_with(prefix)).count();
        Ok((inside > 0 && inside < lease.keys.len()).then_some(lease.id))
    });
    split.try_collect().await
}

/// Fails with the reason why the cluster at `--endpoints` was not checked.
pub(super) async fn read_target(session: &Session, source: &SourceFacts) -> Result<TargetFacts, String> {
    query_target(session, source).await.map_err(|error| {
        let endpoints = session.endpoints.join(",");
        match error.code() {
            Some(Code::Unimplemented) => format!("{endpoints} is no Holdfast, or too old for a migration"),
            _ if is_login_error(&error) => format!("{endpoints} needs a --user with the role root"),
            _ => format!("{endpoints} does not answer: {}", error.message()),
        }
    })
}

async fn query_target(session: &Session, source: &SourceFacts) -> Result<TargetFacts, Error> {
    let client = &session.client;
    let (status, _) = select_ok(session.endpoints.iter().map(|endpoint| Box::pin(client.status(endpoint)))).await?;
    let mut facts = TargetFacts {
        feature_level: client.topology().await?.feature_level,
        cluster_id: status.header.unwrap_or_default().cluster_id,
        quota_bytes: status.db_size_quota.unsigned_abs(),
        is_secondary: client.replication_status_serializable().await?.role() != Role::Primary,
        ..TargetFacts::default()
    };
    if facts.is_secondary || facts.cluster_id == source.cluster_id {
        return Ok(facts);
    }
    let migration = client.migration_status().await?;
    if migration.phase() != MigrationPhase::None {
        return Ok(TargetFacts { migration: Some((migration.phase(), migration.source_cluster_id)), ..facts });
    }
    let contents = [
        (migration.header.unwrap_or_default().revision > 1, "a history of keys"),
        (!client.leases().await?.leases.is_empty(), "leases"),
        (!client.policy().await?.limits.is_empty(), "limits"),
    ];
    facts.contents = contents.into_iter().filter_map(|(is_present, name)| is_present.then_some(name)).collect();
    facts.has_auth = client.auth_status().await?.enabled;
    facts.has_users = !client.user_list().await?.users.is_empty();
    if let Some(count) = source.pages.flag("max-txn-ops").and_then(|count| count.parse().ok()) {
        facts.accepts_txn_ops = accepts_txn_ops(client, count).await;
    }
    Ok(facts)
}

/// No call shows the limit, so a transaction of reads tries it.
async fn accepts_txn_ops(client: &Client, count: u16) -> Option<bool> {
    match (0..count).fold(client.txn(), |txn, _| txn.then(Get::new("k"))).await {
        Ok(_) => Some(true),
        Err(error) => (error.reason() == Some(Reason::TooManyOperations)).then_some(false),
    }
}

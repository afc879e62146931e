//! The start of an empty member with `--join`. It never creates a cluster by itself.
//!
//! ```text
//!   queries the peers --> they have a leader --> the leader adds it under a new id --> stores its identity
//!          ^      |
//!          '------+-----> `holdfastctl init` arrives, and all are empty (init.rs)  --> stores the first state
//! ```
//!
//! Then it starts like any member that has data. `raft/membership/joining.rs` has the leader's rules. See
//! decisions/0035.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::types::{ClusterId, Conditions, FeatureLevel, MemberId};
use holdfast_base::{mutant_active, rt};
use holdfast_proto::peer::{
    ChangeMembersRequest, ClusterReplacement, Envelope, HelloRequest, HelloResponse, MemberInfo,
};
use holdfast_proto::status_text::{START_JOINS, START_NEEDS_CLUSTER};

use super::service::BootstrapService;
use super::{
    BootstrapError, Replies, check_feature_level, check_minimum_level, earlier_data, init, query_all_peers, recency,
};
use crate::control::{NOT_PROVEN, STILL_RUNNING, change_error_from_name, join_change};
use crate::net::Dialer;
use crate::node::data_dir::identity::NodeIdentity;
use crate::node::first_state::marker;
use crate::node::io::Io;
use crate::node::open::{load_identity, spawn_disk_work};
use crate::node::recovery::{Local, Recovery, set_aside};
use crate::node::settings::Settings;
use crate::node::startup::ports::StartupPorts;
use crate::node::startup::router::SwappableRouter;
use crate::node::startup::status::StartupStatus;
use crate::node::{StartError, has_data};
use crate::raft::{Joiner, MemberChangeError, PeerError, peer_client};

const QUERY_INTERVAL: Duration = Duration::from_millis(250);
/// The leader first gives the member of the same name two seconds to answer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(8);
const DOC: &str = "docs/runbooks/not-ready.md#waiting-to-join";

/// Returns when the data directory has an identity or the first state of a new cluster. `Settings` are then those of
/// that cluster.
pub async fn run(
    settings: Settings,
    io: &Io,
    (dialer, peer_port): (&Dialer, &SwappableRouter),
    ports: &StartupPorts,
) -> Result<Settings, StartError> {
    let (disk, dir) = (Arc::clone(&io.disk), settings.data_dir.clone());
    let read = spawn_disk_work(move || {
        // A lost identity is reported when the member opens.
        Ok((!has_data(&*disk, &dir) && load_identity(&*disk, &dir).is_ok(), set_aside::last_notice(&*disk, &dir)))
    });
    if let (true, notice) = read.await? {
        earlier_data::reject_old_wal(&settings, io).await?;
        let signs = earlier_data::signs_on_disk(&settings, io).await?;
        let (service, mut init_calls) = BootstrapService::new(&settings, ports.status(), signs);
        let recovery = Recovery::start(&settings, io, dialer, Local::Empty(service.clone()));
        peer_port.replace(service.peer_routes(recovery.clone()));
        ports.set_bootstrap(Some(service.for_clients()));
        let mut attempts = Attempts { notice, ..Attempts::new(&settings, dialer, ports.status(), false) };
        let mut init_call = None;
        let identity = loop {
            let mut is_empty = recovery.turn.lock().await;
            if let Some(call) = init_call.take()
                && Box::pin(init::answer(&settings, io, dialer, &service, call)).await?
            {
                *is_empty = false;
                break None;
            }
            let joined = attempts.next().await?;
            service.set_cluster(attempts.cluster);
            if joined.is_some() {
                *is_empty = false;
                break joined;
            }
            drop(is_empty);
            init_call = rt::timeout(QUERY_INTERVAL, init_calls.recv()).await.ok().flatten();
        };
        peer_port.close();
        ports.set_bootstrap(None);
        ports.status().clear();
        if let Some(identity) = identity {
            let (disk, dir) = (Arc::clone(&io.disk), settings.data_dir.clone());
            spawn_disk_work(move || Ok(identity.store(&*disk, &dir)?)).await?;
        }
    }
    let disk = Arc::clone(&io.disk);
    spawn_disk_work(move || marker::apply_marker(settings, &*disk)).await
}

/// For a removed member that still has its data. Returns when the leader has a place for it again.
pub async fn wait_until_added(settings: &Settings, dialer: &Dialer, status: &StartupStatus) -> Result<(), StartError> {
    let mut attempts = Attempts::new(settings, dialer, status, true);
    while attempts.next().await?.is_none() {
        rt::sleep(QUERY_INTERVAL).await;
    }
    Ok(())
}

/// Repeated attempts to join, with one id.
struct Attempts<'a> {
    settings: &'a Settings,
    dialer: &'a Dialer,
    status: &'a StartupStatus,
    joiner: Joiner,
    /// The cluster that the last attempt has found.
    cluster: Option<ClusterId>,
    /// Of the recovery for which this member has set its data aside.
    notice: Option<ClusterReplacement>,
    logged: rt::KeyedLogLimit<()>,
}

/// Why an attempt has failed, if a later one may succeed.
type Obstacle = String;

impl<'a> Attempts<'a> {
    fn new(settings: &'a Settings, dialer: &'a Dialer, status: &'a StartupStatus, was_removed: bool) -> Self {
        let joiner = Joiner {
            // Zero means none.
            id: MemberId(rt::random_u64().max(1)),
            name: settings.name.clone(),
            peer_urls: settings.advertise_peer_urls.clone(),
            role: settings.role,
            was_removed,
        };
        Self { settings, dialer, status, joiner, cluster: None, notice: None, logged: rt::KeyedLogLimit::default() }
    }

    /// `None` if the member must wait. The reason goes to the log and to the probes.
    async fn next(&mut self) -> Result<Option<NodeIdentity>, StartError> {
        let Replies { mut answers, errors } =
            query_all_peers(self.settings, self.dialer, HelloRequest::default()).await;
        // Members of a recovered cluster's predecessor run until they learn of it.
        let notices = answers.iter().filter_map(|(_, hello)| hello.replacement.clone()).chain(self.notice.clone());
        let notices: Vec<_> = notices.filter(ClusterReplacement::is_recovery).collect();
        let is_ended = |hello: &HelloResponse, notice: &ClusterReplacement| {
            let is_outranked = hello.replacement.as_ref().is_some_and(|own| notice.outranks(own));
            notice.stops(hello.cluster_id, hello.history_id)
                || (is_outranked && !hello.replacement.iter().any(|own| own.replaced_cluster_id == notice.cluster_id))
        };
        answers.retain(|(_, hello)| !notices.iter().any(|notice| is_ended(hello, notice)));
        let newest = newest_answer(&self.settings.cluster_name, &answers)?;
        self.cluster = newest.map(|hello| ClusterId(hello.cluster_id));
        let (cause, obstacle) = match newest {
            None => (
                START_NEEDS_CLUSTER,
                "for a new cluster, run `holdfastctl init`; else start a member of --join that has the data, or see \
                 docs/runbooks/recover.md"
                    .to_owned(),
            ),
            Some(hello) => match self.join(hello).await? {
                Ok(member) => {
                    let (cluster, name) = (ClusterId(hello.cluster_id), self.settings.name.clone());
                    tracing::info!(event = "membership", cluster_id = %cluster, member_id = %member, "join accepted");
                    return Ok(Some(NodeIdentity { cluster, member, name }));
                }
                Err(obstacle) => (START_JOINS, obstacle),
            },
        };
        self.status.set_waiting(cause, &obstacle);
        self.status.set_cluster(newest);
        if self.logged.admit((), &obstacle, rt::now()).is_some() {
            let silent: Vec<_> = errors.iter().map(|(url, error)| format!("{url}: {error}")).collect();
            tracing::warn!(reason = obstacle, no_answer = silent.join("; "), doc = DOC, "waiting to join");
        }
        Ok(None)
    }

    /// Sends the request to the leader that `hello` names, which need not be in `--join`.
    async fn join(&self, hello: &HelloResponse) -> Result<Result<MemberId, Obstacle>, StartError> {
        let (settings, name) = (self.settings, &self.settings.name);
        check_feature_level(settings, hello)?;
        self.dialer.proofs().record_requirement(hello);
        let former = || hello.members.iter().find(|it| it.name == *name && !it.client_urls.is_empty());
        if let Some(former) = former().filter(|_| mutant_active!(EmptiedMemberKeepsVote)) {
            return Ok(Ok(MemberId(former.id)));
        }
        let Some(leader) = hello.members.iter().find(|member| member.id == hello.leader) else {
            let cluster = ClusterId(hello.cluster_id);
            return Ok(Err(format!(
                "cluster {cluster} has no leader, and a join needs a quorum of the members that have their data; start \
                 them, or see docs/runbooks/quorum-loss.md"
            )));
        };
        check_minimum_level(FeatureLevel::FIRST, [hello])?;
        if self.joiner.was_removed && !Conditions::from_state_name(&hello.state).can_lead() {
            return Ok(Err(format!("a member is {}, and this one may have the last copy of some keys", hello.state)));
        }
        let rejection = match self.request(hello, leader).await {
            Ok(rejection) => rejection,
            Err(error) => return Ok(Err(format!("no answer from the leader {}: {error}", leader.name))),
        };
        if rejection == STILL_RUNNING {
            let urls = former().map(|former| former.peer_urls.clone()).unwrap_or_default();
            return Err(BootstrapError::NameInUse { name: name.clone(), urls }.into());
        }
        let urls = self.joiner.peer_urls.join(",");
        let add = format!("`holdfastctl member add {name} --peer-urls {urls}`");
        if rejection == NOT_PROVEN {
            // `member add` would count a second member of this name, and one that is down.
            let has_moved =
                former().is_some_and(|it| !it.peer_urls.iter().any(|url| self.joiner.peer_urls.contains(url)));
            let command =
                if has_moved { format!("`holdfastctl member update {name} --peer-urls {urls}`") } else { add };
            return Ok(Err(format!(
                "authentication is on, and the leader does not find {name} at a peer URL that is recorded for it; run \
                 {command}, and check that the leader reaches that URL"
            )));
        }
        Ok(Err(match change_error_from_name(&rejection) {
            None => return Ok(Ok(self.joiner.id)),
            Some(MemberChangeError::Decommissioned) => format!("{name} was decommissioned; stop it, or run {add}"),
            Some(MemberChangeError::NotFound) => format!("{name} was removed; stop it, or run {add}"),
            Some(MemberChangeError::PeerUrlExists) => {
                "a member of another name has this peer URL; decommission that one, or use its --name".to_owned()
            }
            Some(MemberChangeError::NotLearner) => format!("{name} is a voter; give this read replica another --name"),
            Some(MemberChangeError::TooManyLearners) => {
                "too many learners; raise --max-learners on all members".to_owned()
            }
            Some(MemberChangeError::UnhealthyCluster | MemberChangeError::TooFewStarted) => {
                "too few members are up for one more voter; start the others, or decommission them".to_owned()
            }
            Some(other) => other.to_string(),
        }))
    }

    /// Returns the name of the rejection, which is empty on success.
    async fn request(&self, hello: &HelloResponse, leader: &MemberInfo) -> Result<String, String> {
        let envelope = Envelope {
            cluster_id: hello.cluster_id,
            from_member: self.joiner.id.0,
            to_member: leader.id,
            acknowledged: None,
            history_id: hello.history_id,
        };
        let (envelope, change) = (Some(envelope), Some(join_change(&self.joiner)));
        let mut error = "no peer URL".to_owned();
        for url in &leader.peer_urls {
            let request = ChangeMembersRequest { envelope, change: change.clone() };
            let channel = self.dialer.connect_to_member(MemberId(leader.id), url);
            let call = async { peer_client(channel?).change_members(request).await };
            match rt::timeout(JOIN_TIMEOUT, Box::pin(call)).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner().rejection),
                Ok(Err(status)) if PeerError::of(&status) == Some(PeerError::NotProven) => {
                    return Ok(NOT_PROVEN.to_owned());
                }
                Ok(Err(status)) => status.message().clone_into(&mut error),
                Err(_elapsed) => "timeout".clone_into(&mut error),
            }
        }
        Err(error)
    }
}

/// The answer that knows most about the cluster of this name. `None` if no member with data has answered.
///
/// A member that is starting does not report the name, and knows no leader. One of another cluster is an error only if
/// none of this cluster answers: its address may have been reused.
fn newest_answer<'h>(
    cluster_name: &str,
    answers: &'h [(String, HelloResponse)],
) -> Result<Option<&'h HelloResponse>, BootstrapError> {
    let own = || answers.iter().map(|(_, hello)| hello).filter(|hello| hello.cluster_name == cluster_name);
    let Some(newest) = own().max_by_key(|hello| (hello.leader != 0, hello.raft_term, recency(hello))) else {
        return match answers.iter().find(|(_, hello)| !hello.cluster_name.is_empty() || hello.leader != 0) {
            Some((url, hello)) => {
                let (found, wanted) = (hello.cluster_name.clone(), cluster_name.to_owned());
                Err(BootstrapError::WrongCluster { url: url.clone(), found, wanted })
            }
            None => Ok(answers.first().map(|(_, hello)| hello)),
        };
    };
    match own().find(|other| other.leader != 0 && other.cluster_id != newest.cluster_id) {
        Some(other) => Err(BootstrapError::ConflictingClusters {
            first: ClusterId(newest.cluster_id),
            second: ClusterId(other.cluster_id),
        }),
        None => Ok(Some(newest)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each answer has a cluster name, a cluster id and a leader. Returns the cluster id and the leader of the choice.
    fn choose(answers: &[(&str, u64, u64)]) -> Result<Option<(u64, u64)>, String> {
        let answer = |(name, cluster_id, leader): &(&str, u64, u64)| {
            let (cluster_name, cluster_id, leader) = ((*name).to_owned(), *cluster_id, *leader);
            (String::new(), HelloResponse { cluster_name, cluster_id, leader, ..HelloResponse::default() })
        };
        let answers: Vec<_> = answers.iter().map(answer).collect();
        let newest = newest_answer("prod", &answers).map_err(|error| error.to_string())?;
        Ok(newest.map(|hello| (hello.cluster_id, hello.leader)))
    }

    #[test]
    fn only_the_cluster_of_this_name_is_joined() {
        assert_eq!(choose(&[]), Ok(None));
        assert_eq!(choose(&[("", 1, 0)]), Ok(Some((1, 0))), "a member that is starting has data");
        assert_eq!(choose(&[("prod", 1, 5), ("prod", 2, 0), ("test", 3, 6)]), Ok(Some((1, 5))));
        assert!(choose(&[("", 1, 0), ("test", 3, 6)]).unwrap_err().starts_with("wrong cluster"));
        assert!(choose(&[("prod", 1, 5), ("prod", 2, 6)]).unwrap_err().starts_with("cluster ID mismatch"));
    }
}

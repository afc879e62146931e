//! Decides when an initial member may start for the first time.
//!
//! An empty disk means either a new cluster or a lost disk. A member that lost its disk must not vote: it could vote
//! twice in a term. Only the other initial members know, so they are queried until one of these holds:
//!
//! - **A quorum, including this member, had not taken part in the cluster when it recorded this incarnation.** So this
//!   member was in no quorum before, and has lost nothing.
//! - **The leader has committed this incarnation with a quorum that did not need this member.** This admits a late
//!   initial member. The leader rejects one that has run before.
//!
//! A new cluster needs the answers of all initial members: the one that is away may have the data of a cluster that a
//! fresh quorum has lost. With the operator's confirmation, the others get only a moment to answer.
//!
//! See decisions/0014 for the cases that are not detected.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{ClusterId, MemberId};
use holdfast_proto::peer::change_members_request::Change;
use holdfast_proto::peer::{ChangeMembersRequest, Envelope, HelloRequest, HelloResponse};

use super::{
    BootstrapError, CONFIRM_ALWAYS, Replies, check_feature_level, confirmation_code, confirms, initial_cluster,
    query_all_peers,
};
use crate::control::{STALE_INCARNATION, publish_change};
use crate::net::Dialer;
use crate::node::StartError;
use crate::node::data_dir::identity::NodeIdentity;
use crate::node::settings::Settings;
use crate::node::startup::status::StartupStatus;
use crate::raft::{BootstrapRecord, Incarnation, MemberAttributes, peer_client};

/// Interval between queries to the other members.
const QUERY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a quorum of fresh members waits for the others: one that is starting may have the cluster's data.
const ALL_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the leader to admit this member.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
const DOC: &str = "docs/runbooks/not-ready.md#waiting-to-bootstrap";

pub struct InitialMember {
    pub cluster: ClusterId,
    pub member: MemberId,
    pub incarnation: Incarnation,
    /// IDs of all initial members, including this one.
    pub initial_members: BTreeSet<u64>,
    /// Its state belongs to a new cluster, so it must not join another one.
    pub is_restored: bool,
    /// The operator has confirmed that a quorum may create the cluster.
    pub is_quorum_enough: bool,
}

/// The decision that follows from the answers.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StartDecision {
    Start,
    /// The cluster exists: its leader must admit this member first. Contains the leader's ID and peer URLs, if known.
    Register {
        leader: Option<(u64, Vec<String>)>,
    },
    /// Too few members answered.
    Wait {
        fresh: usize,
        quorum: usize,
    },
}

/// Why an initial member must not start.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StartRejection {
    StaleIncarnation,
    Removed,
}

impl InitialMember {
    pub fn new(
        settings: &Settings,
        bootstrap_record: &BootstrapRecord,
        identity: &NodeIdentity,
        is_restored: bool,
    ) -> Self {
        let initial_members = initial_cluster(settings).members.keys().copied().collect();
        let (incarnation, confirmation) = (bootstrap_record.incarnation(), &settings.confirmed_new_cluster);
        Self {
            cluster: identity.cluster,
            member: identity.member,
            incarnation,
            initial_members,
            is_restored,
            is_quorum_enough: confirms(confirmation, CONFIRM_ALWAYS)
                || confirms(confirmation, &quorum_code(incarnation)),
        }
    }

    pub fn hello_request(&self) -> HelloRequest {
        HelloRequest { initial_member_id: self.member.0, incarnation: self.incarnation.0, ..HelloRequest::default() }
    }

    /// A member that has run before may not know its history until it has opened its state, so it has not answered yet.
    fn is_answered_by_all(&self, answers: &[HelloResponse]) -> bool {
        let is_final = |hello: &HelloResponse| {
            hello.is_fresh || hello.recorded_incarnation == self.incarnation.0 || hello.history_id != 0
        };
        let others = self.initial_members.iter().filter(|id| **id != self.member.0);
        others.copied().all(|id| answers.iter().any(|hello| hello.member_id == id && is_final(hello)))
    }

    /// Evaluates the answers of initial members of the same cluster.
    fn decide(&self, answers: &[HelloResponse]) -> Result<StartDecision, StartRejection> {
        for hello in answers.iter().filter(|hello| !hello.members.is_empty()) {
            match hello.members.iter().find(|known| known.id == self.member.0) {
                // The cluster is already bootstrapped, and this member was removed from it.
                None => return Err(StartRejection::Removed),
                Some(this_member)
                    if this_member.client_urls.is_empty() || this_member.incarnation == self.incarnation.0 => {}
                Some(_) => return Err(StartRejection::StaleIncarnation),
            }
        }
        let counts = |hello: &&HelloResponse| {
            let is_other = hello.member_id != self.member.0 && self.initial_members.contains(&hello.member_id);
            is_other && (hello.is_fresh || hello.recorded_incarnation == self.incarnation.0)
        };
        let fresh: BTreeSet<u64> = answers.iter().filter(counts).map(|hello| hello.member_id).collect();
        let (fresh, all) = (fresh.len() + 1, self.initial_members.len());
        let is_new_cluster = answers.iter().all(|hello| hello.is_fresh);
        let quorum = if is_new_cluster && !self.is_quorum_enough { all } else { all / 2 + 1 };
        // A quorum committed that history, and shares a member with every other quorum. If all members of this quorum
        // are fresh, the shared one has lost its disk.
        let have_lost_data = answers.iter().any(|hello| hello.history_id != 0)
            && answers.iter().filter(counts).all(|hello| hello.is_fresh);
        if fresh >= quorum && !have_lost_data {
            return Ok(StartDecision::Start);
        }
        if is_new_cluster {
            return Ok(StartDecision::Wait { fresh, quorum });
        }
        let leader = answers.iter().filter(|hello| hello.leader != 0).max_by_key(|hello| hello.raft_term);
        let leader = leader.and_then(|hello| {
            let leader = hello.members.iter().find(|known| known.id == hello.leader)?;
            Some((leader.id, leader.peer_urls.clone()))
        });
        Ok(StartDecision::Register { leader })
    }

    /// Requests admission from the leader. True if it was granted.
    async fn register(
        &self,
        settings: &Settings,
        dialer: &Dialer,
        leader: u64,
        urls: &[String],
    ) -> Result<bool, StartRejection> {
        let this_member = MemberAttributes {
            name: settings.name.clone(),
            peer_urls: settings.advertise_peer_urls.clone(),
            client_urls: settings.advertise_client_urls.clone(),
            zone: settings.zone.clone(),
            incarnation: self.incarnation.0,
            feature_level: settings.feature_level,
            ..MemberAttributes::default()
        };
        let (cluster_id, from_member) = (self.cluster.0, self.member.0);
        let envelope = Envelope { cluster_id, from_member, to_member: leader, ..Envelope::default() };
        let change: Change = publish_change(self.member, &this_member);
        for url in urls {
            let Ok(channel) = dialer.connect_to_member(MemberId(leader), url) else { continue };
            let request = ChangeMembersRequest { envelope: Some(envelope), change: Some(change.clone()) };
            let call = async move { peer_client(channel).change_members(request).await };
            match rt::timeout(REGISTER_TIMEOUT, call).await {
                Ok(Ok(answer)) => match answer.into_inner().rejection.as_str() {
                    "" => return Ok(true),
                    STALE_INCARNATION => return Err(StartRejection::StaleIncarnation),
                    rejection => tracing::info!(reason = rejection, "admission rejected, retrying"),
                },
                Ok(Err(status)) => tracing::info!(reason = %status, "admission rejected, retrying"),
                Err(_elapsed) => {}
            }
        }
        Ok(false)
    }
}

/// Each disk has its own, so the code of a first start does not cover the loss of that disk.
fn quorum_code(incarnation: Incarnation) -> String {
    confirmation_code("quorum", &incarnation.0.to_le_bytes())
}

impl fmt::Display for StartDecision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("bootstrap quorum ready"),
            Self::Wait { fresh, quorum } => write!(f, "waiting for bootstrap quorum: {fresh} of {quorum} ready"),
            Self::Register { .. } => f.write_str("waiting for admission by leader"),
        }
    }
}

/// Logs the reason for the wait when it changes, and once a minute.
#[derive(Default)]
struct WaitLog {
    logged: rt::KeyedLogLimit<()>,
}

impl WaitLog {
    /// `silent` are the members that do not answer.
    fn log_decision(&self, decision: &StartDecision, silent: &str, incarnation: Incarnation) {
        if self.logged.admit((), &format!("{decision:?}"), rt::now()).is_none() {
            return;
        }
        match decision {
            StartDecision::Start => {}
            StartDecision::Wait { fresh: ready, quorum: needed } => {
                let code = quorum_code(incarnation);
                tracing::warn!(ready, needed, no_answer = silent, code, doc = DOC, "waiting for bootstrap quorum");
            }
            StartDecision::Register { leader } => {
                let leader_id = leader.as_ref().map(|(id, _)| MemberId(*id).to_string());
                tracing::warn!(leader_id, doc = DOC, "waiting for admission by leader");
            }
        }
    }
}

/// Names the members that do not answer, with URL and reason.
fn describe_silent(settings: &Settings, failed: &[(String, String)]) -> String {
    let name_of = |url: &String| settings.initial_cluster.iter().find(|(_, urls)| urls.contains(url));
    let describe = |(url, error): &(String, String)| {
        let name = name_of(url).map_or("", |(name, _)| name.as_str());
        format!("{name} at {url}: {error}")
    };
    failed.iter().map(describe).collect::<Vec<_>>().join("; ")
}

/// How a member with the flags of an initial one starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    WithNewCluster,
    /// As an initial member of a cluster that exists.
    Late,
    /// As the member that `member add` has announced at its URL.
    Added,
}

fn is_added(settings: &Settings, hello: &HelloResponse) -> bool {
    let unstarted = hello.members.iter().filter(|it| it.client_urls.is_empty() && !hello.voters.contains(&it.id));
    unstarted.flat_map(|member| &member.peer_urls).any(|url| settings.advertise_peer_urls.contains(url))
}

/// Returns when this member may start. `status` reports to clients and probes why it waits. With an `obstacle`, it may
/// only join a cluster that exists.
pub async fn wait_for_bootstrap_quorum(
    settings: &Settings,
    dialer: &Dialer,
    initial_member: &InitialMember,
    mut obstacle: Option<StartError>,
    status: &StartupStatus,
) -> Result<Start, StartError> {
    let waiting = WaitLog::default();
    let started = rt::now();
    loop {
        let Replies { answers, errors: failed } = match initial_member.initial_members.len() {
            1 => Replies::default(),
            _ => query_all_peers(settings, dialer, initial_member.hello_request()).await,
        };
        if !initial_member.is_restored && answers.iter().any(|(_, hello)| is_added(settings, hello)) {
            return Ok(Start::Added);
        }
        // With different cluster IDs, this member would wait forever for votes, or form a second cluster with others
        // like it.
        if let Some((url, hello)) = answers.iter().find(|(_, hello)| hello.cluster_id != initial_member.cluster.0) {
            let found = ClusterId(hello.cluster_id);
            let wanted = initial_member.cluster;
            return Err(BootstrapError::ClusterMismatch { url: url.clone(), found, wanted }.into());
        }
        answers.iter().try_for_each(|(_, hello)| check_feature_level(settings, hello))?;
        let by_url: BTreeMap<_, _> = answers.into_iter().collect();
        let answers: Vec<HelloResponse> = by_url.into_values().collect();
        let is_final = initial_member.is_answered_by_all(&answers) || rt::elapsed_since(started) >= ALL_ANSWER_TIMEOUT;
        let is_new_cluster = answers.iter().all(|hello| hello.is_fresh);
        if let Some(found) = obstacle.take_if(|_| is_final && is_new_cluster) {
            return Err(found);
        }
        let step = match initial_member.decide(&answers) {
            Ok(StartDecision::Register { leader: Some((leader, urls)) }) => {
                match initial_member.register(settings, dialer, leader, &urls).await {
                    Ok(true) => {
                        // An old candidate may still count a vote that this member gave before it lost its disk.
                        rt::sleep(settings.timing.leader_timeout()).await;
                        return Ok(Start::Late);
                    }
                    Ok(false) => Ok(StartDecision::Register { leader: Some((leader, urls)) }),
                    Err(rejection) => Err(rejection),
                }
            }
            other => other,
        };
        match step {
            Ok(StartDecision::Start) if is_final => {
                return Ok(if is_new_cluster { Start::WithNewCluster } else { Start::Late });
            }
            Ok(StartDecision::Start) => {}
            Ok(decision @ (StartDecision::Register { .. } | StartDecision::Wait { .. })) => {
                let silent = describe_silent(settings, &failed);
                let no_answer = if silent.is_empty() { String::new() } else { format!("; no answer from {silent}") };
                status.set(format!("{decision}{no_answer}"));
                status.set_cluster(answers.iter().find(|hello| !hello.is_fresh));
                waiting.log_decision(&decision, &silent, initial_member.incarnation);
            }
            Err(StartRejection::StaleIncarnation) => {
                let (name, member) = (settings.name.clone(), initial_member.member);
                return Err(BootstrapError::AlreadyBootstrapped { name, member }.into());
            }
            Err(StartRejection::Removed) => {
                let (cluster, urls) = (initial_member.cluster, settings.advertise_peer_urls.clone());
                return Err(BootstrapError::NotAMember { cluster, urls }.into());
            }
        }
        rt::sleep(QUERY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::peer::MemberInfo;

    use super::*;

    const OWN: u64 = 77;

    fn initial_member(initial_members: u64) -> InitialMember {
        InitialMember {
            cluster: ClusterId(1),
            member: MemberId(1),
            incarnation: Incarnation(OWN),
            initial_members: (1..=initial_members).collect(),
            is_restored: false,
            is_quorum_enough: true,
        }
    }

    /// An answer of a member that has not taken part in the cluster.
    fn fresh(id: u64) -> HelloResponse {
        HelloResponse { member_id: id, is_fresh: true, recorded_incarnation: OWN, ..Default::default() }
    }

    /// An answer of a member of a running cluster, with the incarnations of member 1 that it recorded and that were
    /// published.
    fn running(id: u64, recorded_incarnation: u64, published: Option<u64>) -> HelloResponse {
        let client_urls = published.map(|_| "http://me".to_owned()).into_iter().collect();
        let this_member = MemberInfo { id: 1, client_urls, incarnation: published.unwrap_or(0), ..Default::default() };
        let leader = MemberInfo { id: 2, peer_urls: vec!["http://two".to_owned()], ..Default::default() };
        HelloResponse {
            member_id: id,
            leader: 2,
            members: vec![this_member, leader],
            recorded_incarnation,
            ..Default::default()
        }
    }

    fn register() -> Result<StartDecision, StartRejection> {
        Ok(StartDecision::Register { leader: Some((2, vec!["http://two".to_owned()])) })
    }

    #[test]
    fn single_initial_member_starts_and_one_of_several_waits() {
        assert_eq!(initial_member(1).decide(&[]), Ok(StartDecision::Start));
        assert_eq!(initial_member(3).decide(&[]), Ok(StartDecision::Wait { fresh: 1, quorum: 2 }));
        assert_eq!(initial_member(5).decide(&[fresh(2)]), Ok(StartDecision::Wait { fresh: 2, quorum: 3 }));
    }

    #[test]
    fn new_cluster_needs_all_initial_members_without_a_confirmation() {
        let member = InitialMember { is_quorum_enough: false, ..initial_member(3) };
        assert_eq!(member.decide(&[fresh(2)]), Ok(StartDecision::Wait { fresh: 2, quorum: 3 }));
        assert_eq!(member.decide(&[fresh(2), fresh(3)]), Ok(StartDecision::Start));
        assert_eq!(member.decide(&[running(2, OWN, None)]), Ok(StartDecision::Start), "the cluster exists");
    }

    #[test]
    fn fresh_quorum_waits_for_a_member_that_opens_its_state() {
        let is_answered = |third| initial_member(3).is_answered_by_all(&[fresh(2), third]);
        assert!(!is_answered(HelloResponse { member_id: 3, ..Default::default() }));
        assert!(is_answered(fresh(3)) && is_answered(running(3, OWN, None)));
    }

    #[test]
    fn fresh_quorum_of_initial_members_starts() {
        assert_eq!(initial_member(3).decide(&[fresh(3)]), Ok(StartDecision::Start));
        assert_eq!(initial_member(5).decide(&[fresh(2), fresh(4)]), Ok(StartDecision::Start));
        // A duplicate answer, this member itself, and a member outside the initial cluster do not count.
        assert_eq!(
            initial_member(5).decide(&[fresh(2), fresh(2), fresh(1), fresh(9)]),
            Ok(StartDecision::Wait { fresh: 2, quorum: 3 })
        );
    }

    /// The member has data of a cluster, and is still starting.
    fn member_with_data(id: u64) -> HelloResponse {
        HelloResponse { member_id: id, history_id: 5, ..Default::default() }
    }

    #[test]
    fn members_that_lost_their_disks_do_not_bootstrap_beside_existing_data() {
        assert_eq!(
            initial_member(3).decide(&[fresh(2), member_with_data(3)]),
            Ok(StartDecision::Register { leader: None })
        );
        assert_eq!(
            initial_member(5).decide(&[fresh(2), fresh(3), member_with_data(5)]),
            Ok(StartDecision::Register { leader: None })
        );
        // The quorum that bootstrapped the cluster knew this member's incarnation: no disk was lost.
        let recorded_incarnation = HelloResponse { recorded_incarnation: OWN, ..member_with_data(2) };
        assert_eq!(
            initial_member(5).decide(&[recorded_incarnation, fresh(3), member_with_data(5)]),
            Ok(StartDecision::Start)
        );
    }

    #[test]
    fn quorum_of_initial_members_waits_for_all_answers() {
        assert!(initial_member(1).is_answered_by_all(&[]));
        assert!(!initial_member(3).is_answered_by_all(&[fresh(2)]));
        assert!(initial_member(3).is_answered_by_all(&[fresh(2), member_with_data(3)]));
    }

    #[test]
    fn recorded_initial_member_may_start_late() {
        assert_eq!(initial_member(3).decide(&[running(2, OWN, None)]), Ok(StartDecision::Start));
        assert_eq!(initial_member(5).decide(&[running(2, OWN, None), fresh(3)]), Ok(StartDecision::Start));
    }

    #[test]
    fn unrecorded_initial_member_registers_with_the_leader() {
        assert_eq!(initial_member(3).decide(&[running(2, 0, None)]), register());
        // An earlier incarnation was recorded and may have voted. Only the leader can decide.
        assert_eq!(initial_member(3).decide(&[running(2, 5, None), running(3, 5, None)]), register());
        let mut leaderless = running(2, 0, None);
        leaderless.leader = 0;
        assert_eq!(initial_member(3).decide(&[leaderless]), Ok(StartDecision::Register { leader: None }));
    }

    #[test]
    fn initial_member_that_ran_before_is_rejected() {
        assert_eq!(initial_member(3).decide(&[running(2, 0, Some(5))]), Err(StartRejection::StaleIncarnation));
        // Also if the cluster's version had no incarnations, and regardless of other new members.
        assert_eq!(
            initial_member(3).decide(&[running(2, OWN, Some(0)), fresh(3)]),
            Err(StartRejection::StaleIncarnation)
        );
        // The member was admitted, and lost power before it stored its identity.
        assert_eq!(initial_member(3).decide(&[running(2, 0, Some(OWN))]), register());
    }

    #[test]
    fn removed_initial_member_is_rejected() {
        let mut without = running(2, OWN, None);
        without.members.remove(0);
        assert_eq!(initial_member(3).decide(&[without, fresh(3)]), Err(StartRejection::Removed));
    }
}

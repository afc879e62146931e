//! Queries the other members before a restarted member votes or acknowledges anything: was its data directory restored
//! from an older copy, is it still a member, was its cluster replaced, does its data belong to this cluster's
//! history, and does this version support the cluster's feature level?
//!
//! The wait is short. After a power failure of all members, none can answer yet, and a lone member must still serve its
//! data. What is missing then arrives with the first message of any other member (`raft/membership/acknowledged.rs`).
//! See decisions/0016.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::peer::{ClusterReplacement, HelloRequest, HelloResponse};
use holdfast_store::{state, storage};

use super::StartError;
use super::bootstrap::{self, check_feature_level, check_minimum_level};
use super::open::{OpenedData, ResolvedIdentity};
use crate::net::{self, Dialer};
use crate::node::settings::Settings;
use crate::raft::{MemberList, PeerPool, peer_client};

/// Timeout for the answers of the other members.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long other members may answer later than a quorum. A member that has just restarted itself answers too, but may
/// have lost what it had recorded.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_millis(100);
/// Delay before a failed query is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a member waits for the history id of its cluster, which may be bootstrapping.
const HISTORY_TIMEOUT: Duration = Duration::from_millis(900);

/// Returns when all members have confirmed this one, shortly after a quorum has, or after the timeout. Fails if the
/// member must not start.
pub async fn confirm_with_peers(
    settings: &Settings,
    dialer: &Dialer,
    resolved: &ResolvedIdentity,
    peers: &PeerPool,
    opened: &OpenedData,
) -> Result<(), StartError> {
    let (members, own_level) = read_state(settings, opened, peers)?;
    set_addresses(settings, &members, peers);
    let urls = other_urls(settings, &members, resolved);
    // A member that stopped during the bootstrap may have no membership entry.
    let voters = Some(members.voters().count()).filter(|voters| *voters > 0).unwrap_or(settings.initial_cluster.len());
    if urls.is_empty() {
        return Ok(());
    }
    let question =
        HelloRequest { on_disk: Some(peers.acknowledged().on_disk(peers.member_id())), ..Default::default() };
    let needs_history = peers.acknowledged().history_id() != 0;
    let mut queries: FuturesUnordered<_> =
        urls.iter().map(|url| query_peer(url, dialer, question, needs_history)).collect();
    let mut answers: BTreeMap<u64, HelloResponse> = BTreeMap::new();
    let mut of_other_history = Vec::new();
    let mut went_back = None;
    let querying = async {
        loop {
            let has_enough = went_back.is_none() && has_required_answers(&answers, voters);
            let time_limit = if has_enough { LATE_ANSWER_TIMEOUT } else { TIMEOUT };
            let Ok(Some(answer)) = rt::timeout(time_limit, queries.next()).await else { break };
            if let Some(replacement) = peers.replacement_in(&answer, || own_replacement(opened, peers)) {
                return Err(StartError::Replaced(replacement));
            }
            if answer.cluster_id != resolved.identity.cluster.0 || answer.member_id == resolved.identity.member.0 {
                continue;
            }
            // The own state may be older than the entry that raised the level.
            check_feature_level(settings, &answer)?;
            if let Some(known) = &answer.acknowledged {
                // The other queries continue, so that each of these members can log the problem too.
                went_back = peers.acknowledged().check_own(known).err().or(went_back);
            }
            if peers.confirms_removal(&answer) {
                return Err(StartError::Removed { member: peers.member_id(), cluster: peers.cluster() });
            }
            if peers.acknowledged().check_history(answer.history_id).is_err() {
                of_other_history.push(answer);
                peers
                    .check_bootstrapped_once(&members, &of_other_history)
                    .map_err(|what| StartError::BootstrappedTwice { dir: settings.data_dir.clone(), what })?;
                continue;
            }
            dialer.proofs().record_requirement(&answer);
            answers.insert(answer.member_id, answer);
        }
        Ok::<_, StartError>(())
    };
    // Missing answers do not prevent the start.
    let started = rt::now();
    let result = rt::timeout(TIMEOUT, querying).await.unwrap_or(Ok(()));
    if members.members.is_empty() {
        bootstrap::learn_addresses(peers, answers.values());
    }
    let (answered, took_ms) = (answers.len(), rt::elapsed_since(started).as_millis());
    tracing::info!(queried = urls.len(), answered, took_ms, "data directory compared with peers");
    check_minimum_level(own_level, answers.values())?;
    let Some(what) = went_back else { return result };
    if opened.find_log_damage(&settings.wal_dir).await? {
        return Err(StartError::EntriesLost { dir: settings.wal_dir.clone(), what });
    }
    Err(StartError::StaleDisk { dir: settings.data_dir.clone(), what })
}

/// Only for a comparison, so it needs no name.
fn own_replacement(opened: &OpenedData, peers: &PeerPool) -> Option<ClusterReplacement> {
    state::replacement(&*opened.store.engine().view(), peers.cluster(), "").ok()?
}

/// So that repair can begin before Raft has a leader.
fn set_addresses(settings: &Settings, members: &MemberList, peers: &PeerPool) {
    if !members.members.is_empty() {
        return peers.set_addresses(members.addresses());
    }
    // The membership entry is corrupt, or was never written.
    let initial = bootstrap::initial_cluster(settings);
    initial.members.iter().for_each(|(id, member)| peers.set_address(*id, &member.peer_urls));
}

/// The members as of the newest entry, and the feature level of the state. Also learns the history id, but only from
/// the state: the last entries of the log may still be reverted.
fn read_state(
    settings: &Settings,
    opened: &OpenedData,
    peers: &PeerPool,
) -> Result<(MemberList, FeatureLevel), StartError> {
    let in_state = |source| StartError::State { dir: settings.data_dir.clone(), source };
    let engine = opened.store.engine();
    let applied = state::membership(engine.view().as_ref()).map_err(in_state)?;
    let level = storage::feature_level(engine.view().as_ref()).map_err(in_state)?;
    if let Some((_, membership)) = &applied {
        peers.acknowledged().recover_history_id(MemberList::from_wire(membership.clone()).history_id());
    }
    Ok((MemberList::at_start(&opened.log, applied), level))
}

/// Peer URLs of the other members, from the state and from the settings: the addresses may have changed meanwhile.
fn other_urls(settings: &Settings, members: &MemberList, resolved: &ResolvedIdentity) -> BTreeSet<String> {
    let known = members.members.iter().filter(|view| view.id != resolved.identity.member);
    let known = known.flat_map(|view| view.member.peer_urls.clone());
    known.chain(bootstrap::other_urls(settings)).collect()
}

/// Repeats a query until it is answered, and, with `needs_history`, until the answer names a history.
async fn query_peer(url: &str, dialer: &Dialer, question: HelloRequest, needs_history: bool) -> HelloResponse {
    let started = rt::now();
    loop {
        if let Ok(channel) = net::connect(url, dialer)
            && let Ok(answer) = peer_client(channel).hello(question).await
        {
            let answer = answer.into_inner();
            if answer.history_id != 0 || !needs_history || rt::elapsed_since(started) >= HISTORY_TIMEOUT {
                return answer;
            }
        }
        rt::sleep(RETRY_INTERVAL).await;
    }
}

/// Whether a quorum, including this member, has answered, and also the leader, if any answer names one.
fn has_required_answers(answers: &BTreeMap<u64, HelloResponse>, voters: usize) -> bool {
    let has_quorum = answers.len() + 1 > voters / 2;
    has_quorum && answers.values().all(|answer| answer.leader == 0 || answers.contains_key(&answer.leader))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(of: &[(u64, u64)]) -> BTreeMap<u64, HelloResponse> {
        let answer = |(member_id, leader): &(u64, u64)| {
            (*member_id, HelloResponse { member_id: *member_id, leader: *leader, ..Default::default() })
        };
        of.iter().map(answer).collect()
    }

    #[test]
    fn quorum_and_named_leader_must_answer() {
        assert!(!has_required_answers(&answers(&[]), 3));
        assert!(has_required_answers(&answers(&[(2, 0)]), 3));
        assert!(has_required_answers(&answers(&[(2, 2)]), 3));
        assert!(!has_required_answers(&answers(&[(2, 3)]), 3), "the leader knows best");
        assert!(has_required_answers(&answers(&[(2, 3), (3, 3)]), 3));
        assert!(!has_required_answers(&answers(&[(2, 0)]), 5));
        assert!(has_required_answers(&answers(&[(2, 0), (4, 0)]), 5));
    }
}

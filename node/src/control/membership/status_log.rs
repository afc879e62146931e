//! Follows the list of members, and logs changes of it and of the leader.

use std::sync::Arc;

use holdfast_base::rt;
use holdfast_base::types::Condition;

use super::leader_log::{LeaderEvent, LeaderLog};
use crate::control::Membership;
use crate::health::zone_warnings;
use crate::raft::MemberList;

/// Logs changes of leader and members, and warns if the loss of one zone would break the quorum.
pub async fn run_status_log(membership: Arc<Membership>) {
    let mut status_watcher = membership.member.replica().watch_status();
    let mut logged = Vec::new();
    let mut leader_log = LeaderLog::new(membership.member.replica().elected_leader(), rt::now());
    let mut logged_members = membership.member.members();
    let leader_timeout = membership.member.timing().leader_timeout();
    loop {
        let members = membership.member.members();
        // Unknown while the membership entry is corrupt. Its repair needs the addresses from the settings.
        if !members.members.is_empty() {
            membership.member.peers().set_addresses(members.addresses());
        }
        membership.member.peers().set_names(members.names());
        // A new member replays the changes before its own addition, which are no news.
        if logged_members.get(membership.member.member_id()).is_some() {
            log_member_changes(&logged_members, &members);
        }
        logged_members.clone_from(&members);
        let is_in_touch = membership.member.replica().live_leader().is_some();
        if let Some(event) =
            leader_log.update(membership.member.replica().elected_leader(), is_in_touch, rt::now(), leader_timeout)
        {
            log_leader_event(&membership, event);
        }
        let now = if members.is_forming() { Vec::new() } else { zone_warnings(&members) };
        if now != logged {
            for warning in &now {
                tracing::warn!(
                    detail = warning,
                    doc = "docs/operate/members.md#adding-a-member",
                    "zone layout warning"
                );
            }
            logged = now;
        }
        // Poll: a lost quorum causes no status change.
        let changed = rt::timeout(leader_timeout / 4, membership.member.replica().changed(&mut status_watcher)).await;
        if let Ok(Err(_raft_has_stopped)) = changed {
            return;
        }
    }
}

/// With etcd's texts. An empty list means that the members are not known.
fn log_member_changes(before: &MemberList, after: &MemberList) {
    if after.members.is_empty() {
        return;
    }
    for added in after.members.iter().filter(|entry| before.get(entry.id).is_none()) {
        tracing::info!(
            event = "membership",
            peer_id = %added.id,
            urls = added.member.peer_urls.join(","),
            "added member"
        );
    }
    for removed in before.members.iter().filter(|entry| after.get(entry.id).is_none()) {
        tracing::info!(event = "membership", peer_id = %removed.id, peer_name = removed.member.name, "removed member");
    }
}

fn log_leader_event(membership: &Membership, event: LeaderEvent) {
    let term = membership.member.replica().term();
    // As in etcd, the first leader after a start counts too.
    if matches!(event, LeaderEvent::Elected(_) | LeaderEvent::Confirmed(_)) {
        membership.member.metrics().raft.leader_changes.inc();
    }
    match event {
        LeaderEvent::Elected(leader) => {
            tracing::info!(
                event = "leader",
                leader_id = %leader,
                peer_name = membership.member.peers().name_of(leader),
                term,
                "leader elected"
            );
        }
        LeaderEvent::Confirmed(leader) | LeaderEvent::Back(leader) => {
            tracing::info!(
                event = "leader",
                leader_id = %leader,
                peer_name = membership.member.peers().name_of(leader),
                term,
                "leader reachable"
            );
        }
        LeaderEvent::Election => tracing::info!(term, "leader election started"),
        // This member has stopped its own Raft.
        LeaderEvent::Lost if membership.member.halt().is_stopping() => {}
        LeaderEvent::Lost if membership.health.has(Condition::DiskStalled) => {
            tracing::warn!(
                event = "leader",
                term,
                reason = "disk stall",
                doc = "docs/runbooks/bad-disk.md#stalls",
                "leader lost"
            );
        }
        LeaderEvent::Lost => {
            let reason = if membership.member.replica().is_leader() { "no quorum" } else { "no heartbeat" };
            tracing::warn!(event = "leader", term, reason, doc = "docs/runbooks/quorum-loss.md", "leader lost");
        }
    }
}

//! Builds the components of a member from the bottom up, and starts their tasks. A new background job goes here.

use std::sync::Arc;

use super::data_dir;
use super::data_dir::identity::NodeIdentity;
use super::startup::replay;
use crate::api::Components;
use crate::control::{Compaction, LeadershipController, Membership, Space, compaction, membership, space};
use crate::health::{self, Health};
use crate::member::{LearnerPromotion, Member};
use crate::node::settings::Settings;
use crate::repair::{FileCheck, Scrubber, StateRepair, restore_or_keep, scrub};
use crate::requests::{Admission, Leases, Reads, Writes};

/// `has_joined` is false if this member may have to catch up before it serves.
pub fn start(member: &Arc<Member>, settings: &Settings, identity: &NodeIdentity, has_joined: bool) -> Components {
    let health = Arc::new(Health::new(member.clone(), has_joined));
    let admission = Arc::new(Admission::new(member.clone()));
    let (reads, read_rounds) = Reads::new(member.clone(), health.clone(), admission.clone());
    let (writes, [batcher, urgent_batcher]) =
        Writes::new(member.clone(), health.clone(), admission.clone(), reads.clone());
    let leases = Arc::new(Leases::new(member.clone(), health.clone(), writes.clone()));
    let leadership = Arc::new(LeadershipController::new(member.clone(), health.clone()));
    let membership = Arc::new(Membership::new(member.clone(), health.clone(), reads.clone(), writes.clone()));
    let compaction = Arc::new(Compaction::new(member.clone(), writes.clone()));
    let space = Arc::new(Space::new(member.clone(), health.clone(), writes.clone()));
    let scrubber = Arc::new(Scrubber::new(member.clone(), health.clone(), writes.clone()));
    let member = member.clone();
    let components = Components {
        member,
        health,
        admission,
        reads,
        writes,
        leases,
        leadership,
        membership,
        compaction,
        space,
        scrubber,
    };

    let halt = components.member.halt();
    halt.supervise("proposals", batcher);
    halt.supervise("urgent-proposals", urgent_batcher);
    halt.supervise("read-index", read_rounds);
    start_health_and_requests(&components, settings);
    start_control(&components, settings);
    start_repair(&components, identity.clone());
    components
}

fn start_health_and_requests(components: &Components, settings: &Settings) {
    let Components { member, health, leases, .. } = components;
    let (halt, replica, sender) = (member.halt(), member.replica(), health.clone());
    halt.supervise("detectors", health::run_detectors(health.clone()));
    halt.supervise("probes", health::run_probes(health.clone()));
    halt.supervise("reconnect-check", health::run_reconnects(health.clone(), settings.tls.clone()));
    halt.supervise_job("removal-monitor", health::run_removal(health.clone()));
    halt.supervise("quorum-check", replica.clone().run_quorum_check(member.timing().election()));
    let ranked = health.clone();
    halt.supervise("failover", replica.clone().run_failover(move || ranked.rank()));
    halt.supervise("log-retention", replica.clone().run_log_retention(move || sender.sender_problem()));
    halt.supervise("auth-flush", replay::run_auth_flush(member.clone()));
    halt.supervise_job("read-ahead", replay::read_ahead_for_replay(member.clone(), health.clone()));
    halt.supervise_job("key-count", replay::count_initial_keys(member.clone(), health.clone()));
    if !member.is_witness() {
        halt.supervise("records-check", health::run_records_check(health.clone()));
        halt.supervise("lease-expiry", leases.clone().run());
    }
}

fn start_control(components: &Components, settings: &Settings) {
    let Components { member, reads, leadership, membership, compaction, space, .. } = components;
    let halt = member.halt();
    halt.supervise("leadership", leadership.clone().run());
    halt.supervise("membership-monitor", membership::status_log::run_status_log(membership.clone()));
    halt.supervise("membership-changes", membership::run_membership_reconciler(membership.clone()));
    halt.supervise("standbys", membership::standby::run(membership.clone()));
    if settings.learners == LearnerPromotion::BecomeVoters {
        halt.supervise("learner-promotion", membership::learner_promotion::run(membership.clone()));
    }
    halt.supervise("known-peers", data_dir::known_peers::run_saving(member.clone(), settings.known_peer_urls.clone()));
    halt.supervise("disk-space", space::run(space.clone()));
    halt.supervise("space-alarm", space::alarm::run(space.clone()));
    halt.supervise("space-reclaim", space::run_space_recovery(space.clone()));
    halt.supervise("largest-prefixes", space::largest_prefixes::run(space.clone(), reads.clone()));
    halt.supervise("checkpoint-renewal", space::pinned_files::run(space.clone()));
    halt.supervise("history-rewrite", space::history_rewrite::run(space.clone()));
    halt.supervise("mvcc-gc", compaction::run_gc(compaction.clone()));
    if !member.is_witness() {
        halt.supervise_job("auto-compaction", compaction::run_auto(compaction.clone(), settings.auto_compaction));
    }
}

fn start_repair(components: &Components, identity: NodeIdentity) {
    let Components { member, health, scrubber, .. } = components;
    let (halt, owner) = (member.halt(), member.clone());
    halt.supervise("state-repair", StateRepair::new(member.clone(), health.clone()).run());
    halt.supervise("unreadable-entries", async move {
        owner.replica().clone().run_snapshot_fallback(|| restore_or_keep(&owner)).await;
    });
    let (disk, dir) = (member.disk().clone(), member.data_dir().to_owned());
    let verify_node_files = Arc::new(move || data_dir::verify_files(&*disk, &dir, &identity));
    let check = FileCheck::new(member.clone(), health.clone(), scrubber.clone(), verify_node_files);
    halt.supervise("quick-file-check", check.clone().run_quick_checks());
    halt.supervise("file-check", check.run());
    halt.supervise("scrub-markers", scrub::run_metadata_hashes(scrubber.clone()));
    if !member.is_witness() {
        halt.supervise("scrub", scrub::run(scrubber.clone()));
    }
}

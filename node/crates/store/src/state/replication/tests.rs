//! Several states, whose logs the tests connect by hand.

mod migration;
mod newest_users;

use std::sync::Arc;

use holdfast_base::rt::TestRng;
use holdfast_base::types::{FeatureLevel, LogId, Revision};
use holdfast_proto::etcdserverpb::alarm_request::AlarmAction;
use holdfast_proto::etcdserverpb::{AlarmRequest, AlarmType, PutRequest};
use holdfast_proto::log::followed_entry::Payload;
use holdfast_proto::log::outcome::Result as Answer;
use holdfast_proto::log::{Batch, Command, Decline, Demote, Follow, FollowedEntry, Idempotency, Promote};
use holdfast_proto::peer::{MemberInfo, Membership};
use holdfast_proto::v1::Fork;

use super::*;
use crate::mvcc::{self, RevisionBounds};
use crate::state::tests::random_commands::RandomRequests as _;
use crate::state::{CommittedEntry, CommittedPayload, StateMachine, command};
use crate::storage::{self, Engine, empty_engine};

struct Cluster {
    name: &'static str,
    engine: Arc<dyn Engine>,
    machine: StateMachine,
    /// From index 0 on.
    log: Vec<FollowedEntry>,
    term: u64,
    unix_ms: u64,
}

fn named(name: &str) -> Option<ReplicatedCluster> {
    Some(ReplicatedCluster { name: name.to_owned(), timeline: name.to_owned(), ..ReplicatedCluster::default() })
}

fn put(key: &'static str) -> Command {
    command::put(PutRequest { key: key.into(), ..PutRequest::default() })
}

impl Cluster {
    fn primary() -> Self {
        let mut cluster = Self::empty("a", StateMachine::default());
        cluster.set_members_level(FeatureLevel::SUPPORTED.0);
        cluster
    }

    fn empty(name: &'static str, machine: StateMachine) -> Self {
        Self { name, engine: empty_engine(), machine, log: Vec::new(), term: 1, unix_ms: 1000 }
    }

    /// Of a new primary. Its terms and its clock are far from those.
    fn secondary(name: &'static str, machine: StateMachine) -> Self {
        let mut cluster = Self { term: 1000, unix_ms: 9_000_000, ..Self::empty(name, machine) };
        cluster.set_members_level(FeatureLevel::SUPPORTED.0);
        let row = follower_of(&*Self::primary().engine.view(), named("a").unwrap()).unwrap();
        let mut batch = storage::Batch::default();
        batch.put(Column::Meta, ROW, row.encode_to_vec());
        cluster.engine.write(batch).unwrap();
        cluster
    }

    fn append(&mut self, payload: CommittedPayload, followed: Payload) -> Vec<Option<Reason>> {
        let log_id = LogId { term: self.term, index: self.log.len() as u64 };
        let mut effects = self.machine.apply(&*self.engine.view(), &[CommittedEntry { log_id, payload }]).unwrap();
        self.engine.write(effects.batch).unwrap();
        self.log.push(FollowedEntry { term: self.term, payload: Some(followed) });
        let reason = |outcome: holdfast_proto::log::Outcome| match outcome.result {
            Some(Answer::Rejection(rejection)) => Some(rejection.reason()),
            _ => None,
        };
        effects.outcomes.remove(0).into_iter().map(reason).collect()
    }

    fn set_members_level(&mut self, feature_level: u32) {
        let members = vec![MemberInfo { id: 1, feature_level, ..MemberInfo::default() }];
        let membership = Membership { members, ..Membership::default() };
        self.append(CommittedPayload::Membership(membership.clone()), Payload::Members(members_of(&membership)));
    }

    /// One entry. Returns the reasons of rejections.
    fn run(&mut self, commands: Vec<Command>) -> Vec<Option<Reason>> {
        self.unix_ms += 700;
        let batch = Batch { leader_unix_ms: self.unix_ms, commands, parts: Vec::new() };
        self.append(CommittedPayload::Commands(batch.clone()), Payload::Batch(batch.encode_to_vec().into()))
    }

    fn command(&self, change: Change) -> Command {
        command::replication_change(self.row().epoch_number(), change)
    }

    fn change(&mut self, change: Change) -> Option<Reason> {
        self.run(vec![self.command(change)])[0]
    }

    fn next_entries(&self, primary: &Self, count: usize) -> Change {
        let after_index = self.row().index();
        let entries = primary.log.iter().skip(after_index as usize + 1).take(count).cloned().collect();
        Change::Follow(Follow { after_index, entries, ..Follow::default() })
    }

    fn follow(&mut self, primary: &Self) -> Option<Reason> {
        self.change(self.next_entries(primary, usize::MAX))
    }

    fn demotion(&self, successor: &str) -> Command {
        self.command(Change::Demote(Demote { cluster: named(self.name), successor: named(successor) }))
    }

    fn promotion(&self, is_declined: bool, first_revision: Option<i64>) -> Change {
        let fork = first_revision.map(|first_revision| Fork { first_revision, ..Fork::default() });
        Change::Promote(Promote { cluster: named(self.name), after_index: self.row().index(), is_declined, fork })
    }

    fn epoch(&self) -> Epoch {
        self.row().epoch.unwrap()
    }

    fn row(&self) -> Replication {
        load(&*self.engine.view()).unwrap()
    }

    fn hash(&self) -> [u8; 32] {
        hash_replicated(&*self.engine.view()).unwrap()
    }

    fn bounds(&self) -> RevisionBounds {
        RevisionBounds::load(&*self.engine.view()).unwrap()
    }

    fn write_at_random(&mut self, rng: &mut TestRng, entries: u64) {
        for _ in 0..entries {
            self.term += u64::from(rng.one_in(10));
            let mut commands: Vec<_> = (0..3).map(|_| rng.command(self.bounds().revision.0, self.term)).collect();
            let key = vec![rng.below(9) as u8].into();
            commands[0].idempotency = rng.one_in(3).then(|| Idempotency { key, ttl_s: 5, ..Idempotency::default() });
            commands.extend(rng.one_in(20).then(|| command::raise_feature_level(FeatureLevel::SUPPORTED)));
            self.run(commands);
            if rng.one_in(20) {
                self.set_members_level(FeatureLevel::SUPPORTED.0 - rng.below(2) as u32);
            }
        }
    }

    fn collect_garbage(&self) {
        let step = || mvcc::gc_step(&*self.engine.view(), 100).unwrap();
        while Some(step()).is_some_and(|step| self.engine.write(step.batch).is_ok() && !step.done) {}
    }

    /// Returns whether the import has ended.
    fn import(&mut self, primary: &Self, steps: u64) -> bool {
        primary.collect_garbage();
        let at_base = follower_of(&*primary.engine.view(), named(primary.name).unwrap()).unwrap();
        (0..steps).any(|_| {
            let import = Change::Import(next_import(&*self.engine.view(), &*primary.engine.view(), &at_base).unwrap());
            assert_eq!(self.change(import.clone()), None);
            assert_eq!(self.change(import), Some(Reason::ReplicationRejected), "a repeated step");
            self.row().seeding().is_none()
        })
    }
}

fn pair() -> (Cluster, Cluster) {
    (Cluster::primary(), Cluster::secondary("b", StateMachine::default()))
}

const REJECTED: Option<Reason> = Some(Reason::ReplicationRejected);
const NOT_PRIMARY: Option<Reason> = Some(Reason::NotPrimary);

#[test]
fn secondary_equals_its_primary_whatever_it_is_sent_itself() {
    for seed in 0..100 {
        let (mut rng, (mut a, mut b)) = (TestRng::new(seed), pair());
        let mut witness = Cluster::secondary("b", StateMachine { is_witness: true, ..StateMachine::default() });
        a.write_at_random(&mut rng, 40);
        while b.row().index() + 1 < a.log.len() as u64 {
            let follow = b.command(b.next_entries(&a, 1 + rng.index(4)));
            let own = rng.command(b.bounds().revision.0, b.term);
            let commands = vec![follow.clone(), own, follow, command::raise_feature_level(FeatureLevel::SUPPORTED)];
            witness.run(commands.clone());
            let rejections = b.run(commands);
            assert!(rejections[0].or(rejections[2]).is_some(), "seed {seed}: applied twice");
        }
        assert!(a.hash() == b.hash(), "seed {seed}");
        assert_eq!(witness.row(), b.row(), "seed {seed}");
    }
}

#[test]
fn import_leads_to_the_base_also_if_that_changes_meanwhile() {
    for seed in 0..150 {
        let (mut rng, (mut a, mut b)) = (TestRng::new(seed), pair());
        a.write_at_random(&mut rng, 15);
        b.follow(&a);
        for steps in [rng.below(12), rng.below(12), u64::MAX] {
            let entries = rng.between(1, 12);
            a.write_at_random(&mut rng, entries);
            if !b.import(&a, steps) && steps > 0 {
                assert_eq!([b.follow(&a), b.change(b.promotion(false, Some(1 << 40)))], [REJECTED; 2]);
            }
        }
        assert!(a.hash() == b.hash(), "seed {seed}");
        a.write_at_random(&mut rng, 15);
        b.follow(&a);
        [&a, &b].into_iter().for_each(Cluster::collect_garbage);
        let rows = |cluster: &Cluster| crate::state::tests::rows(&*cluster.engine.view(), Column::Versions);
        assert!(a.hash() == b.hash() && rows(&a) == rows(&b), "seed {seed}");
        let authors = |cluster: &Cluster| {
            let (view, revs) = (cluster.engine.view(), crate::state::tests::rows(&*a.engine.view(), Column::History));
            let revs = revs.into_iter().map(|(rev, _)| mvcc::EventRevision::decode(&rev).unwrap());
            revs.map(|rev| mvcc::versions::encoded_author(&*view, rev).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(authors(&a), authors(&b), "seed {seed}");
    }
}

#[test]
fn planned_switch_has_one_writer_and_reverses() {
    let ((mut a, mut b), mut c) = (pair(), Cluster::secondary("c", StateMachine::default()));
    assert_eq!(b.change(b.promotion(false, None)), REJECTED);
    assert_eq!(a.run(vec![put("1"), a.demotion("b"), put("2")]), [None, None, NOT_PRIMARY]);
    assert_eq!(a.run(vec![put("3"), a.demotion("c")]), [NOT_PRIMARY, REJECTED]);
    assert_eq!([b.follow(&a), c.follow(&a)], [None; 2]);
    for (cluster, is_declined) in [(&mut a, false), (&mut b, true)] {
        assert_eq!(cluster.change(cluster.promotion(is_declined, None)), REJECTED);
    }
    assert_eq!(c.change(c.promotion(false, None)), REJECTED);
    let late = b.command(Change::Decline(Decline {}));
    assert_eq!(b.run(vec![b.command(b.promotion(false, None)), put("4")]), [None, NOT_PRIMARY]);
    assert_eq!(b.run(vec![late, put("5")]), [REJECTED, None]);
    for secondary in [&mut a, &mut c] {
        assert_eq!([secondary.change(Change::Enter(b.epoch())), secondary.follow(&b)], [None; 2]);
        assert!(secondary.hash() == b.hash() && secondary.bounds().revision == Revision(3));
    }
}

#[test]
fn successor_that_has_declined_is_not_promoted_and_follows_on() {
    let (mut a, mut b) = pair();
    a.run(vec![a.demotion("b")]);
    assert_eq!(b.change(Change::Decline(Decline {})), None, "before it has seen the demotion");
    assert_eq!([a.change(a.promotion(true, None)), a.run(vec![put("1")])[0]], [None; 2]);
    b.follow(&a);
    assert_eq!(b.change(b.promotion(false, None)), REJECTED);
    b.change(Change::Enter(a.epoch()));
    a.run(vec![a.demotion("b")]);
    assert_eq!([b.follow(&a), b.change(b.promotion(false, None))], [None; 2]);
    assert!(a.hash() == b.hash());
}

#[test]
fn forced_promotion_jumps_and_supersedes_what_is_beyond_the_fork() {
    let ((mut a, mut b), mut c) = (pair(), Cluster::secondary("c", StateMachine::default()));
    a.run(vec![put("kept")]);
    b.follow(&a);
    c.follow(&a);
    a.run(vec![put("lost")]);
    assert_eq!(b.change(b.promotion(false, Some(500))), None);
    assert_eq!(b.bounds(), RevisionBounds { revision: Revision(500), compacted: Some(Revision(500)) });
    assert!(c.change(Change::Enter(b.epoch())).is_none() && c.hash() == b.hash());
    assert_eq!([b.change(Change::Supersede(b.epoch())), c.change(Change::Supersede(b.epoch()))], [REJECTED; 2]);
    assert_eq!([a.change(Change::Supersede(b.epoch())), a.run(vec![put("late")])[0]], [None, NOT_PRIMARY]);
    assert_eq!([a.change(Change::Enter(b.epoch())), a.change(a.promotion(false, Some(500)))], [REJECTED; 2]);
    // The later forced promotion counts, and no secondary of the other can continue with it.
    assert_eq!([a.change(a.promotion(false, Some(900))), b.change(Change::Supersede(a.epoch()))], [None; 2]);
    assert_eq!(c.change(Change::Enter(a.epoch())), REJECTED);
}

#[test]
fn own_alarm_and_missing_level_pause_a_secondary() {
    let (mut a, mut b) = pair();
    let alarm = |action: AlarmAction| {
        command::alarm(AlarmRequest { action: action.into(), member_id: 1, alarm: AlarmType::Nospace.into() })
    };
    a.run(vec![put("1")]);
    a.run(vec![put("2"), command::raise_feature_level(FeatureLevel::SUPPORTED)]);
    b.run(vec![alarm(AlarmAction::Activate)]);
    assert_eq!(b.follow(&a), Some(Reason::NoSpace));
    b.run(vec![alarm(AlarmAction::Deactivate)]);
    b.set_members_level(FeatureLevel::SUPPORTED.0 - 1);
    assert_eq!([b.follow(&a), b.follow(&a)], [None, Some(Reason::FeatureLevelUnsupported)]);
    assert_eq!(b.bounds().revision, Revision(2));
    b.set_members_level(FeatureLevel::SUPPORTED.0);
    assert!(b.follow(&a).is_none() && a.hash() == b.hash());
}

#[test]
fn restore_of_a_secondary_stops_inside_a_followed_entry() {
    let (mut a, b) = pair();
    a.run(vec![put("1"), put("2"), put("3")]);
    let batch = Batch { commands: vec![b.command(b.next_entries(&a, 1))], ..Batch::default() };
    let entry = CommittedEntry { log_id: LogId { term: b.term, index: 1 }, payload: CommittedPayload::Commands(batch) };
    assert_eq!(b.machine.apply_until(&*b.engine.view(), &[entry], Revision(3)).unwrap().revision, Revision(3));
}

#[test]
fn command_that_no_primary_can_have_applied_stops_no_member() {
    let (mut a, mut b) = pair();
    let empty =
        Command { request: Some(Request::ReplicationChange(ReplicationChange::default())), ..Command::default() };
    let batch = Batch { commands: vec![empty, Command::default(), put("1")], ..Batch::default() };
    a.log.push(FollowedEntry { term: 1, payload: Some(Payload::Batch(batch.encode_to_vec().into())) });
    assert_eq!((b.follow(&a), b.bounds().revision), (None, Revision(2)));
}

//! Raft with corrupt log entries, as a state machine for a model checker.
//!
//! Each message may arrive late: a vote long before its candidate notices that it leads, an append after newer ones, an
//! answer after its sender has moved on. An entry of the leader's term counts as committed as soon as a majority has
//! synced it, whether or not the leader knows.
//!
//! With [`Limits::has_notices`], a leader sends entries before it has synced them, and may crash meanwhile. It notifies
//! followers of its syncs, and they commit by themselves (`node/src/raft/transport/early_commit.rs`).

use std::collections::BTreeMap;

use holdfast_base::types::LogId;
use holdfast_node::raft::early_commit;
use holdfast_node::repair::{EntryCopy, is_uncommitted};
use stateright::{Model, Property};

const MEMBERS_MAX: usize = 5;
/// Raft's leader completeness: no committed entry is lost.
pub const COMPLETE_LEADERS: &str = "leaders have all committed entries";
pub const CURRENT_READS: &str = "read indexes cover the entries that followers have committed";

/// What may happen in one run.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub members: usize,
    /// In a log.
    pub entries: usize,
    pub terms: u8,
    pub corruptions: u8,
    pub drops: u8,
    /// Only with three members.
    pub has_notices: bool,
}

/// A mistake in a rule, which the checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// One member less than a majority is enough.
    CountedOneShort,
    PurgedCountsAsAbsent,
    CorruptCountsAsAbsent,
    /// Members answer without saving the vote.
    AnswersWithoutVote,
    /// The entry is dropped although the member has accepted a later term.
    DropsInLaterTerm,
    /// A read index is only the leader's commit index.
    ReadIgnoresNotices,
    NoticeBeforeSync,
    /// A follower commits an entry of an earlier term.
    CountsEarlierTerm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Entry {
    term: u8,
    is_corrupt: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Role {
    Follower,
    /// With the members that voted for it.
    Candidate([bool; MEMBERS_MAX]),
    /// With the number of entries that each follower has acknowledged.
    Leader([usize; MEMBERS_MAX]),
}

/// A member's question about its first corrupt entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Inquiry {
    index: usize,
    entry_term: u8,
    term: u8,
    /// Members that have saved the vote.
    voted: [bool; MEMBERS_MAX],
    copies: [Option<EntryCopy>; MEMBERS_MAX],
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    term: u8,
    voted_for: usize,
    role: Role,
    log: Vec<Entry>,
    /// Number of entries that are applied and purged.
    purged: usize,
    inquiry: Option<Inquiry>,
    /// The last entries of a leader that a crash would lose.
    unsynced: usize,
    /// Entries in the newest notice of this term, sent or received.
    notified: usize,
    /// Entries that a follower has acknowledged in this term.
    acknowledged: usize,
}

/// A committed entry, and the term of the leader that committed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Committed {
    entry_term: u8,
    leader_term: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster {
    members: Vec<Member>,
    committed: Vec<Committed>,
    /// Entries that a follower has committed by itself.
    committed_early: usize,
    corruptions: u8,
    drops: u8,
}

/// The number is the member that acts. In messages, `to` receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    Campaign(usize),
    /// For the candidate `to`.
    Vote {
        from: usize,
        to: usize,
    },
    Lead(usize),
    Propose(usize),
    Sync(usize),
    Crash(usize),
    Notify {
        from: usize,
        to: usize,
    },
    CommitEarly(usize),
    /// The leader's first `entries` entries.
    Append {
        from: usize,
        to: usize,
        entries: usize,
    },
    Purge(usize),
    /// Found when the member starts.
    Corrupt {
        member: usize,
        index: usize,
    },
    /// From another log, or with a snapshot.
    Restore {
        from: usize,
        to: usize,
    },
    Inquire(usize),
    /// Saves the vote that `to` requests.
    Promise {
        from: usize,
        to: usize,
    },
    Answer {
        from: usize,
        to: usize,
    },
    Drop(usize),
}

impl Member {
    fn new(id: usize) -> Self {
        let role = if id == 0 { Role::Leader([0; MEMBERS_MAX]) } else { Role::Follower };
        let (log, inquiry) = (Vec::new(), None);
        Self { term: 1, voted_for: 0, role, log, purged: 0, inquiry, unsynced: 0, notified: 0, acknowledged: 0 }
    }

    fn synced(&self) -> usize {
        self.log.len() - self.unsynced
    }

    fn crash(&mut self) {
        self.log.truncate(self.synced());
        (self.role, self.inquiry) = (Role::Follower, None);
        (self.unsynced, self.notified, self.acknowledged) = (0, 0, 0);
    }

    fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    fn first_corrupt(&self) -> Option<usize> {
        self.log.iter().position(|entry| entry.is_corrupt)
    }

    fn last(&self) -> (u8, usize) {
        (self.log.last().map_or(0, |entry| entry.term), self.log.len())
    }

    fn can_vote(&self, term: u8, candidate: usize) -> bool {
        self.term < term || (self.term == term && self.voted_for == candidate)
    }

    /// Syncs the log too. Ends an inquiry, unless that is the mistake to find.
    fn save_vote(&mut self, term: u8, voted_for: usize, mistake: Option<Mistake>) {
        if mistake != Some(Mistake::DropsInLaterTerm) {
            self.inquiry = None;
        }
        (self.term, self.voted_for, self.role) = (term, voted_for, Role::Follower);
        (self.unsynced, self.notified, self.acknowledged) = (0, 0, 0);
    }

    /// As a follower: truncates only entries in conflict. Corrupt ones count as equal.
    fn accept(&mut self, entries: &[Entry]) {
        let equal = self.log.iter().zip(entries).take_while(|(own, sent)| own.term == sent.term).count();
        if equal < entries.len() {
            self.log.truncate(equal);
            self.log.extend(&entries[equal..]);
        }
    }

    fn install_snapshot(&mut self, entries: &[Entry]) {
        self.accept(entries);
        self.log[..entries.len()].copy_from_slice(entries);
        self.purged = self.purged.max(entries.len());
    }

    fn copy_of(&self, index: usize, entry_term: u8) -> EntryCopy {
        let id = |term: u8| LogId { term: term.into(), index: index as u64 };
        let found = self.log.get(index);
        let covered = self.purged.checked_sub(1).map(|last| last as u64);
        let is_corrupt = found.is_some_and(|entry| entry.is_corrupt);
        EntryCopy::classify(id(entry_term), covered, found.map(|entry| id(entry.term)), is_corrupt)
    }
}

/// The checker's input.
#[derive(Clone, Copy, Debug)]
pub struct LogRepair {
    pub limits: Limits,
    pub mistake: Option<Mistake>,
    /// How every run begins, to reach the interesting states of a larger cluster.
    pub beginning: &'static [Action],
}

impl LogRepair {
    fn own_actions(&self, cluster: &Cluster, id: usize, actions: &mut Vec<Action>) {
        let (member, limits) = (&cluster.members[id], &self.limits);
        let is_intact = member.first_corrupt().is_none();
        if !member.is_leader() && is_intact && member.term < limits.terms {
            actions.push(Action::Campaign(id));
        }
        if let Role::Candidate(votes) = member.role
            && self.is_majority(&votes)
        {
            actions.push(Action::Lead(id));
        }
        if member.is_leader() && member.log.len() < limits.entries {
            actions.push(Action::Propose(id));
        }
        if member.unsynced > 0 {
            actions.extend([Action::Sync(id), Action::Crash(id)]);
        }
        if !member.is_leader() && member.notified > 0 && is_intact {
            actions.push(Action::CommitEarly(id));
        }
        if member.purged < purgeable(cluster, member) {
            actions.push(Action::Purge(id));
        }
        if cluster.corruptions < limits.corruptions {
            let whole = (member.purged..member.synced()).filter(|index| !member.log[*index].is_corrupt);
            actions.extend(whole.map(|index| Action::Corrupt { member: id, index }));
        }
        if !is_intact && cluster.drops < limits.drops && newest_term(cluster) < limits.terms {
            actions.push(Action::Inquire(id));
        }
        if member.inquiry.is_some_and(|inquiry| self.may_drop(&inquiry)) {
            actions.push(Action::Drop(id));
        }
    }

    fn messages(&self, cluster: &Cluster, (from, to): (usize, usize), actions: &mut Vec<Action>) {
        let (sender, receiver) = (&cluster.members[from], &cluster.members[to]);
        if matches!(receiver.role, Role::Candidate(_))
            && sender.can_vote(receiver.term, to)
            && sender.last() <= receiver.last()
        {
            actions.push(Action::Vote { from, to });
        }
        if sender.is_leader() && receiver.term <= sender.term {
            actions.extend((1..=sender.log.len()).map(|entries| Action::Append { from, to, entries }));
        }
        if self.limits.has_notices && sender.is_leader() && receiver.term == sender.term && receiver.acknowledged > 0 {
            actions.push(Action::Notify { from, to });
        }
        if receiver.first_corrupt().is_some() {
            actions.push(Action::Restore { from, to });
        }
        if let Some(inquiry) = &receiver.inquiry {
            let has_promised = inquiry.voted[from] || self.mistake == Some(Mistake::AnswersWithoutVote);
            if !has_promised && sender.can_vote(inquiry.term, to) {
                actions.push(Action::Promise { from, to });
            }
            if has_promised && inquiry.copies[from].is_none() {
                actions.push(Action::Answer { from, to });
            }
        }
    }

    fn is_majority(&self, members: &[bool]) -> bool {
        members.iter().filter(|is_in| **is_in).count() > self.limits.members / 2
    }

    fn may_drop(&self, inquiry: &Inquiry) -> bool {
        let copies = inquiry.copies.iter().enumerate().filter_map(|(id, copy)| Some((id as u64, (*copy)?)));
        let mut copies: BTreeMap<u64, EntryCopy> = copies.collect();
        let mut count_as_absent = |wrong: EntryCopy| {
            copies.values_mut().filter(|copy| **copy == wrong).for_each(|copy| *copy = EntryCopy::Absent);
        };
        match self.mistake {
            Some(Mistake::PurgedCountsAsAbsent) => count_as_absent(EntryCopy::Covered),
            Some(Mistake::CorruptCountsAsAbsent) => count_as_absent(EntryCopy::Corrupt),
            Some(Mistake::CountedOneShort) => {
                let other = (0..self.limits.members as u64).find(|id| copies.get(id) != Some(&EntryCopy::Absent));
                copies.extend(other.map(|id| (id, EntryCopy::Absent)));
            }
            _ => {}
        }
        is_uncommitted(&[(0..self.limits.members as u64).collect()], &copies)
    }

    fn append(&self, cluster: &mut Cluster, (from, to): (usize, usize), entries: usize) {
        let leader = cluster.members[from].clone();
        let follower = &mut cluster.members[to];
        if (follower.term, follower.voted_for) != (leader.term, from) {
            follower.save_vote(leader.term, from, self.mistake);
        }
        follower.role = Role::Follower;
        if follower.log.len() < leader.purged {
            follower.install_snapshot(&leader.log[..leader.purged]);
        }
        follower.accept(&leader.log[..entries]);
        if self.limits.has_notices {
            follower.acknowledged = follower.acknowledged.max(entries);
        }
        let Role::Leader(acknowledged) = &mut cluster.members[from].role else { return };
        acknowledged[to] = acknowledged[to].max(entries);
        self.count_copies(cluster, from);
    }

    /// Commits the entries of a leader that a majority has synced.
    fn count_copies(&self, cluster: &mut Cluster, id: usize) {
        let leader = cluster.members[id].clone();
        let Role::Leader(acknowledged) = &mut cluster.members[id].role else { return };
        acknowledged[id] = leader.synced();
        let is_committed = |end: &usize| {
            leader.log[end - 1].term == leader.term && self.is_majority(&acknowledged.map(|entries| entries >= *end))
        };
        let committed = (1..=leader.log.len()).rev().find(is_committed).unwrap_or(0);
        // Who has committed entries does not matter any more: fewer states.
        *acknowledged = acknowledged.map(|entries| entries.max(committed));
        acknowledged[id] = 0;
        commit(cluster, &leader, committed);
    }

    fn notify(&self, cluster: &mut Cluster, from: usize, to: usize) {
        let leader = &cluster.members[from];
        let entries = if self.mistake == Some(Mistake::NoticeBeforeSync) { leader.log.len() } else { leader.synced() };
        cluster.members[from].notified = entries;
        cluster.members[to].notified = entries;
    }

    fn commit_early(&self, cluster: &mut Cluster, id: usize) -> Option<()> {
        let follower = cluster.members[id].clone();
        // An entry that the follower lacks follows all of its own.
        let last_of = |entries: usize| {
            let term = follower.log[..follower.acknowledged].get(entries - 1).map_or(follower.term, |entry| entry.term);
            LogId { term: term.into(), index: entries as u64 }
        };
        let (acknowledged, notified) = (last_of(follower.acknowledged), last_of(follower.notified));
        let last = match self.mistake {
            Some(Mistake::CountsEarlierTerm) => acknowledged.min(notified),
            _ => early_commit(follower.term.into(), acknowledged, notified)?,
        };
        commit(cluster, &follower, last.index as usize);
        cluster.committed_early = cluster.committed_early.max(last.index as usize);
        Some(())
    }

    /// The lowest read index of each leader that a majority would confirm.
    fn read_indexes<'a>(&'a self, cluster: &'a Cluster) -> impl Iterator<Item = usize> + 'a {
        cluster.members.iter().filter(|member| member.is_leader()).filter_map(|leader| {
            let may_confirm: Vec<_> = cluster.members.iter().map(|member| member.term <= leader.term).collect();
            // It serves no read before it has committed its first entry, and may know of no further commit.
            let known = 1 + leader.log.iter().position(|entry| entry.term == leader.term)?;
            let notified = if self.mistake == Some(Mistake::ReadIgnoresNotices) { 0 } else { leader.notified };
            // It may leave out what no follower has synced, if they answer in its term.
            let followers = cluster.members.iter().filter(|member| member.term >= leader.term && *member != leader);
            let synced = followers.map(|member| if member.term == leader.term { member.synced() } else { usize::MAX });
            self.is_majority(&may_confirm).then_some(known.max(notified.min(synced.max().unwrap_or(0))))
        })
    }

    fn inquire(&self, cluster: &mut Cluster, id: usize) {
        let term = newest_term(cluster) + 1;
        let member = &mut cluster.members[id];
        member.save_vote(term, id, self.mistake);
        let Some(index) = member.first_corrupt() else { return };
        let (mut copies, voted) = ([None; MEMBERS_MAX], [false; MEMBERS_MAX]);
        copies[id] = Some(EntryCopy::Corrupt);
        member.inquiry = Some(Inquiry { index, entry_term: member.log[index].term, term, voted, copies });
    }
}

/// Commits the first `entries` of the member's log, in its term.
fn commit(cluster: &mut Cluster, member: &Member, entries: usize) {
    for entry in member.log[..entries].iter().skip(cluster.committed.len()) {
        cluster.committed.push(Committed { entry_term: entry.term, leader_term: member.term });
    }
}

/// Members learn it from one another's answers.
fn newest_term(cluster: &Cluster) -> u8 {
    cluster.members.iter().map(|member| member.term).max().unwrap_or(0)
}

/// The committed entries that the member can have applied.
fn purgeable(cluster: &Cluster, member: &Member) -> usize {
    let is_applied = |(own, committed): &(&Entry, &Committed)| !own.is_corrupt && own.term == committed.entry_term;
    member.log[..member.synced()].iter().zip(&cluster.committed).take_while(is_applied).count()
}

fn restore(cluster: &mut Cluster, from: usize, to: usize) {
    let source = cluster.members[from].clone();
    let damaged = &mut cluster.members[to];
    for (own, other) in damaged.log.iter_mut().zip(&source.log).skip(source.purged) {
        own.is_corrupt &= own.term != other.term || other.is_corrupt;
    }
    if damaged.first_corrupt().is_some_and(|first| first < source.purged) {
        damaged.install_snapshot(&source.log[..source.purged]);
    }
}

fn leaders_have_committed_entries(cluster: &Cluster) -> bool {
    cluster.members.iter().filter(|member| member.is_leader()).all(|leader| {
        let earlier = cluster.committed.iter().take_while(|committed| committed.leader_term < leader.term);
        let mut pairs = earlier.enumerate().map(|(index, committed)| (leader.log.get(index), committed.entry_term));
        pairs.all(|(entry, term)| entry.is_some_and(|entry| entry.term == term))
    })
}

impl Model for LogRepair {
    type State = Cluster;
    type Action = Action;

    /// The first member leads in term 1.
    fn init_states(&self) -> Vec<Cluster> {
        let members = (0..self.limits.members).map(Member::new).collect();
        let empty = Cluster { members, committed: Vec::new(), committed_early: 0, corruptions: 0, drops: 0 };
        let begun = self.beginning.iter().try_fold(empty, |cluster, action| self.next_state(&cluster, *action));
        begun.into_iter().collect()
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Action>) {
        for id in 0..self.limits.members {
            self.own_actions(cluster, id, actions);
            for other in (0..self.limits.members).filter(|other| *other != id) {
                self.messages(cluster, (id, other), actions);
            }
        }
    }

    fn next_state(&self, before: &Cluster, action: Action) -> Option<Cluster> {
        let mut cluster = before.clone();
        match action {
            Action::Campaign(id) => {
                let member = &mut cluster.members[id];
                member.save_vote(member.term + 1, id, self.mistake);
                let mut votes = [false; MEMBERS_MAX];
                votes[id] = true;
                member.role = Role::Candidate(votes);
            }
            Action::Vote { from, to } => {
                let term = cluster.members[to].term;
                cluster.members[from].save_vote(term, to, self.mistake);
                let Role::Candidate(votes) = &mut cluster.members[to].role else { return None };
                votes[from] = true;
                if self.is_majority(votes) {
                    // Which members they are does not matter any more: fewer states.
                    *votes = [true; MEMBERS_MAX];
                }
            }
            Action::Lead(id) => cluster.members[id].role = Role::Leader([0; MEMBERS_MAX]),
            Action::Propose(id) => {
                let leader = &mut cluster.members[id];
                leader.log.push(Entry { term: leader.term, is_corrupt: false });
                leader.unsynced += usize::from(self.limits.has_notices);
            }
            Action::Sync(id) => {
                cluster.members[id].unsynced -= 1;
                self.count_copies(&mut cluster, id);
            }
            Action::Crash(id) => cluster.members[id].crash(),
            Action::Notify { from, to } => self.notify(&mut cluster, from, to),
            Action::CommitEarly(id) => self.commit_early(&mut cluster, id)?,
            Action::Append { from, to, entries } => self.append(&mut cluster, (from, to), entries),
            Action::Purge(id) => cluster.members[id].purged = purgeable(before, &before.members[id]),
            Action::Corrupt { member, index } => {
                let member = &mut cluster.members[member];
                member.log[index].is_corrupt = true;
                member.crash();
                cluster.corruptions += 1;
            }
            Action::Restore { from, to } => restore(&mut cluster, from, to),
            Action::Inquire(id) => self.inquire(&mut cluster, id),
            Action::Promise { from, to } => {
                let inquiry = cluster.members[to].inquiry.as_mut()?;
                inquiry.voted[from] = true;
                let term = inquiry.term;
                cluster.members[from].save_vote(term, to, self.mistake);
            }
            Action::Answer { from, to } => {
                let inquiry = before.members[to].inquiry?;
                let copy = before.members[from].copy_of(inquiry.index, inquiry.entry_term);
                cluster.members[to].inquiry.as_mut()?.copies[from] = Some(copy);
            }
            Action::Drop(id) => {
                let member = &mut cluster.members[id];
                let index = member.inquiry.take()?.index;
                member.log.truncate(index.max(member.purged));
                cluster.drops += 1;
            }
        }
        (cluster != *before).then_some(cluster)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(COMPLETE_LEADERS, |_, cluster| leaders_have_committed_entries(cluster)),
            Property::always(CURRENT_READS, |model: &Self, cluster: &Cluster| {
                model.read_indexes(cluster).all(|index| index >= cluster.committed_early)
            }),
        ];
        if self.limits.drops > 0 {
            properties.push(Property::sometimes(
                "a member leads after an entry was dropped",
                |_, cluster: &Cluster| {
                    cluster.drops > 0 && cluster.members.iter().any(|member| member.is_leader() && member.term > 2)
                },
            ));
        }
        if self.limits.has_notices {
            properties.push(Property::sometimes("a member leads after an early commit", |_, cluster: &Cluster| {
                cluster.committed_early > 0 && cluster.members[1..].iter().any(Member::is_leader)
            }));
        }
        properties
    }
}

//! Raft safety across members, checked at each event.
//!
//! ```text
//!   one leader per term    no two members have a vote for themselves that a quorum confirmed
//!   no lost vote           a member's log opens with a vote no older than its last one
//!   no lost entries        it opens with all entries it acknowledged, unless a leader truncated them
//!   no false corruption    it opens without corrupt entries, unless the test corrupted its disk
//!   final truncation       it does not end with a truncated entry
//!   log matching           one content for each <term, index>
//!   final commits          one entry for each index, on every member that applies it
//!   equal histories        no comparison of members finds a difference
//! ```

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use holdfast_base::env::safety_events::SafetyEvent;
use holdfast_base::types::{LogId, MemberId, Vote};

/// The first violations are sufficient to find the cause.
const VIOLATIONS_MAX: usize = 20;

#[derive(Debug, Default)]
pub struct RaftSafetyChecker {
    members: BTreeMap<MemberId, Member>,
    /// By term.
    leaders: BTreeMap<u64, MemberId>,
    contents: BTreeMap<LogId, u32>,
    /// By index.
    applied: BTreeMap<u64, (LogId, u32)>,
    /// Members whose disk the test has corrupted.
    corrupted: BTreeSet<MemberId>,
    violations: Vec<String>,
}

#[derive(Clone, Debug, Default)]
struct Member {
    vote: Option<Vote>,
    /// One past the last index that must still be there.
    acknowledged_end: u64,
    /// Terms by index.
    on_disk: BTreeMap<u64, u64>,
    /// Truncated and not written again.
    truncated: BTreeSet<LogId>,
}

impl Member {
    /// Compares the opened log with what the member guaranteed before.
    fn check_opened(&self, id: MemberId, vote: Option<Vote>, last: Option<LogId>) -> Result<(), String> {
        // A lost `committed` flag is harmless: the leader's next message restores it.
        let kept = self.vote.map(|before| Vote { committed: false, ..before });
        if let Some(before) = kept.filter(|kept| is_vote_lost(*kept, vote)) {
            return Err(format!("vote lost: member {id} voted {before:?}, its log opens with {vote:?}"));
        }
        let end = end_index(last);
        if end < self.acknowledged_end {
            let last = self.acknowledged_end - 1;
            return Err(format!("acknowledged entry lost: member {id}, entry {last}"));
        }
        if let Some(last) = last.filter(|last| self.truncated.contains(last)) {
            return Err(format!("truncated entry came back: member {id}, entry {last}"));
        }
        Ok(())
    }

    fn truncate(&mut self, after: Option<LogId>) {
        let gone = self.on_disk.split_off(&end_index(after));
        self.truncated.extend(gone.into_iter().map(|(index, term)| LogId { term, index }));
    }
}

impl RaftSafetyChecker {
    /// The error describes the violated rule.
    pub fn observe(&mut self, member: MemberId, event: SafetyEvent) -> Result<(), String> {
        let kept = self.check(member, event);
        if let Err(what) = &kept
            && self.violations.len() < VIOLATIONS_MAX
        {
            self.violations.push(what.clone());
        }
        kept
    }

    /// From now on, this member's log may have corrupt entries.
    pub fn expect_corruption(&mut self, member: MemberId) {
        self.corrupted.insert(member);
    }

    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    fn check(&mut self, id: MemberId, event: SafetyEvent) -> Result<(), String> {
        let member = self.members.entry(id).or_default();
        match event {
            SafetyEvent::Opened { corrupt_entries: 1.., .. } if !self.corrupted.contains(&id) => {
                Err(format!("false corruption: member {id} opens its log with corrupt entries after a crash"))
            }
            SafetyEvent::Opened { vote, last, .. } => member.check_opened(id, vote, last),
            SafetyEvent::Voted { vote } => {
                if let Some(before) = member.vote.filter(|before| is_vote_lost(*before, Some(vote))) {
                    return Err(format!("double vote: member {id}, {before:?} then {vote:?}"));
                }
                member.vote = Some(vote);
                self.record_leader(id, vote)
            }
            SafetyEvent::Appended { log_id, checksum } => {
                member.on_disk.insert(log_id.index, log_id.term);
                member.truncated.remove(&log_id);
                match self.contents.entry(log_id) {
                    Entry::Occupied(known) if *known.get() != checksum => {
                        Err(format!("log mismatch: member {id} has another entry at {log_id}"))
                    }
                    known => {
                        known.or_insert(checksum);
                        Ok(())
                    }
                }
            }
            SafetyEvent::Acknowledged { last } => {
                member.acknowledged_end = last.index + 1;
                Ok(())
            }
            SafetyEvent::Truncated { after } => {
                member.acknowledged_end = member.acknowledged_end.min(end_index(after));
                Ok(())
            }
            SafetyEvent::TruncationSynced { after } => {
                member.truncate(after);
                Ok(())
            }
            SafetyEvent::Applied { log_id, checksum } => match self.applied.entry(log_id.index) {
                Entry::Occupied(known) if *known.get() != (log_id, checksum) => Err(format!(
                    "applied entries differ: member {id} applies {log_id}, another applied {}",
                    known.get().0
                )),
                known => {
                    known.or_insert((log_id, checksum));
                    Ok(())
                }
            },
            SafetyEvent::Replaced { log_id } => match self.applied.get(&log_id.index) {
                Some((known, _)) if *known != log_id => {
                    Err(format!("snapshot mismatch: member {id} gets a state up to {log_id}, another applied {known}"))
                }
                _ => Ok(()),
            },
            SafetyEvent::HistoryDiffers { revision } => {
                Err(format!("histories differ: member {id} compared them up to revision {revision}"))
            }
        }
    }

    fn record_leader(&mut self, id: MemberId, vote: Vote) -> Result<(), String> {
        if !vote.committed || vote.node != id.0 {
            return Ok(());
        }
        match *self.leaders.entry(vote.term).or_insert(id) {
            leader if leader == id => Ok(()),
            leader => Err(format!("two leaders: members {leader} and {id} in term {}", vote.term)),
        }
    }
}

/// Within a term only one change is valid: after voting for one candidate, a member may learn that another was elected.
fn is_vote_lost(before: Vote, now: Option<Vote>) -> bool {
    let Some(now) = now else { return true };
    let changed = (before.node, before.committed) != (now.node, now.committed);
    now.term < before.term || now.term == before.term && changed && (before.committed || !now.committed)
}

fn end_index(last: Option<LogId>) -> u64 {
    last.map_or(0, |last| last.index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: MemberId = MemberId(1);
    const B: MemberId = MemberId(2);

    fn at(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    fn vote(term: u64, node: u64, committed: bool) -> Vote {
        Vote { term, node, committed }
    }

    fn has_violation(events: &[(MemberId, SafetyEvent)]) -> bool {
        let mut checker = RaftSafetyChecker::default();
        let (last, before) = events.split_last().unwrap();
        for (member, event) in before {
            checker.observe(*member, *event).unwrap();
        }
        checker.observe(last.0, last.1).is_err()
    }

    #[test]
    fn vote_is_unique_per_term_and_persistent() {
        let voted = |vote| (A, SafetyEvent::Voted { vote });
        let opened = |vote| (A, SafetyEvent::Opened { vote, last: None, corrupt_entries: 0 });
        assert!(!has_violation(&[voted(vote(3, 1, false)), voted(vote(3, 2, true)), voted(vote(4, 1, false))]));
        assert!(has_violation(&[voted(vote(3, 1, false)), voted(vote(3, 2, false))]));
        assert!(has_violation(&[voted(vote(3, 1, false)), voted(vote(2, 1, true))]));
        assert!(!has_violation(&[voted(vote(3, 1, false)), opened(Some(vote(3, 1, false)))]));
        assert!(!has_violation(&[voted(vote(3, 1, true)), opened(Some(vote(3, 1, false)))]));
        assert!(has_violation(&[voted(vote(3, 1, true)), opened(Some(vote(3, 2, false)))]));
        assert!(has_violation(&[voted(vote(3, 1, true)), opened(Some(vote(3, 1, false))), voted(vote(3, 2, false))]));
        assert!(has_violation(&[voted(vote(3, 1, false)), opened(Some(vote(2, 1, false)))]));
        assert!(has_violation(&[voted(vote(3, 1, false)), opened(None)]));
    }

    #[test]
    fn term_has_at_most_one_leader() {
        let leads = |member: MemberId| (member, SafetyEvent::Voted { vote: vote(3, member.0, true) });
        assert!(!has_violation(&[leads(A), (B, SafetyEvent::Voted { vote: vote(3, 1, true) })]));
        assert!(has_violation(&[leads(A), leads(B)]));
    }

    #[test]
    fn acknowledged_entries_persist_unless_truncated() {
        let acknowledged = (A, SafetyEvent::Acknowledged { last: at(1, 5) });
        let opened = |last| (A, SafetyEvent::Opened { vote: None, last, corrupt_entries: 0 });
        assert!(!has_violation(&[acknowledged, opened(Some(at(1, 5)))]));
        assert!(has_violation(&[acknowledged, opened(Some(at(1, 4)))]));
        assert!(has_violation(&[acknowledged, opened(None)]));
        assert!(!has_violation(&[
            acknowledged,
            (A, SafetyEvent::Truncated { after: Some(at(1, 4)) }),
            opened(Some(at(1, 4)))
        ]));
    }

    #[test]
    fn only_the_test_corrupts_entries() {
        let opened = |corrupt_entries| SafetyEvent::Opened { vote: None, last: Some(at(1, 5)), corrupt_entries };
        let mut checker = RaftSafetyChecker::default();
        checker.observe(A, opened(0)).unwrap();
        checker.expect_corruption(A);
        checker.observe(A, opened(1)).unwrap();
        checker.observe(B, opened(1)).unwrap_err();
    }

    #[test]
    fn truncated_entries_do_not_reappear() {
        let appended = |log_id| (A, SafetyEvent::Appended { log_id, checksum: 7 });
        let (all, cut) = (
            [at(1, 4), at(1, 5), at(1, 6)].map(appended),
            (A, SafetyEvent::TruncationSynced { after: Some(at(1, 4)) }),
        );
        let opened = |last| (A, SafetyEvent::Opened { vote: None, last: Some(last), corrupt_entries: 0 });
        let begun = (A, SafetyEvent::Truncated { after: Some(at(1, 4)) });
        let events = |rest: &[(MemberId, SafetyEvent)]| [&all[..], rest].concat();
        assert!(!has_violation(&events(&[begun, opened(at(1, 6))])), "power went first");
        assert!(has_violation(&events(&[begun, cut, opened(at(1, 6))])));
        assert!(!has_violation(&events(&[begun, cut, opened(at(1, 4))])));
        assert!(!has_violation(&events(&[begun, cut, appended(at(2, 5)), opened(at(2, 5))])));
        assert!(has_violation(&events(&[begun, cut, appended(at(2, 5)), opened(at(1, 6))])));
        assert!(!has_violation(&events(&[begun, cut, appended(at(1, 5)), opened(at(1, 5))])), "it was sent again");
    }

    #[test]
    fn log_entries_match_and_applied_entries_are_final() {
        let appended = |member, checksum| (member, SafetyEvent::Appended { log_id: at(1, 5), checksum });
        assert!(!has_violation(&[appended(A, 7), appended(B, 7)]));
        assert!(has_violation(&[appended(A, 7), appended(B, 8)]));
        let applied = |member, log_id| (member, SafetyEvent::Applied { log_id, checksum: 7 });
        assert!(!has_violation(&[applied(A, at(1, 5)), applied(B, at(1, 5))]));
        assert!(has_violation(&[applied(A, at(1, 5)), applied(B, at(2, 5))]));
        assert!(has_violation(&[applied(A, at(1, 5)), (B, SafetyEvent::Replaced { log_id: at(2, 5) })]));
    }
}

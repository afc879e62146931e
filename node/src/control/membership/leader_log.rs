//! Decides which changes of the leader are logged.
//!
//! A leader that loses its quorum stays the leader for Raft at first, also for followers that have too few others to
//! elect a new one. So the loss is noticed by its silence, and not by a change of Raft's status.

use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::MemberId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderEvent {
    Elected(MemberId),
    /// The leader from before this member's start is in touch.
    Confirmed(MemberId),
    /// The same leader in the same term is in touch again.
    Back(MemberId),
    /// A new term has no leader yet, as in a leadership transfer.
    Election,
    Lost,
}

/// What was logged last.
#[derive(Debug, Default)]
pub struct LeaderLog {
    /// Term and leader, and when they were first seen.
    elected: Option<((u64, MemberId), rt::Instant)>,
    /// Since when the newest term has had no leader.
    election_since: Option<rt::Instant>,
    is_lost: bool,
    /// Only the vote from before this member's start names the leader.
    is_unconfirmed: bool,
}

impl LeaderLog {
    /// The leader of the `stored` vote may be long gone, so it is logged only once it is in touch.
    pub fn new(stored: Option<(u64, MemberId)>, now: rt::Instant) -> Self {
        Self { elected: stored.map(|stored| (stored, now)), is_unconfirmed: true, ..Self::default() }
    }

    /// `elected` is the newest leader with its term, `is_in_touch` whether it was heard recently. A new leader has
    /// `timeout` to be heard for the first time, and an election a quarter of it.
    pub fn update(
        &mut self,
        elected: Option<(u64, MemberId)>,
        is_in_touch: bool,
        now: rt::Instant,
        timeout: Duration,
    ) -> Option<LeaderEvent> {
        self.election_since = self.election_since.filter(|_| elected.is_none());
        if let Some((term, leader)) = elected
            && self.elected.is_none_or(|(known, _)| known != (term, leader) || (self.is_unconfirmed && is_in_touch))
        {
            let is_known =
                self.elected.replace(((term, leader), now)).is_some_and(|(known, _)| known == (term, leader));
            (self.is_lost, self.is_unconfirmed) = (false, false);
            return Some(if is_known { LeaderEvent::Confirmed(leader) } else { LeaderEvent::Elected(leader) });
        }
        let (_, since) = self.elected?;
        let has_leader = elected.is_some() && (is_in_touch || now - since < timeout);
        match elected {
            None if !self.is_lost && self.election_since.is_none() => {
                self.election_since = Some(now);
                Some(LeaderEvent::Election)
            }
            None if self.election_since.is_some_and(|started| now - started < timeout / 4) => None,
            Some((_, leader)) if has_leader && self.is_lost => {
                self.is_lost = false;
                Some(LeaderEvent::Back(leader))
            }
            _ if !has_leader && !self.is_lost => {
                self.is_lost = true;
                Some(LeaderEvent::Lost)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    #[test]
    fn silent_leader_is_lost_once_and_back_once() {
        let (mut log, start) = (LeaderLog::default(), rt::now());
        let mut update = |elected: Option<(u64, u64)>, is_in_touch, ms| {
            let elected = elected.map(|(term, id)| (term, MemberId(id)));
            log.update(elected, is_in_touch, start + Duration::from_millis(ms), TIMEOUT)
        };
        assert_eq!(update(None, false, 0), None, "there was none before");
        assert_eq!(update(Some((1, 2)), false, 10), Some(LeaderEvent::Elected(MemberId(2))));
        assert_eq!(update(Some((1, 2)), false, 500), None, "its first heartbeat is on the way");
        assert_eq!(update(Some((1, 2)), true, 2000), None);
        assert_eq!(update(Some((1, 2)), false, 3000), Some(LeaderEvent::Lost), "Raft still has it as the leader");
        assert_eq!(update(Some((1, 2)), false, 4000), None);
        assert_eq!(update(None, false, 4100), None, "an election without a quorum");
        assert_eq!(update(Some((1, 2)), true, 5000), Some(LeaderEvent::Back(MemberId(2))));
        assert_eq!(update(None, false, 6000), Some(LeaderEvent::Election), "a transfer is no loss");
        assert_eq!(update(None, false, 6050), None);
        assert_eq!(update(Some((2, 2)), false, 6100), Some(LeaderEvent::Elected(MemberId(2))), "again, in a new term");
        assert_eq!(update(None, false, 7000), Some(LeaderEvent::Election));
        assert_eq!(update(None, false, 7300), Some(LeaderEvent::Lost), "the election takes too long");
        assert_eq!(update(None, false, 7600), None);
    }

    #[test]
    fn leader_from_before_a_restart_is_logged_only_once_it_is_in_touch() {
        let (stored, start) = (Some((1, MemberId(2))), rt::now());
        let mut log = LeaderLog::new(stored, start);
        assert_eq!(log.update(stored, false, start, TIMEOUT), None);
        assert_eq!(log.update(stored, false, start + TIMEOUT, TIMEOUT), Some(LeaderEvent::Lost));
        assert_eq!(log.update(stored, true, start + TIMEOUT, TIMEOUT), Some(LeaderEvent::Confirmed(MemberId(2))));
        assert_eq!(log.update(stored, true, start + TIMEOUT, TIMEOUT), None);
    }
}

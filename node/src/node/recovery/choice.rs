//! Decides from a survey which member begins the new cluster, and whether the old one may still work.
//!
//! Members that get the same answers choose the same host. So two operators at once make one cluster.

use std::cmp::Reverse;

use holdfast_base::mutant_active;
use holdfast_base::types::{LogId, Revision};
use holdfast_proto::peer::MemberInfo;
use holdfast_proto::v1::MemberRole;
use holdfast_proto::v1::recovery_plan::{Action, Member};

use super::survey::{Presence, Survey, Surveyed};
use crate::node::bootstrap::Rejection;

fn names<'s>(members: impl Iterator<Item = &'s Surveyed>) -> String {
    members.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
}

impl Survey {
    fn running(&self) -> impl Iterator<Item = &Surveyed> {
        self.members.iter().filter(|member| member.hello().is_some())
    }

    fn fit(&self) -> impl Iterator<Item = &Surveyed> {
        self.members.iter().filter(|member| member.unfitness().is_none())
    }

    /// Fails while the answers are not final.
    pub fn check_settled(&self, own_name: &str) -> Result<(), Rejection> {
        if self.is_replaced {
            return Err(Rejection::NotYet(format!("the cluster of {own_name} was replaced")));
        }
        for member @ Surveyed { name, presence, .. } in &self.members {
            let obstacle = match presence {
                _ if member.standing().is_recovering && name != own_name => "executes a recovery",
                Presence::Starting => "is starting, and may have the newest data; wait for it, or stop it",
                Presence::Empty(Some(empty)) if empty.is_creating => "executes `init`",
                Presence::Empty(Some(empty)) if !empty.doubt.is_empty() && self.newest.is_none() => &empty.doubt,
                Presence::Running(hello) if hello.recovery.is_none() => {
                    let reason = "runs an earlier version, which would not join the new cluster; upgrade or stop it";
                    return Err(Rejection::Final(format!("{name} {reason}")));
                }
                _ => continue,
            };
            return Err(Rejection::NotYet(format!("{name} {obstacle}")));
        }
        Ok(())
    }

    /// The leader, or else the survivor with the newest log, or else an empty member. Raft ranks logs the same way.
    pub fn host(&self) -> Result<&Surveyed, Rejection> {
        let rank = |member: &&Surveyed| {
            let leads = member.hello().is_some_and(|hello| hello.leader == hello.member_id);
            let log = if mutant_active!(WorseSurvivorChosen) { Default::default() } else { member.last_log() };
            (member.hello().is_some(), leads, log, Reverse(member.name.clone()))
        };
        self.fit().max_by_key(rank).ok_or_else(|| {
            let answering = self.members.iter().filter(|it| it.hello().is_some() || it.empty().is_some());
            let reasons: Vec<_> = answering.filter_map(|it| Some(format!("{} {}", it.name, it.unfitness()?))).collect();
            Rejection::Final(format!("no member can begin a cluster: {}; start one with --join", reasons.join("; ")))
        })
    }

    /// The member whose set-aside data has most.
    pub fn host_of_undo(&self) -> Result<&Surveyed, Rejection> {
        let has_keys = |member: &&Surveyed| member.set_aside_rank().is_some_and(|(.., last)| last.is_some());
        let best = self.members.iter().filter(has_keys).max_by_key(|it| (it.set_aside_rank(), Reverse(&it.name)));
        let best = best.ok_or_else(|| Rejection::Final("no member that answers has set data aside".to_owned()))?;
        // An empty member has no users, so it must not act for a cluster that has some.
        let has_not_joined = best.empty().is_some() && self.fit().any(|member| member.hello().is_some());
        match best.unfitness().or(has_not_joined.then_some("has not joined yet")) {
            Some(reason) => Err(Rejection::NotYet(format!("{} has the data, but {reason}", best.name))),
            None => Ok(best),
        }
    }

    fn voters(&self) -> &[u64] {
        self.newest.as_ref().map_or(&[], |newest| &newest.voters)
    }

    fn answering_voters(&self) -> impl Iterator<Item = &Surveyed> {
        self.running().filter(|member| member.hello().is_some_and(|hello| self.voters().contains(&hello.member_id)))
    }

    pub fn has_quorum(&self) -> bool {
        self.answering_voters().count() * 2 > self.voters().len()
    }

    pub fn check_no_quorum(&self) -> Result<(), Rejection> {
        if self.has_quorum() {
            return Err(Rejection::Final(format!(
                "a quorum answers: {}; nothing is lost, and `holdfastctl status` shows what to do; to go back in time, \
                 use --to",
                names(self.answering_voters())
            )));
        }
        match self.running().find(|member| member.hello().is_some_and(|hello| hello.leader != 0)) {
            Some(member) => Err(Rejection::NotYet(format!("{} still has a leader", member.name))),
            None => Ok(()),
        }
    }

    /// How many voters beside the host must stop, so that the rest is no quorum.
    pub fn stops_needed(&self, host: &Surveyed) -> u32 {
        let host_votes = host.hello().is_some_and(|hello| self.voters().contains(&hello.member_id));
        self.voters().len().div_ceil(2).saturating_sub(host_votes.into()) as u32
    }

    /// If the host of a recovery is lost before another member has joined, the others look empty. `archived` is the
    /// archive's last entry, its revision and its time.
    pub fn check_set_aside(&self, archived: Option<(LogId, Revision, u64)>) -> Result<(), Rejection> {
        let (last, _, written_unix_ms) = archived.unwrap_or_default();
        let has_more = |member: &&Surveyed| {
            member.set_aside_rank().is_some_and(|(unix_ms, _, own)| unix_ms >= written_unix_ms && own > Some(last))
        };
        self.members.iter().find(has_more).map_or(Ok(()), |member| {
            Err(Rejection::Final(format!(
                "{} has set aside more than the archive has; take that with --undo, or the archive with --timeline",
                member.name
            )))
        })
    }

    pub fn voter_urls(&self, host: &Surveyed) -> Vec<String> {
        let members = self.newest.iter().flat_map(|newest| &newest.members);
        let voters = members.filter(|it| self.voters().contains(&it.id) && !it.peer_urls.contains(&host.peer_url));
        voters.filter_map(|voter| voter.peer_urls.first().cloned()).collect()
    }

    pub fn running_urls(&self, host: &Surveyed) -> Vec<String> {
        self.running().filter(|member| member.name != host.name).map(|member| member.peer_url.clone()).collect()
    }

    pub fn actions(&self, host: &Surveyed) -> Vec<Member> {
        let action = |member: &Surveyed| match member.presence {
            _ if member.name == host.name => Action::Host,
            Presence::Running(_) | Presence::Starting => Action::Replaced,
            Presence::Empty(_) => Action::Joins,
            Presence::Silent => Action::Silent,
            Presence::Foreign => Action::Unchanged,
        };
        self.members.iter().map(|member| Member { name: member.name.clone(), action: action(member).into() }).collect()
    }

    /// About members that have more than the host, and those that lack the space for two states.
    pub fn warnings(&self, host: &Surveyed, is_from_survivor: bool) -> Vec<String> {
        let newer = self.running().filter(|member| is_from_survivor && member.last_log() > host.last_log());
        let newer = newer.filter_map(|it| Some(format!("{} has a newer log, but {}", it.name, it.unfitness()?)));
        let is_short = |it: &&Surveyed| {
            it.hello().and_then(|hello| hello.space.as_ref()).is_some_and(|space| space.free_bytes < space.state_bytes)
        };
        let short = self.running().filter(|it| it.name != host.name).filter(is_short);
        let short = short.map(|it| format!("{} can join only after you delete its directory set-aside", it.name));
        newer.chain(short).collect()
    }

    /// A place in the new cluster for each other member, under an id that is still to be drawn.
    pub fn places(&self, host: &Surveyed) -> Vec<MemberInfo> {
        let listed = self.newest.iter().flat_map(|newest| &newest.members);
        let decommissioned = listed.clone().map(|it| &it.decommissioned).max_by_key(|names| names.len());
        let of_listed = |it: &MemberInfo| {
            let is_to_vote =
                (self.voters().contains(&it.id) || it.is_pending_voter) && it.role() != MemberRole::Standby;
            (it.name.clone(), it.peer_urls.clone(), is_to_vote)
        };
        let empty = self.members.iter().filter_map(Surveyed::empty).filter(|_| self.newest.is_none());
        let empty = empty.map(|it| {
            (it.name.clone(), it.peer_urls.clone(), matches!(it.role(), MemberRole::Data | MemberRole::Witness))
        });
        let mut places = vec![MemberInfo {
            name: host.name.clone(),
            peer_urls: vec![host.peer_url.clone()],
            ..MemberInfo::default()
        }];
        for (name, peer_urls, is_pending_voter) in listed.map(of_listed).chain(empty) {
            // A member and its successor share one.
            let is_same = |other: &MemberInfo| {
                (other.name == name && !name.is_empty()) || other.peer_urls.iter().any(|url| peer_urls.contains(url))
            };
            if !places.iter().any(is_same) {
                let decommissioned = decommissioned.cloned().unwrap_or_default();
                places.push(MemberInfo { name, peer_urls, is_pending_voter, decommissioned, ..MemberInfo::default() });
            }
        }
        places.split_off(1)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::peer::recovery_standing::SetAside;
    use holdfast_proto::peer::{EmptyMember, HelloResponse, LogId, RecoveryStanding};

    use super::super::survey::Reply;
    use super::*;

    /// Member `id` of five voters, with the term and index of its last entry.
    fn running(id: u64, term: u64, index: u64) -> HelloResponse {
        let entry = |id: u64| MemberInfo {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("url{id}")],
            client_urls: vec!["client".to_owned()],
            ..MemberInfo::default()
        };
        HelloResponse {
            member_id: id,
            history_id: 7,
            members: (1..=5).map(entry).collect(),
            voters: (1..=5).collect(),
            recovery: Some(RecoveryStanding { last_log: Some(LogId { term, index }), ..Default::default() }),
            ..HelloResponse::default()
        }
    }

    fn survey(answers: &[HelloResponse]) -> Survey {
        let reply = |hello: &HelloResponse| (format!("url{}", hello.member_id), Reply::Hello(Box::new(hello.clone())));
        let empty = EmptyMember { name: "m0".to_owned(), ..EmptyMember::default() };
        let others = [("url0".to_owned(), Reply::Empty(Box::new(empty))), ("url5".to_owned(), Reply::Silence)];
        Survey::of(&answers.iter().map(reply).chain(others).collect::<Vec<_>>(), "", Default::default())
    }

    #[test]
    fn last_term_decides_before_the_length_of_the_log_and_an_empty_member_comes_last() {
        let host = |answers: &[HelloResponse]| survey(answers).host().unwrap().name.clone();
        assert_eq!(host(&[running(1, 2, 90), running(2, 3, 50)]), "m2");
        assert_eq!(host(&[running(2, 3, 50), running(1, 3, 50)]), "m1");
        let damaged = HelloResponse { damage: "state".to_owned(), ..running(2, 3, 50) };
        assert_eq!(host(std::slice::from_ref(&damaged)), "m0");
        let both = survey(&[running(1, 2, 90), damaged]);
        assert_eq!(both.warnings(both.host().unwrap(), true), ["m2 has a newer log, but is damaged"]);
        assert_eq!(host(&[running(1, 1, 1), HelloResponse { history_id: 8, ..running(2, 3, 50) }]), "m1");
    }

    #[test]
    fn only_voters_are_awaited_and_set_aside_data_comes_before_an_older_archive() {
        let three = survey(&[HelloResponse { voters: vec![1, 2, 3], ..running(1, 1, 1) }]);
        assert_eq!(three.voter_urls(three.host().unwrap()), ["url2", "url3"]);

        let mut holder = running(1, 1, 1);
        let last_log = Some(LogId { term: 2, index: 9 });
        holder.recovery.as_mut().unwrap().set_aside =
            Some(SetAside { unix_ms: 100, last_log, is_of_predecessor: true });
        let is_rejected = |index, unix_ms| {
            let archived = (LogId { term: 2, index }.into(), Revision(0), unix_ms);
            survey(std::slice::from_ref(&holder)).check_set_aside(Some(archived)).is_err()
        };
        assert_eq!([is_rejected(8, 90), is_rejected(9, 90), is_rejected(3, 110)], [true, false, false]);
    }

    #[test]
    fn quorum_leader_and_starting_member_prevent_a_recovery() {
        let (one, two) = (running(1, 1, 1), running(2, 1, 1));
        assert_eq!(survey(&[one.clone(), two.clone()]).check_no_quorum(), Ok(()));
        let three = survey(&[one.clone(), two.clone(), running(3, 1, 1)]);
        assert!(matches!(three.check_no_quorum(), Err(Rejection::Final(_))));
        assert_eq!(three.stops_needed(three.host().unwrap()), 2);
        assert!(survey(&[one.clone(), HelloResponse { leader: 5, ..two.clone() }]).check_no_quorum().is_err());
        let starting = HelloResponse { state: holdfast_proto::status_text::STARTING.to_owned(), ..two };
        assert!(survey(&[one, starting]).check_settled("m1").is_err());
    }
}

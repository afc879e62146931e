//! What is wrong with a cluster: the problems that its members report, and why others do not answer. Holdfast only.
//!
//! All members are queried (`gatherer`), within two seconds.

use std::time::Duration;

use holdfast_proto::pod::adapt_to_pods;
use holdfast_proto::reason::{Cause, Reason};
use holdfast_proto::remedy::Remedy;
use holdfast_proto::status_text::{STALE_DISK, STARTING};
use holdfast_proto::v1::{Problem, TopologyMember, TopologyResponse};
use tonic::{Code, Status};

use crate::advice::{Explanation, explain_missing_answer};
use crate::gatherer::{Replies, Scope, gather_topology};
use crate::topology::{UNREACHABLE, best_view, cluster_of, removed, sees_working_leader};
use holdfast_client::internal::reason;
use holdfast_client::internal::rt;
use holdfast_client::retry::{self, FailureKind, RequestKind};
use holdfast_client::{Client, Error};

const TIME_MAX: Duration = Duration::from_millis(1800);

/// The result of `diagnose`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Diagnosis {
    /// As `topology` returns it. `None` if no member has answered.
    pub topology: Option<TopologyResponse>,
    /// Those that stop writes come first.
    pub problems: Vec<Problem>,
}

/// The problems of a cluster.
#[easy_ext::ext(Diagnose)]
impl Client {
    /// Finds out what is wrong, in less than two seconds. Needs no quorum, and also explains why no member answers.
    ///
    /// # Errors
    /// [`Error::Rejected`] if members only reject the request: without a login, or on a server other than Holdfast.
    pub async fn diagnose(&self) -> Result<Diagnosis, Error> {
        let replies = gather_topology(self, Scope::AllMembers { end: rt::Instant::now() + TIME_MAX }).await;
        let best = best_view(&replies.answers);
        // Members with a leader check the login, and those without one do not. The view of these may be wrong.
        let is_decisive = |status: &&Status| {
            retry::classify(status) == FailureKind::Rejected
                && best.is_none_or(|best| !sees_working_leader(best) && status.code() != Code::Unimplemented)
        };
        if let Some(status) = replies.failures.values().find(is_decisive) {
            return Err(retry::into_error(RequestKind::Read, status));
        }
        let Some(topology) = best else {
            let problems = replies.failures.iter().map(|(url, status)| {
                let mut problem = explain(&format!("no answer: {url}"), status);
                problem.adapt_to_url(url);
                problem
            });
            return Ok(Diagnosis { topology: None, problems: problems.collect() });
        };
        let mut problems = topology.problems.clone();
        for member in &topology.members {
            replies.add_own_view(member, &mut problems);
        }
        problems.extend(replies.strangers(topology));
        Ok(Diagnosis { topology: Some(topology.clone()), problems: adapt_to_pods(problems, topology) })
    }
}

impl Replies {
    /// Adds what only the member knows about itself, or why it did not answer this client.
    fn add_own_view(&self, member: &TopologyMember, problems: &mut Vec<Problem>) {
        let is_own = |answer: &&TopologyResponse| answer.header.is_some_and(|header| header.member_id == member.id);
        let own = self.answers.iter().find(is_own);
        let failure = member.client_urls.iter().find_map(|url| self.failures.get(url)).filter(|_| own.is_none());
        let is_unreachable = member.health == UNREACHABLE;
        let is_stale = member.health == STALE_DISK;
        match (problems.iter_mut().find(|problem| problem.member_id == member.id), failure) {
            (Some(reported), Some(status)) if is_unreachable || member.health == STARTING => {
                *reported =
                    Problem { member_id: member.id, age_ms: reported.age_ms, ..explain(&reported.text, status) };
            }
            // Its peers advise a removal, because they do not know yet that it needs none.
            (Some(reported), Some(status)) if is_stale && Cause::StartReplacesMember.is_in(status.message()) => {
                let text = format!("member has lost data: {}", member.name);
                *reported = Problem { member_id: member.id, ..explain(&text, status) };
            }
            (Some(reported), None) if is_unreachable && own.is_some() => {
                let text = format!("{}: it answers this client, but not its peers", reported.text);
                *reported = Problem { member_id: member.id, age_ms: reported.age_ms, ..Remedy::CUT_OFF.problem(text) };
            }
            (_, Some(status)) if !is_unreachable && !is_stale && is_connection_failure(status) => {
                let text = format!("member unreachable for this client: {}", member.name);
                problems.push(Problem { member_id: member.id, ..explain(&text, status) });
            }
            _ => {}
        }
        let local = own.iter().flat_map(|own| &own.problems).filter(|problem| problem.is_local);
        let new: Vec<_> =
            local.filter(|local| problems.iter().all(|known| known.text != local.text)).cloned().collect();
        problems.extend(new);
    }

    /// Endpoints that answer, but are no members of the cluster.
    fn strangers(&self, topology: &TopologyResponse) -> Vec<Problem> {
        let own = cluster_of(topology).unwrap_or_default();
        let foreign = self.answers.iter().filter_map(cluster_of).find(|cluster| *cluster != own);
        let foreign = foreign.map(|other| format!("endpoints of two clusters: this is {own:x}, another is {other:x}"));
        let problem = |text| Remedy::STRANGER.problem(text);
        foreign.into_iter().chain(removed(topology, &self.answers)).map(problem).collect()
    }
}

/// Not a rejection, a login or a late answer, which a member that works may have too.
fn is_connection_failure(status: &Status) -> bool {
    let may_work = matches!(
        explain_missing_answer(status).cause,
        Some(
            Cause::LoginUnfinished
                | Cause::Silence
                | Cause::Error(Reason::RejectedByLearner | Reason::MemberJoining | Reason::MemberReplaying)
        )
    );
    retry::classify(status) != FailureKind::Rejected && !may_work
}

fn explain(what: &str, status: &Status) -> Problem {
    let Explanation { cause, meaning, remedy } = explain_missing_answer(status);
    let detail = if cause == Some(Cause::Silence) { String::new() } else { format!(" ({})", reason(status)) };
    remedy.problem(format!("{what}: {meaning}{detail}"))
}

#[cfg(test)]
mod tests {
    use holdfast_proto::status_text::{START_NEEDS_SPACE, START_REPLACES_MEMBER};

    use super::*;
    use holdfast_client::not_connected;

    #[test]
    fn only_silence_is_called_frozen() {
        for (error, is_frozen) in [
            ("connect timeout: a:1, 1s", true),
            ("no time left to reach a:1", true),
            ("login failed: a:1: authentication timeout", false),
            ("a:1: failed to lookup address information", false),
            ("a:1: received corrupt message of type InvalidContentType", false),
        ] {
            assert_eq!(explain("n1", &not_connected(error)).text.contains("frozen"), is_frozen, "{error}");
        }
    }

    #[test]
    fn start_that_waits_is_one_problem() {
        let docs = |health: &str, error: &str| {
            let member =
                TopologyMember { id: 1, health: health.into(), client_urls: vec!["a".into()], ..Default::default() };
            let replies = Replies { failures: [("a".into(), Status::unavailable(error))].into(), ..Replies::default() };
            let mut problems = vec![Problem { member_id: 1, doc: "of its peers".into(), ..Problem::default() }];
            replies.add_own_view(&member, &mut problems);
            problems.into_iter().map(|problem| problem.doc).collect::<Vec<_>>()
        };
        assert_eq!(docs(STARTING, START_NEEDS_SPACE), [Remedy::DISK_FULL.doc]);
        assert_eq!(docs(STALE_DISK, START_REPLACES_MEMBER), [Remedy::REJOIN.doc]);
        assert_eq!(docs(STALE_DISK, "connection refused"), ["of its peers"]);
    }

    #[test]
    fn start_that_waits_is_linked_to_its_cause() {
        let steps = ["disk full, startup waiting: no space", "state corrupt: waiting for n2: connection refused"];
        let doc = |step| explain("n1", &Status::unavailable(format!("etcdserver: no leader: {step}"))).doc;
        assert_eq!(steps.map(doc), [Remedy::DISK_FULL.doc, Remedy::STATE_CORRUPT.doc]);
        assert_eq!(
            doc("state corrupt, waiting for n2: connection refused"),
            Remedy::STATE_CORRUPT.doc,
            "of earlier servers"
        );
    }
}

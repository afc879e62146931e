//! What a search for the leader found, as the reason for requests that time out.
//!
//! Without a quorum, members accept requests and wait for a leader, longer than most clients. So a timeout by itself
//! does not show whether the cluster is slow or has no leader.

use crate::rt;

#[derive(Clone, Debug)]
pub(crate) struct LeaderSearch {
    finished_at: rt::Instant,
    has_leader: bool,
    answered: Vec<String>,
    silent: Vec<String>,
}

impl LeaderSearch {
    /// `answers` has each endpoint with the leader that it named, if it answered.
    pub(crate) fn new(answers: impl IntoIterator<Item = (String, Option<u64>)>) -> Self {
        let mut search =
            Self { finished_at: rt::Instant::now(), has_leader: false, answered: Vec::new(), silent: Vec::new() };
        for (endpoint, answer) in answers {
            search.has_leader |= answer.is_some_and(|leader| leader != 0);
            let group = if answer.is_some() { &mut search.answered } else { &mut search.silent };
            group.push(endpoint);
        }
        search
    }

    pub(crate) fn is_since(&self, begun: rt::Instant) -> bool {
        self.finished_at >= begun
    }

    /// Empty if there is a leader, or if no endpoint answered: then the failure of the request is sufficient.
    pub(crate) fn missing_leader(&self) -> String {
        if self.has_leader || self.answered.is_empty() {
            return String::new();
        }
        let silent = match self.silent.as_slice() {
            [] => String::new(),
            silent => format!("; no response from {}", silent.join(", ")),
        };
        format!("; no leader known to {}{silent}", self.answered.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_leader_is_reported_with_the_endpoints_that_answered() {
        let found = |answers: &[(&str, Option<u64>)]| {
            let answers = answers.iter().map(|(endpoint, leader)| ((*endpoint).to_owned(), *leader));
            LeaderSearch::new(answers).missing_leader()
        };
        assert_eq!(found(&[("a", Some(0)), ("b", None)]), "; no leader known to a; no response from b");
        assert_eq!(found(&[("a", Some(0))]), "; no leader known to a");
        assert_eq!(found(&[("a", Some(0)), ("b", Some(7))]), "", "the request is only slow");
        assert_eq!(found(&[("a", None)]), "");
    }
}

//! Liveness: within a time limit, a connected majority (the core) has a leader, accepts writes on each node, and has
//! the same history everywhere.

use std::fmt;
use std::time::Duration;

use super::convergence::{self, MemberHash};
use crate::testbed::NodeIndex;

/// State of the core at one poll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSample {
    /// Since the faults ended for the core.
    pub after: Duration,
    pub leader: Option<NodeIndex>,
    /// With the last error.
    pub without_write: Vec<(NodeIndex, String)>,
    /// Read once every node has acknowledged a write.
    pub states: Vec<MemberHash>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missing {
    Leader,
    /// A node outside the core leads.
    LeaderOutsideCore {
        leads: NodeIndex,
    },
    Write {
        node: NodeIndex,
        why: String,
    },
    State {
        node: NodeIndex,
    },
    Equality(convergence::Violation),
}

impl fmt::Display for Missing {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => write!(out, "no leader"),
            Self::LeaderOutsideCore { leads } => write!(out, "leader n{} is not a member", leads + 1),
            Self::Write { node, why } => write!(out, "write failed on n{}: {why}", node + 1),
            Self::State { node } => write!(out, "n{} was not checked", node + 1),
            Self::Equality(violation) => write!(out, "{violation}"),
        }
    }
}

/// `missing` is from the last poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub within: Duration,
    pub missing: Vec<Missing>,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let missing: Vec<String> = self.missing.iter().map(Missing::to_string).collect();
        write!(out, "after {:?} {}", self.within, missing.join("; "))
    }
}

#[must_use]
pub fn missing(core: &[NodeIndex], sample: &ClusterSample) -> Vec<Missing> {
    match sample.leader {
        None => return vec![Missing::Leader],
        Some(leads) if !core.contains(&leads) => return vec![Missing::LeaderOutsideCore { leads }],
        Some(_) => {}
    }
    let writes = sample.without_write.iter().map(|(node, why)| Missing::Write { node: *node, why: why.clone() });
    let missing: Vec<Missing> = writes.collect();
    if !missing.is_empty() {
        return missing;
    }
    let unseen = core.iter().filter(|node| !sample.states.iter().any(|(seen, _)| seen == *node));
    let unseen = unseen.map(|node| Missing::State { node: *node });
    unseen.chain(convergence::check(&sample.states).into_iter().map(Missing::Equality)).collect()
}

/// Returns when the core agreed.
pub fn check(core: &[NodeIndex], samples: &[ClusterSample], within: Duration) -> Result<Duration, Violation> {
    let mut in_time = samples.iter().filter(|sample| sample.after <= within);
    let agreed = in_time.clone().find(|sample| missing(core, sample).is_empty());
    agreed.map(|sample| sample.after).ok_or_else(|| {
        let missing = in_time.next_back().map_or_else(|| vec![Missing::Leader], |sample| missing(core, sample));
        Violation { within, missing }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testbed::StateHash;

    const CORE: [NodeIndex; 2] = [0, 2];
    const WITHIN: Duration = Duration::from_secs(60);

    fn member_hash(node: NodeIndex, hash: u32) -> MemberHash {
        (node, Ok(StateHash { revision: 9, compact_revision: 3, hash }))
    }

    fn healthy_sample(after_s: u64) -> ClusterSample {
        let after = Duration::from_secs(after_s);
        ClusterSample {
            after,
            leader: Some(2),
            without_write: vec![],
            states: vec![member_hash(0, 7), member_hash(2, 7)],
        }
    }

    #[test]
    fn first_healthy_sample_passes() {
        let no_leader = ClusterSample { leader: None, ..healthy_sample(1) };
        assert_eq!(
            check(&CORE, &[no_leader.clone(), healthy_sample(3), no_leader, healthy_sample(5)], WITHIN),
            Ok(Duration::from_secs(3))
        );
    }

    #[test]
    fn late_agreement_is_a_violation() {
        let no_leader = ClusterSample { leader: None, ..healthy_sample(59) };
        let missing = vec![Missing::Leader];
        assert_eq!(check(&CORE, &[no_leader, healthy_sample(61)], WITHIN), Err(Violation { within: WITHIN, missing }));
        assert!(check(&CORE, &[], WITHIN).is_err());
    }

    #[test]
    fn missing_liveness_conditions_are_reported() {
        let lacks = |change: &dyn Fn(&mut ClusterSample)| {
            let mut sample = healthy_sample(1);
            change(&mut sample);
            let missing = missing(&CORE, &sample);
            assert_eq!(check(&CORE, &[sample], WITHIN).is_ok(), missing.is_empty());
            missing
        };
        assert_eq!(lacks(&|_| {}), []);
        assert_eq!(lacks(&|sample| sample.leader = None), [Missing::Leader]);
        assert_eq!(lacks(&|sample| sample.leader = Some(1)), [Missing::LeaderOutsideCore { leads: 1 }]);
        let why = "no leader".to_owned();
        let rejects = Missing::Write { node: 0, why: why.clone() };
        assert_eq!(lacks(&|sample| sample.without_write = vec![(0, why.clone())]), [rejects]);
        assert_eq!(lacks(&|sample| sample.states = vec![member_hash(0, 7)]), [Missing::State { node: 2 }]);
        let differ = lacks(&|sample| sample.states = vec![member_hash(0, 7), member_hash(2, 8)]);
        assert!(matches!(differ.as_slice(), [Missing::Equality(_)]), "{differ:?}");
    }
}

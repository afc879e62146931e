//! What an operator must know about a problem: what it is, since when, the first command, and the documentation.

use std::time::Duration;

use holdfast_base::types::{Condition, MemberId};
pub use holdfast_proto::remedy::Remedy;

/// For a member that reports the state of this name, which a newer version may have added.
pub(super) fn remedy_of_state(name: &str) -> Remedy {
    let known = [
        (Condition::LogCorrupt, Remedy::LOG_CORRUPT),
        (Condition::StateCorrupt, Remedy::STATE_CORRUPT),
        (Condition::DiskStalled, Remedy::DISK_STALL),
        (Condition::ReadStalled, Remedy::READ_STALL),
        (Condition::SpacePaused, Remedy::DISK_FULL),
        (Condition::DiskFull, Remedy::DISK_FULL),
        (Condition::LowSpace, Remedy::DISK_FULL),
    ];
    known.into_iter().find(|(state, _)| state.state_name() == name).map_or(Remedy::MEMBER_DOWN, |(_, remedy)| remedy)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub text: String,
    /// `None` for a problem of the cluster.
    pub member: Option<MemberId>,
    /// How long it has been known at least.
    pub age: Option<Duration>,
    pub remedy: Remedy,
}

impl Problem {
    pub fn new(text: String, remedy: Remedy) -> Self {
        Self { text, member: None, age: None, remedy }
    }

    /// On one line, for `holdfastctl topology`.
    pub fn warning(&self) -> String {
        format!("{}; see {}", self.text, self.remedy.doc)
    }
}

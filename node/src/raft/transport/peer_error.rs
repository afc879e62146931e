//! The errors that a member acts on when another one returns them.
//!
//! The kind travels in the metadata of the status. Its message is only for people, and may change.

use tonic::Status;
use tonic::metadata::MetadataValue;

const KEY: &str = "holdfast-peer-error";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerError {
    /// The caller is not a member of the cluster.
    Removed,
    /// The callee has not opened its data yet, or has stopped Raft.
    NotRunning,
    /// A full disk keeps the callee from accepting entries, or a leader from proposing them.
    NoSpace,
    /// The callee's own state or log cannot serve the call, but another member's may.
    LocalFailure,
    /// The callee serves only members, and could not confirm that the caller is at the peer URL of one.
    NotProven,
}

impl PeerError {
    const ALL: [Self; 5] = [Self::Removed, Self::NotRunning, Self::NoSpace, Self::LocalFailure, Self::NotProven];

    /// Part of the protocol between members, so a name never changes.
    fn name(self) -> &'static str {
        match self {
            Self::Removed => "removed",
            Self::NotRunning => "not-running",
            Self::NoSpace => "no-space",
            Self::LocalFailure => "local-failure",
            Self::NotProven => "not-proven",
        }
    }

    /// `None` for any other error, also for a kind that a newer version has added.
    pub fn of(status: &Status) -> Option<Self> {
        let name = status.metadata().get(KEY)?;
        Self::ALL.into_iter().find(|kind| name == kind.name())
    }

    pub fn attach_to(self, mut status: Status) -> Status {
        status.metadata_mut().insert(KEY, MetadataValue::from_static(self.name()));
        status
    }

    /// The answer to a member that was removed.
    pub fn removed() -> Status {
        Self::Removed.attach_to(Status::failed_precondition("holdfast: member removed from cluster"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_survives_the_wire_under_a_fixed_name() {
        let names = ["removed", "not-running", "no-space", "local-failure", "not-proven"];
        for (kind, name) in PeerError::ALL.into_iter().zip(names) {
            let response = kind.attach_to(Status::unavailable("any text")).into_http::<()>();
            assert_eq!(response.headers()["holdfast-peer-error"], name);
            assert_eq!(PeerError::of(&Status::from_header_map(response.headers()).unwrap()), Some(kind));
        }
        assert_eq!(PeerError::of(&Status::failed_precondition(PeerError::removed().message())), None);
    }
}

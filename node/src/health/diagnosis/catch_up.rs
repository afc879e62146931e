//! What a running member lacks before it can acknowledge new entries.

use std::fmt;

use holdfast_base::types::{ByteSize, Condition};
use holdfast_proto::peer::HelloResponse;

use crate::health::Remedy;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUp {
    Snapshot {
        sent_bytes: u64,
        total_bytes: u64,
    },
    /// It needs a snapshot that does not fit, for this reason.
    NoSpace(String),
    /// It needs a snapshot, but the leader is a witness.
    NoSource,
    Entries(u64),
}

impl CatchUp {
    /// `None` also if only the member's apply is behind, because its log acknowledges.
    pub(crate) fn of(member: &HelloResponse, leader: &HelloResponse) -> Option<Self> {
        if member.last_index < leader.witness_purged_index && member.state != Condition::Witness.state_name() {
            return Some(Self::NoSource);
        }
        if let Some(transfer) = leader.transfers.iter().find(|transfer| transfer.member_id == member.member_id) {
            let total_bytes = transfer.total_bytes;
            return Some(Self::Snapshot { sent_bytes: total_bytes.saturating_sub(transfer.unsent_bytes), total_bytes });
        }
        if member.missing_entries > 0 && !member.snapshot_rejection.is_empty() {
            return Some(Self::NoSpace(member.snapshot_rejection.clone()));
        }
        (member.missing_entries > 0).then_some(Self::Entries(member.missing_entries))
    }

    pub(super) fn remedy(&self) -> Remedy {
        match self {
            Self::Snapshot { .. } => Remedy::CATCHING_UP,
            Self::Entries(_) => Remedy::LAGGING,
            Self::NoSpace(_) => Remedy::SNAPSHOT_SPACE,
            Self::NoSource => Remedy::WITNESS,
        }
    }
}

impl fmt::Display for CatchUp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Snapshot { sent_bytes, total_bytes } => {
                write!(out, "receiving a snapshot, {} of {} sent", ByteSize(sent_bytes), ByteSize(total_bytes))
            }
            Self::NoSpace(ref reason) => out.write_str(reason),
            Self::NoSource => {
                out.write_str("the witness has purged the entries that it lacks; start the data member that is down")
            }
            Self::Entries(entries) => write!(out, "its log lacks {entries} entries"),
        }
    }
}

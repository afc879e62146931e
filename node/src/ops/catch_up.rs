//! What a running member lacks before it can acknowledge new entries.

use std::fmt;

use holdfast_proto::peer::HelloResponse;

use super::NodeState;
use super::leader_transfer::LAG_ENTRIES_MAX;
use crate::types::ByteSize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatchUp {
    Snapshot { sent_bytes: u64, total_bytes: u64 },
    Entries(u64),
}

impl CatchUp {
    /// `None` also if only the member's apply is behind, because its log acknowledges.
    pub(super) fn of(member: &HelloResponse, leader: &HelloResponse) -> Option<Self> {
        if let Some(transfer) = leader.transfers.iter().find(|transfer| transfer.member_id == member.member_id) {
            let total_bytes = transfer.total_bytes;
            return Some(Self::Snapshot { sent_bytes: total_bytes.saturating_sub(transfer.unsent_bytes), total_bytes });
        }
        // The two answers are of different moments, so a difference alone proves nothing.
        let entries = leader.last_index.saturating_sub(member.last_index);
        (member.state == NodeState::Lagging.name() && entries > LAG_ENTRIES_MAX).then_some(Self::Entries(entries))
    }
}

impl fmt::Display for CatchUp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Snapshot { sent_bytes, total_bytes } => {
                write!(out, "receiving a snapshot, {} of {} sent", ByteSize(sent_bytes), ByteSize(total_bytes))
            }
            Self::Entries(entries) => write!(out, "its log lacks {entries} entries"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lagging_log_counts() {
        let hello = |state: &str, last_index| HelloResponse { state: state.into(), last_index, ..Default::default() };
        let members = [hello("lagging", 10_000), hello("lagging", 49_999), hello("ok", 10_000)];
        let found = members.map(|member| CatchUp::of(&member, &hello("ok", 50_000)));
        assert_eq!(found, [Some(CatchUp::Entries(40_000)), None, None]);
    }
}

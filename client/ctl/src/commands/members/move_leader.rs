//! `move-leader`: transfers leadership to another member.

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_client::Client;
use holdfast_client::proto::v1::topology_member::Role;
use holdfast_client::proto::v1::{TopologyMember, TopologyResponse};

use super::canary::is_caught_up;
use crate::failure::{Failure, warn};
use crate::output;
use crate::session::Session;
use crate::session::names::Prefer;

#[derive(Debug, Args)]
pub(crate) struct MoveLeaderArgs {
    /// Name or ID of the new leader
    target: String,
}

pub(crate) async fn move_leader(session: &Session, args: MoveLeaderArgs) -> Result<(), Failure> {
    let target = session.member_id(&args.target, Prefer::Voter).await?;
    let client = session.client_of_leader().await?;
    let before = client.find_leader().await.unwrap_or_default();
    client.move_leader(target).await?;
    // The line on stdout stays that of etcdctl.
    if before == target {
        warn(&format!("Note: {target:x} was the leader already"));
    }
    output::line(&format!("Leadership transferred from {before:x} to {target:x}"))
}

/// If `member` leads, moves leadership to a healthy follower. A failure only prints a note: the cluster can elect one.
pub(super) async fn move_leader_away(client: &Client, member: u64, topology: &TopologyResponse) {
    let leads = topology.members.iter().any(|it| it.id == member && it.role() == Role::Leader);
    let can_lead = |it: &&TopologyMember| it.role() == Role::Follower && it.health == "ok" && is_caught_up(it);
    if let Some(successor) = topology.members.iter().find(can_lead).filter(|_| leads)
        && let Err(error) = client.move_leader(successor.id).await
    {
        warn(&format!("Note: leadership not moved to {}: {error}", successor.name));
    }
}

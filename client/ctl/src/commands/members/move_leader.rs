//! `move-leader`: transfers leadership to another member.

use clap::Args;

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

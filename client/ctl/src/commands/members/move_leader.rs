//! `move-leader`: transfers leadership to another member.

use clap::Args;

use crate::failure::{Failure, warn};
use crate::flags::values::member_id;
use crate::output;
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct MoveLeaderArgs {
    /// ID of the new leader, in hexadecimal
    target: String,
}

pub(crate) async fn move_leader(session: &Session, args: MoveLeaderArgs) -> Result<(), Failure> {
    let target = member_id(&args.target)?;
    let before = session.client.find_leader().await.unwrap_or_default();
    session.client.move_leader(target).await?;
    // The line on stdout stays that of etcdctl.
    if before == target {
        warn(&format!("Note: {target:x} was the leader already"));
    }
    output::line(&format!("Leadership transferred from {before:x} to {target:x}"))
}

//! `member`: list, add, remove, update, promote.

mod output;

use clap::Subcommand;
use holdfast_client::JoinAs;

use self::output::{MemberAdded, MemberChange, MemberChanged};
use crate::failure::Failure;
use crate::session::Session;
use crate::session::endpoints::known_members;
use crate::session::names::Prefer;

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Lists the members
    List,
    /// Adds a member; do this before starting it
    Add {
        name: String,
        /// Peer URLs, separated by commas
        #[arg(long, value_delimiter = ',', required = true)]
        peer_urls: Vec<String>,
        /// Add it as a learner, which has no vote until promoted
        #[arg(long)]
        learner: bool,
    },
    /// Removes a member
    Remove {
        /// Its name or ID
        member: String,
    },
    /// Changes the peer URLs of a member
    Update {
        /// Its name or ID
        member: String,
        #[arg(long, value_delimiter = ',', required = true)]
        peer_urls: Vec<String>,
    },
    /// Promotes a learner to voter
    Promote {
        /// Its name or ID
        member: String,
    },
}

pub(crate) async fn member(session: &Session, command: MemberCommand) -> Result<(), Failure> {
    let client = &session.client;
    match command {
        MemberCommand::List => session.printer.show(&known_members(session).await?),
        MemberCommand::Add { name, peer_urls, learner } => {
            let role = if learner { JoinAs::Learner } else { JoinAs::Voter };
            let answer = client.member_add(peer_urls, role).await?;
            session.printer.show(&MemberAdded { name, answer })
        }
        MemberCommand::Remove { member } => {
            let id = session.member_id(&member, Prefer::Neither).await?;
            let answer = client.member_remove(id).await?;
            let change = MemberChange::Removed;
            session.printer.show(&MemberChanged { id, change, header: answer.header, members: answer.members })
        }
        MemberCommand::Update { member, peer_urls } => {
            let id = session.member_id(&member, Prefer::Neither).await?;
            let answer = client.member_update(id, peer_urls).await?;
            let change = MemberChange::Updated;
            session.printer.show(&MemberChanged { id, change, header: answer.header, members: answer.members })
        }
        MemberCommand::Promote { member } => {
            let id = session.member_id(&member, Prefer::Learner).await?;
            let answer = client.member_promote(id).await?;
            let change = MemberChange::Promoted;
            session.printer.show(&MemberChanged { id, change, header: answer.header, members: answer.members })
        }
    }
}

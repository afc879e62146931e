//! `member`: list, add, decommission, remove, update, promote.

mod output;

use clap::Subcommand;
use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_client::Code;
use holdfast_client::proto::v1::topology_member::Role;

use self::output::{MemberAdded, MemberChange, MemberChanged, MemberDecommissioned};
use super::move_leader::move_leader_away;
use crate::failure::Failure;
use crate::session::Session;
use crate::session::endpoints::known_members;
use crate::session::names::{Prefer, members_named};

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Lists the members
    List,
    /// Announces a member. One with --join needs this only with authentication on, or after it was removed
    Add {
        name: String,
        /// Peer URLs, separated by commas
        #[arg(long, value_delimiter = ',', required = true)]
        peer_urls: Vec<String>,
        /// Add it as a learner, which has no vote until promoted
        #[arg(long)]
        learner: bool,
    },
    /// Takes a member out for good: moves leadership away, removes it, and keeps its name from joining again
    Decommission {
        /// Its name or ID
        member: String,
    },
    /// Removes a member. With --join, it joins again once it is empty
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
        MemberCommand::List => session.printer.show_members(&known_members(session).await?),
        MemberCommand::Add { name, peer_urls, learner } => {
            let role = if learner { JoinAs::Learner } else { JoinAs::Voter };
            let answer = client.member_add(peer_urls, role).await?;
            session.printer.show_members(&MemberAdded { name, answer })
        }
        MemberCommand::Decommission { member } => {
            session.printer.reject_table()?;
            session.printer.show_members(&decommission(session, &member).await?)
        }
        MemberCommand::Remove { member } => {
            let id = session.member_id(&member, Prefer::Neither).await?;
            let answer = client.member_remove(id).await?;
            let change = MemberChange::Removed;
            session.printer.show_members(&MemberChanged { id, change, header: answer.header, members: answer.members })
        }
        MemberCommand::Update { member, peer_urls } => {
            let id = session.member_id(&member, Prefer::Neither).await?;
            let answer = client.member_update(id, peer_urls).await?;
            let change = MemberChange::Updated;
            session.printer.show_members(&MemberChanged { id, change, header: answer.header, members: answer.members })
        }
        MemberCommand::Promote { member } => {
            let id = session.member_id(&member, Prefer::Learner).await?;
            let answer = client.member_promote(id).await?;
            let change = MemberChange::Promoted;
            session.printer.show_members(&MemberChanged { id, change, header: answer.header, members: answer.members })
        }
    }
}

/// Succeeds if the member was decommissioned before.
pub(crate) async fn decommission(session: &Session, name: &str) -> Result<MemberDecommissioned, Failure> {
    let topology = session.client.topology().await?;
    let leaving = members_named(name, &topology);
    // A leader that is removed costs an election.
    if let Some(leader) = leaving.iter().flatten().find(|member| member.role() == Role::Leader) {
        move_leader_away(&session.client_of_leader().await?, leader.id, &topology).await;
    }
    match (session.client.member_decommission(name).await, leaving) {
        (Ok(answer), _) => Ok(MemberDecommissioned { name: name.to_owned(), header: answer.header }),
        // This error lists the names.
        (Err(error), Err(unknown)) if error.code() == Some(Code::NotFound) => Err(unknown),
        (Err(error), _) => Err(error.into()),
    }
}

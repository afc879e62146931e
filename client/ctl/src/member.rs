//! `member`: list, add, remove, update, promote.

use std::time::Duration;

use holdfast_client::proto::etcdserverpb::MemberListResponse;
use holdfast_client::{Error, JoinAs};

use crate::Session;
use crate::args::MemberCommand;
use crate::failure::{Failure, warn};
use crate::output::{MemberAdded, MemberChange, MemberChanged};

pub(crate) async fn member(session: &Session, command: MemberCommand) -> Result<(), Failure> {
    let client = &session.client;
    match command {
        MemberCommand::List => session.printer.show(&known_members(session).await?),
        MemberCommand::Add { name, peer_urls, learner } => {
            let role = if learner { JoinAs::Learner } else { JoinAs::Voter };
            let answer = client.member_add(peer_urls, role).await?;
            session.printer.show(&MemberAdded { name, answer })
        }
        MemberCommand::Remove { id } => {
            let id = member_id(&id)?;
            let answer = client.member_remove(id).await?;
            let change = MemberChange::Removed;
            session.printer.show(&MemberChanged { id, change, header: answer.header, members: answer.members })
        }
        MemberCommand::Update { id, peer_urls } => {
            let id = member_id(&id)?;
            let answer = client.member_update(id, peer_urls).await?;
            let change = MemberChange::Updated;
            session.printer.show(&MemberChanged { id, change, header: answer.header, members: answer.members })
        }
        MemberCommand::Promote { id } => {
            let id = member_id(&id)?;
            let answer = client.member_promote(id).await?;
            let change = MemberChange::Promoted;
            session.printer.show(&MemberChanged { id, change, header: answer.header, members: answer.members })
        }
    }
}

/// Timeout of the linearizable member list, including a login, before a serializable one is requested.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The members. Without a quorum, the list of one member: an operator needs the addresses then most.
pub(crate) async fn known_members(session: &Session) -> Result<MemberListResponse, Failure> {
    let client = &session.client;
    let why = match tokio::time::timeout(QUORUM_TIMEOUT, client.member_list()).await {
        Ok(Ok(list)) => return Ok(list),
        Ok(Err(error @ Error::Rejected { .. })) => return Err(error.into()),
        Ok(Err(error)) => error.message(),
        Err(_) => format!("no answer within {} s", QUORUM_TIMEOUT.as_secs()),
    };
    let list = client.member_list_serializable().await?;
    warn(&format!("WARNING: member list not confirmed by a quorum, may be outdated: {why} (see `topology`)"));
    Ok(list)
}

/// Parses a member ID in hexadecimal.
pub(crate) fn member_id(typed: &str) -> Result<u64, Failure> {
    u64::from_str_radix(typed, 16)
        .map_err(|_| Failure::args(format!("bad member ID arg {typed:?}, expecting ID in Hex; see `member list`")))
}

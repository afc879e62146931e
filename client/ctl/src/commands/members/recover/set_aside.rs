//! `recover --lost-writes` and `recover --discard`: what the members had before a recovery.

use holdfast_admin::prelude::*;
use holdfast_client::Client;
use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::list_set_aside_response::Member;

use super::RecoverArgs;
use crate::failure::{Failure, warn};
use crate::output::{line, lost_writes};
use crate::session::Session;

/// The members that have set data aside, and the names of those that cannot be queried.
async fn holders(session: &Session) -> Result<(Vec<Member>, Vec<String>), Failure> {
    let members = session.client.list_set_aside().await?.members;
    let (mut running, away): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| !member.client_url.is_empty());
    running.retain(|member| member.unix_ms != 0);
    Ok((running, away.into_iter().map(|member| member.name).collect()))
}

fn client_of(session: &Session, member: &Member) -> Result<Client, Failure> {
    Ok(Client::connect([&member.client_url], session.options.clone())?)
}

/// An empty `name` stands for the member that has most.
pub(super) async fn list_lost_writes(session: &Session, name: &str) -> Result<(), Failure> {
    let (holders, away) = holders(session).await?;
    let Some(member) = holders.iter().find(|member| name.is_empty() || member.name == name) else {
        let names: Vec<_> = holders.iter().map(|member| member.name.as_str()).collect();
        return Err(Failure::error(match names[..] {
            [] => "no member that answers has set data aside".to_owned(),
            _ => format!("no set-aside data on {name:?}; these members have some: {}", names.join(", ")),
        }));
    };
    warn(&format!(
        "From the data that {} has set aside for the recovery of {}:",
        member.name,
        utc_text(member.unix_ms)
    ));
    let client = client_of(session, member)?;
    lost_writes::list(session, async |print| {
        let mut summary = client.set_aside_writes(&member.client_url, print).await?;
        if summary.is_complete && name.is_empty() && !away.is_empty() {
            (summary.is_complete, summary.warning) = (false, format!("not back yet: {}", away.join(", ")));
        }
        Ok(summary)
    })
    .await
}

pub(super) async fn discard(session: &Session, args: &RecoverArgs) -> Result<(), Failure> {
    let (holders, away) = holders(session).await?;
    if !away.is_empty() {
        warn(&format!("Note: not back yet, so repeat this later: {}", away.join(", ")));
    }
    if holders.is_empty() {
        return line("No member that answers has set data aside");
    }
    let names: Vec<_> = holders.iter().map(|member| member.name.as_str()).collect();
    warn(&format!("This deletes all set-aside data on {}. --undo and --lost-writes need it.", names.join(", ")));
    if args.dry_run {
        return Ok(());
    }
    args.confirm("Type yes to delete it: ")?;
    let mut result = Ok(());
    for member in &holders {
        match client_of(session, member)?.discard_set_aside(&member.client_url).await {
            Ok(()) => line(&format!("Deleted on {}", member.name))?,
            Err(error) => {
                warn(&format!("NOT DELETED on {}: {error}", member.name));
                result = Err(Failure::at_risk());
            }
        }
    }
    result
}

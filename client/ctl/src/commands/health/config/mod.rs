//! `config`: the settings and certificates that the members use, side by side.

mod certificates;
mod rotation;
mod settings;

use clap::Subcommand;
use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::SettingsResponse;

use crate::failure::{Failure, warn};
use crate::output::name_or_id;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Lists the members' settings with their origin, and marks differences; exit code 10 if one could not restart
    Show {
        /// Also the settings that have their default on all members
        #[arg(long)]
        all: bool,
    },
    /// Lists the members' certificates and trusted CAs, and names the next safe step of a change of the CA
    Certificates,
}

/// The answers by the name of the member, and the names of those that give none.
struct Answers {
    members: Vec<(String, SettingsResponse)>,
    silent: Vec<String>,
}

async fn query_all(session: &Session) -> Result<Answers, Failure> {
    let topology = session.client.topology().await?;
    let client = session.add_members(session.client.clone(), &topology).await?;
    let results = join_all(client.endpoints().iter().map(|endpoint| client.member_settings(endpoint))).await;
    let (found, errors): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    if found.is_empty() {
        return Err(errors.into_iter().find_map(Result::err).map_or_else(Failure::no_answer, Failure::from));
    }
    let mut answers = Answers { members: Vec::new(), silent: Vec::new() };
    for member in &topology.members {
        let name = name_or_id(&member.name, member.id);
        match found.iter().flatten().find(|it| it.header.is_some_and(|header| header.member_id == member.id)) {
            Some(answer) => answers.members.push((name, answer.clone())),
            None => answers.silent.push(name),
        }
    }
    answers.members.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(answers)
}

pub(crate) async fn config(session: &Session, command: ConfigCommand) -> Result<(), Failure> {
    session.printer.reject_table()?;
    let answers = query_all(session).await?;
    let mut is_safe = answers.silent.is_empty();
    match command {
        ConfigCommand::Show { all } => session.printer.show(&settings::Report::new(&answers.members, all))?,
        ConfigCommand::Certificates => {
            let report = certificates::Report::new(&answers);
            is_safe &= !report.is_broken();
            session.printer.show(&report)?;
        }
    }
    for (name, answer) in answers.members.iter().filter(|(_, answer)| !answer.restart_error.is_empty()) {
        warn(&format!("WARNING: {name} would not start again: {}", answer.restart_error));
        is_safe = false;
    }
    for (name, answer) in answers.members.iter().filter(|(_, answer)| !answer.changed.is_empty()) {
        warn(&format!("Note: a restart of {name} would change {}", answer.changed.join(", ")));
    }
    if !answers.silent.is_empty() {
        warn(&format!("WARNING: no answer at the client URL of {}", answers.silent.join(", ")));
    }
    if is_safe { Ok(()) } else { Err(Failure::at_risk()) }
}

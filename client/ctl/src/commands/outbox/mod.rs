//! `outbox`: the queue of writes in an application's directory. Needs no cluster, and sends nothing.

mod output;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use holdfast_client::outbox::{Outbox, OutboxError};

use self::output::OutboxEntries;
use crate::failure::Failure;
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct OutboxArgs {
    /// Directory of the outbox
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: OutboxCommand,
}

#[derive(Clone, Copy, Debug, Subcommand)]
enum OutboxCommand {
    /// Lists pending writes and dead letters; also while the application runs
    List,
    /// Makes a dead letter pending, to be sent when the application starts; if its outcome was unknown, it may be
    /// executed a second time
    Retry { id: u64 },
    /// Deletes a write, so that those behind it can be sent; the application must be stopped
    Drop { id: u64 },
}

/// Prints the writes that are in the outbox after the command.
pub(crate) async fn outbox(session: &Session, args: OutboxArgs) -> Result<(), Failure> {
    let dir = args.dir.ok_or_else(|| Failure::args("--dir is missing: the directory of the outbox"))?;
    match args.command {
        OutboxCommand::List => {}
        OutboxCommand::Retry { id } => Outbox::open_offline(&dir).await?.retry(id).await?,
        OutboxCommand::Drop { id } => Outbox::open_offline(&dir).await?.drop(id).await?,
    }
    session.printer.show(&OutboxEntries(Outbox::inspect(&dir).await?))
}

impl From<OutboxError> for Failure {
    fn from(error: OutboxError) -> Self {
        match error {
            OutboxError::Io { path, error } => Self::file(&format!("cannot use {}", path.display()), &error),
            other => Self::error(other.to_string()),
        }
    }
}

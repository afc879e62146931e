//! `holdfastctl`: the command-line client of Holdfast, with the commands, flags and output of etcdctl.
//!
//! ```text
//! args      the command line
//! help      the groups and examples of --help
//! advice    what to do after a failed request, for each command
//! one file for each family of commands
//! output/   output formats: simple (etcdctl's lines), json (etcdctl's objects), table
//! failure   error messages and exit codes
//! ```

mod advertised;
mod advice;
mod args;
mod audit;
mod auth;
mod backup;
mod canary;
mod endpoint;
mod events;
mod failure;
mod gameday;
mod help;
mod input;
mod interruption;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod manual;
mod member;
mod outbox;
mod output;
mod policy;
mod probe;
mod request;
mod restore;
mod snapshot;
mod status;
mod tls;
mod topology;
mod txn;
mod txn_script;
mod upgrade;
mod watch;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::FromArgMatches as _;
use holdfast_client::{Client, Options};

use args::{Cli, Command, Globals};
use failure::Failure;
use output::Printer;

struct Session {
    client: Client,
    globals: Globals,
    options: Options,
    endpoints: Vec<String>,
    printer: Printer,
    begun: Instant,
}

/// Minimum timeout of a single request, however much of the command's time is used up.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_millis(500);

impl Session {
    fn open(globals: Globals) -> Result<Self, Failure> {
        let endpoints = globals.endpoints();
        // May prompt for a password, which does not count towards the command's timeout.
        let options = globals.options()?;
        let client = globals.request.apply(Client::connect(endpoints.clone(), options.clone())?);
        let printer = Printer::new(globals.write_out, globals.byte_style());
        Ok(Self { client, globals, options, endpoints, printer, begun: Instant::now() })
    }

    /// A client for only one endpoint, with the remaining time of the command.
    fn client_of(&self, endpoint: &str) -> Result<Client, Failure> {
        let left = self.options.request_timeout.saturating_sub(self.begun.elapsed());
        let request_timeout = left.max(REQUEST_TIMEOUT_MIN);
        let client = Client::connect([endpoint], Options { request_timeout, ..self.options.clone() })?;
        Ok(self.globals.request.apply(client))
    }
}

fn main() -> ExitCode {
    let cli = match help::command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => return failure::usage(&error),
    };
    let advice = advice::Advice::of(&cli);
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::error(format!("start failed: {error}")).report(advice),
    };
    let outcome = runtime.block_on(run(cli));
    // A DNS lookup may still block a thread; do not wait for it.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(advice),
    }
}

async fn run(cli: Cli) -> Result<(), Failure> {
    cli.globals.request.check(&cli.command)?;
    let has_key = cli.globals.request.has_key();
    let session = Session::open(cli.globals)?;
    execute(&session, cli.command).await?;
    if has_key && session.client.stats().replays > 0 {
        failure::warn("Note: executed earlier with this idempotency key; this is the response of that time");
    }
    Ok(())
}

async fn execute(session: &Session, command: Command) -> Result<(), Failure> {
    match command {
        Command::Put(args) => kv::put(session, args).await,
        Command::Get(args) => kv::get(session, args).await,
        Command::Del(args) => kv::del(session, args).await,
        Command::Compaction(args) => kv::compaction(session, args).await,
        Command::Txn(args) => txn::txn(session, args).await,
        Command::Watch(args) => watch::watch(session, args).await,
        Command::Lease(command) => lease::lease(session, command).await,
        Command::Lock(args) => lock::lock(session, args).await,
        Command::Elect(args) => lock::elect(session, args).await,
        Command::Member(command) => member::member(session, command).await,
        Command::Endpoint(args) => endpoint::endpoint(session, args).await,
        Command::Auth(command) => auth::auth(session, command).await,
        Command::User(command) => auth::user(session, command).await,
        Command::Role(command) => auth::role(session, command).await,
        Command::Status(args) => status::status(session, args).await,
        Command::Topology => topology::topology(session).await,
        Command::Audit(args) => audit::audit(session, args).await,
        Command::Limits(command) => policy::limits(session, command).await,
        Command::Switch(command) => policy::switch(session, command).await,
        Command::Outbox(args) => outbox::outbox(session, args).await,
        Command::Events(args) => events::events(session, args).await,
        Command::Incident(args) => events::incident(session, args).await,
        Command::Probe(args) => probe::probe(session, args).await,
        Command::Gameday(args) => gameday::gameday(session, args).await,
        Command::Upgrade(command) => upgrade::upgrade(session, command).await,
        Command::Completion { shell } => manual::completion(shell),
        Command::Man { dir } => manual::man(&dir),
        Command::Alarm(command) => maintenance::alarm(session, command).await,
        Command::Defrag(args) => maintenance::defrag(session, args).await,
        Command::Snapshot(command) => snapshot::snapshot(session, command).await,
        Command::Backup(command) => backup::backup(session, command).await,
        Command::Restore(args) => restore::restore(session, args).await,
        Command::MoveLeader(args) => maintenance::move_leader(session, args).await,
        Command::Version => output::line(&format!("holdfastctl {}", args::VERSION)),
    }
}

//! The commands, in the groups of `--help`.
//!
//! A command's module has its arguments, its execution, and the output that only it prints. Commands do not import from
//! other groups: what they share is in `flags`, `session` and `output`. Names are those of etcdctl where it has the
//! same feature.
//!
//! A new command needs a variant of [`Command`], an arm in [`execute`] and in `cli/advice.rs`, an example in
//! `cli/help.rs`, and a line in `jepsen-style-tests/tests/live/ctl/commands.txt`.

pub(crate) mod access;
pub(crate) mod coordination;
pub(crate) mod health;
pub(crate) mod inspect;
pub(crate) mod keys;
mod manual;
pub(crate) mod members;
mod outbox;
pub(crate) mod storage;

use std::path::PathBuf;

use clap::Subcommand;

use self::access::{auth, policy};
use self::coordination::{lease, lock, locks};
use self::health::{alarm, config, endpoint, events, probe, scrub, status, topology};
use self::inspect::{diff, du, history, ls, top};
use self::keys::{add, del, get, put, txn, watch};
use self::members::{gameday, init, kubernetes, member, move_leader, recover, upgrade, wait};
use self::storage::copy::{export, import};
use self::storage::{backup, compaction, defrag, migrate, replication, restore, snapshot};
use crate::failure::Failure;
use crate::output;
use crate::session::Session;
use crate::session::endpoints::{ClusterArgs, require_one_cluster};

/// Output of `version` and `--version` after the program's name. The API version is etcd's.
pub(crate) const VERSION: &str = concat!("version: ", env!("CARGO_PKG_VERSION"), "\nAPI version: 3.5");

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Puts a key; without a value, reads it from standard input
    Put(put::PutCommand),
    /// Adds a number to a counter, and prints the sum
    #[command(after_help = add::HELP)]
    Add(add::AddCommand),
    /// Gets a key or a range of keys
    Get(get::GetArgs),
    /// Deletes a key or a range of keys
    Del(del::DelCommand),
    /// Reads a transaction from standard input and executes it
    #[command(after_help = txn::HELP)]
    Txn(txn::TxnArgs),
    /// Watches a key or a range of keys until interrupted, and may run a command for each event
    #[command(after_help = watch::HELP)]
    Watch(watch::WatchArgs),
    /// Lists the keys and prefixes of one level
    Ls(ls::LsArgs),
    /// Shows what fills the store: keys, size and history by prefix, largest first
    #[command(after_help = du::HELP)]
    Du(du::DuArgs),
    /// Shows who has changed a key, when, and from what
    #[command(after_help = history::HELP)]
    History(history::HistoryArgs),
    /// Shows what has changed below a prefix since a time or revision
    #[command(after_help = diff::HELP)]
    Diff(diff::DiffArgs),
    /// Shows who loads the cluster: prefixes, users, clients, lagging watchers, slow requests
    #[command(after_help = top::HELP)]
    Top(top::TopArgs),
    /// Leases: grant, revoke, timetolive, list, keep-alive
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    /// Holds a lock until interrupted, or while a command runs
    #[command(after_help = lock::HELP)]
    Lock(lock::LockArgs),
    /// Campaigns in an election and leads until interrupted, or shows the leader
    Elect(lock::ElectArgs),
    /// Lists locks and elections with their holders and waiters
    #[command(after_help = locks::HELP)]
    Locks(locks::LocksArgs),
    /// Creates a cluster from empty members that were started with --join: new, restored, or a secondary
    #[command(after_help = init::HELP)]
    Init(init::InitArgs),
    /// Brings back a cluster that has lost its quorum or all its data, or takes one back in time
    #[command(after_help = recover::HELP)]
    Recover(recover::RecoverArgs),
    /// Membership: list, add, decommission, remove, update, promote
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Single members: status, health, hashkv
    Endpoint(endpoint::EndpointArgs),
    /// Authentication: enable, disable, status, rotate
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// Users: add, get, list, delete, passwd, grant-role, revoke-role
    #[command(subcommand)]
    User(auth::UserCommand),
    /// Roles: add, get, list, delete, grant-permission, revoke-permission
    #[command(subcommand)]
    Role(auth::RoleCommand),
    /// Shows whether the cluster works, which failures it survives, and what to do about each problem
    Status(status::StatusArgs),
    /// Shows members by zone, the leader, replication lag, and whether the cluster survives the loss of any zone
    Topology,
    /// What the members use: show, certificates
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Compares the data of all members, value by value; exit code 10 if any differs
    Scrub(scrub::ScrubArgs),
    /// Limits of tenants: set, get, list, remove
    #[command(subcommand)]
    Limits(policy::LimitsCommand),
    /// Switches for incidents: off, on, list
    #[command(subcommand)]
    Switch(policy::SwitchCommand),
    /// The outbox in an application's directory: list, retry, drop
    Outbox(outbox::OutboxArgs),
    /// Shows what has happened in the cluster: leaders, members, alarms, damage, repairs, changes
    Events(events::EventsArgs),
    /// Writes a post-incident report in Markdown: impact, duration, timeline, graphs
    Incident(events::IncidentArgs),
    /// Writes, reads, watches and locks like an application until interrupted, and serves the results as metrics
    Probe(probe::ProbeArgs),
    /// Injects a fault into members that allow it, and checks that clients do not suffer
    Gameday(gameday::GamedayArgs),
    /// Rolling upgrades: plan, run, finish
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Waits until members are ready, or until one can be stopped without an outage
    Wait(wait::WaitArgs),
    /// What the pods of the Helm chart run: reconcile, secrets, zone
    #[command(subcommand)]
    Kubernetes(kubernetes::KubernetesCommand),
    /// Compacts the history before a revision or a time
    Compaction(compaction::CompactionArgs),
    /// Defragments members: returns free space to the file system
    Defrag(ClusterArgs),
    /// Alarms: list, disarm
    #[command(subcommand)]
    Alarm(alarm::AlarmCommand),
    /// Snapshots: save
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// The archive: status, list, verify, now, prune, doctor, drill
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Brings the keys of a prefix back to an earlier time or revision, in the running cluster
    #[command(after_help = restore::HELP)]
    Restore(restore::RestoreArgs),
    /// Writes the keys of a prefix as JSON lines, all from one revision
    #[command(after_help = export::HELP)]
    Export(export::ExportArgs),
    /// Puts the keys of an export, or of other JSON lines
    #[command(after_help = import::HELP)]
    Import(import::ImportArgs),
    /// Secondary clusters: status, switchover, demote, promote, lost-writes
    #[command(subcommand)]
    Replication(replication::ReplicationCommand),
    /// The move from a running etcd: check, start, status, verify, cutover, abort, finish
    #[command(subcommand, after_help = migrate::HELP)]
    Migrate(migrate::MigrateCommand),
    /// Transfers leadership to another member
    MoveLeader(move_leader::MoveLeaderArgs),
    /// Prints the completion script for a shell
    Completion { shell: clap_complete::Shell },
    /// Writes the manual pages into a directory
    #[command(hide = true)]
    Man { dir: PathBuf },
    /// Shows the version
    Version,
}

impl Command {
    /// Whether it concerns the members of a cluster, so that it must not follow the primary to another one.
    fn needs_one_cluster(&self) -> bool {
        matches!(
            self,
            Self::Member(_)
                | Self::MoveLeader(_)
                | Self::Upgrade(_)
                | Self::Gameday(_)
                | Self::Wait(_)
                | Self::Alarm(_)
                | Self::Backup(_)
                | Self::Scrub(_)
                | Self::Config(_)
                | Self::Replication(_)
                | Self::Migrate(_)
        )
    }

    /// Whether it sends no request, addresses each endpoint by itself, or reports unrelated clusters in its output.
    fn accepts_unrelated_clusters(&self) -> bool {
        matches!(
            self,
            Self::Status(_)
                | Self::Endpoint(_)
                | Self::Defrag(_)
                | Self::Init(_)
                | Self::Recover(_)
                | Self::Kubernetes(_)
                | Self::Outbox(_)
                | Self::Completion { .. }
                | Self::Man { .. }
                | Self::Version
        )
    }
}

pub(crate) async fn execute(session: &Session, command: Command) -> Result<(), Failure> {
    if command.needs_one_cluster() {
        require_one_cluster(&session.client).await?;
    } else if !command.accepts_unrelated_clusters() {
        session.client.check_endpoints().await?;
    }
    match command {
        Command::Put(args) => put::put(session, args).await,
        Command::Add(args) => add::add(session, args).await,
        Command::Get(args) => get::get(session, args).await,
        Command::Del(args) => del::del(session, args).await,
        Command::Compaction(args) => compaction::compaction(session, args).await,
        Command::Txn(args) => txn::txn(session, args).await,
        Command::Watch(args) => watch::watch(session, args).await,
        Command::Ls(args) => ls::ls(session, args).await,
        Command::Du(args) => du::du(session, args).await,
        Command::History(args) => history::history(session, args).await,
        Command::Diff(args) => diff::diff(session, args).await,
        Command::Top(args) => top::top(session, args).await,
        Command::Lease(command) => lease::lease(session, command).await,
        Command::Lock(args) => lock::lock(session, args).await,
        Command::Elect(args) => lock::elect(session, args).await,
        Command::Locks(args) => locks::locks(session, args).await,
        Command::Init(args) => init::init(session, &args).await,
        Command::Recover(args) => recover::recover(session, &args).await,
        Command::Member(command) => member::member(session, command).await,
        Command::Endpoint(args) => endpoint::endpoint(session, args).await,
        Command::Auth(command) => auth::auth(session, command).await,
        Command::User(command) => auth::user(session, command).await,
        Command::Role(command) => auth::role(session, command).await,
        Command::Status(args) => status::status(session, args).await,
        Command::Topology => topology::topology(session).await,
        Command::Config(command) => config::config(session, command).await,
        Command::Scrub(args) => scrub::scrub(session, args).await,
        Command::Limits(command) => policy::limits(session, command).await,
        Command::Switch(command) => policy::switch(session, command).await,
        Command::Outbox(args) => outbox::outbox(session, args).await,
        Command::Events(args) => events::events(session, args).await,
        Command::Incident(args) => events::incident(session, args).await,
        Command::Probe(args) => probe::probe(session, args).await,
        Command::Gameday(args) => gameday::gameday(session, args).await,
        Command::Upgrade(command) => upgrade::upgrade(session, command).await,
        Command::Kubernetes(command) => kubernetes::kubernetes(session, command).await,
        Command::Wait(args) => wait::wait(session, args).await,
        Command::Completion { shell } => manual::completion(shell),
        Command::Man { dir } => manual::man(&dir),
        Command::Alarm(command) => alarm::alarm(session, command).await,
        Command::Defrag(args) => defrag::defrag(session, args).await,
        Command::Snapshot(command) => snapshot::snapshot(session, command).await,
        Command::Backup(command) => backup::backup(session, command).await,
        Command::Restore(args) => restore::restore(session, args).await,
        Command::Export(args) => export::export(session, args).await,
        Command::Import(args) => import::import(session, args).await,
        Command::Replication(command) => replication::replication(session, command).await,
        Command::Migrate(command) => migrate::migrate(session, command).await,
        Command::MoveLeader(args) => move_leader::move_leader(session, args).await,
        Command::Version => output::write(format!("holdfastctl {VERSION}\n").as_bytes()),
    }
}

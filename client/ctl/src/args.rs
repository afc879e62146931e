//! The command line. Names are those of etcdctl where it has the same feature.

mod auth;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use holdfast_client::{Login, Options};

pub(crate) use self::auth::{AuthCommand, RoleCommand, UserCommand};
use crate::backup::BackupCommand;
use crate::failure::Failure;
use crate::output::{ByteStyle, Format, go};
use crate::restore::{self, RestoreArgs};
use crate::tls::TlsArgs;
use crate::{events, gameday, input, lock, outbox, policy, probe, request, txn, upgrade};

/// Output of `version` and `--version` after the program's name. The API version is etcd's.
pub(crate) const VERSION: &str = concat!("version: ", env!("CARGO_PKG_VERSION"), "\nAPI version: 3.5");
const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
/// etcdctl's variable for the list of endpoints; used if ours is not set.
const ETCDCTL_ENDPOINTS: &str = "ETCDCTL_ENDPOINTS";
const ETCDCTL_USER: &str = "ETCDCTL_USER";
const ETCDCTL_PASSWORD: &str = "ETCDCTL_PASSWORD";

/// Command-line client of Holdfast, a replicated key-value store. Also works with etcd v3 servers.
#[derive(Debug, Parser)]
#[command(name = "holdfastctl", version = VERSION, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The flags of every command. Their ids must differ from those of all commands' own arguments: clap gives arguments
/// with the same id the same value.
#[derive(Debug, Args)]
pub(crate) struct Globals {
    /// Client addresses of members, separated by commas [env: also ETCDCTL_ENDPOINTS] [default: 127.0.0.1:2379]
    #[arg(long, global = true, value_delimiter = ',', env = "HOLDFASTCTL_ENDPOINTS", value_name = "HOST:PORT")]
    endpoints: Vec<String>,
    /// Timeout for setting up a connection
    #[arg(long, global = true, default_value = "2s", value_parser = go::parse_duration)]
    dial_timeout: Duration,
    /// Timeout for a command, except watches, keep-alives, locks, elections, snapshots, backups, audits and defrag
    #[arg(long, global = true, default_value = "5s", value_parser = go::parse_duration)]
    command_timeout: Duration,
    /// User, as user or user:password [env: also ETCDCTL_USER]
    #[arg(
        id = "login",
        long = "user",
        global = true,
        env = "HOLDFASTCTL_USER",
        hide_env_values = true,
        value_name = "USER[:PASSWORD]"
    )]
    login: Option<String>,
    /// Password, if --user has none [env: also ETCDCTL_PASSWORD]
    #[arg(long, global = true, env = "HOLDFASTCTL_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value = "simple")]
    pub(crate) write_out: Format,
    /// Show keys and values as \xNN
    #[arg(long, global = true)]
    hex: bool,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    pub(crate) request: request::RequestArgs,
}

impl Globals {
    pub(crate) fn endpoints(&self) -> Vec<String> {
        // An empty variable counts as unset.
        if self.endpoints.iter().any(|endpoint| !endpoint.is_empty()) {
            return self.endpoints.clone();
        }
        let from_env = std::env::var(ETCDCTL_ENDPOINTS).unwrap_or_default();
        let listed = if from_env.is_empty() { DEFAULT_ENDPOINT } else { &from_env };
        listed.split(',').map(str::to_owned).collect()
    }

    pub(crate) fn options(&self) -> Result<Options, Failure> {
        Ok(Options {
            connect_timeout: self.dial_timeout,
            request_timeout: self.command_timeout,
            login: self.login(),
            tls: self.tls.tls()?,
            ..Options::default()
        })
    }

    /// Reads a missing password from standard input.
    fn login(&self) -> Option<Login> {
        let given = self.login.clone().or_else(|| std::env::var(ETCDCTL_USER).ok()).filter(|user| !user.is_empty())?;
        let password = self.password.clone().or_else(|| std::env::var(ETCDCTL_PASSWORD).ok());
        let (user, password) = match (given.split_once(':'), &password) {
            (_, Some(password)) => (given.clone(), password.clone()),
            (Some((user, password)), None) => (user.to_owned(), password.to_owned()),
            (None, None) => (given.clone(), input::password(&format!("Password of {given}: ")).unwrap_or_default()),
        };
        Some(Login { user, password })
    }

    pub(crate) fn byte_style(&self) -> ByteStyle {
        if self.hex { ByteStyle::Hex } else { ByteStyle::Raw }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Puts a key; without a value, reads it from standard input
    Put(PutArgs),
    /// Gets a key or a range of keys
    Get(GetArgs),
    /// Deletes a key or a range of keys
    Del(DelArgs),
    /// Reads a transaction from standard input and executes it
    #[command(after_help = txn::HELP)]
    Txn(TxnArgs),
    /// Watches a key or a range of keys until interrupted
    Watch(WatchArgs),
    /// Leases: grant, revoke, timetolive, list, keep-alive
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Holds a lock until interrupted, or while a command runs
    #[command(after_help = lock::HELP)]
    Lock(LockArgs),
    /// Campaigns in an election and leads until interrupted, or shows the leader
    Elect(ElectArgs),
    /// Membership: list, add, remove, update, promote
    #[command(subcommand)]
    Member(MemberCommand),
    /// Single members: status, health, hashkv
    Endpoint(EndpointArgs),
    /// Authentication: enable, disable, status, rotate
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Users: add, get, list, delete, passwd, grant-role, revoke-role
    #[command(subcommand)]
    User(UserCommand),
    /// Roles: add, get, list, delete, grant-permission, revoke-permission
    #[command(subcommand)]
    Role(RoleCommand),
    /// Shows whether the cluster works, which failures it survives, and what to do about each problem
    Status(crate::status::StatusArgs),
    /// Shows members by zone, the leader, replication lag, and whether the cluster survives the loss of any zone
    Topology,
    /// Compares the data of all members, value by value; exit code 10 if any differs
    Audit(AuditArgs),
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
    /// Compacts the history before a revision
    Compaction(CompactionArgs),
    /// Defragments members: returns free space to the file system
    Defrag(ClusterArgs),
    /// Alarms: list, disarm
    #[command(subcommand)]
    Alarm(AlarmCommand),
    /// Snapshots: save
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// The archive: status, list, verify, now, prune, doctor, drill
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Brings the keys of a prefix back to an earlier time or revision, in the running cluster
    #[command(after_help = restore::HELP)]
    Restore(RestoreArgs),
    /// Transfers leadership to another member
    MoveLeader(MoveLeaderArgs),
    /// Prints the completion script for a shell
    Completion { shell: clap_complete::Shell },
    /// Writes the manual pages into a directory
    #[command(hide = true)]
    Man { dir: PathBuf },
    /// Shows the version
    Version,
}

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    pub(crate) key: OsString,
    /// [default: standard input]
    pub(crate) value: Option<OsString>,
    /// Lease to attach the key to, in hexadecimal
    #[arg(long)]
    pub(crate) lease: Option<String>,
    /// Show the previous key-value pair
    #[arg(long)]
    pub(crate) prev_kv: bool,
    /// Keep the value, change only the lease
    #[arg(long)]
    pub(crate) ignore_value: bool,
    /// Keep the lease
    #[arg(long)]
    pub(crate) ignore_lease: bool,
}

/// The keys of a read or a deletion.
#[derive(Debug, Args)]
pub(crate) struct RangeArgs {
    pub(crate) key: OsString,
    /// End of the range, exclusive
    pub(crate) range_end: Option<OsString>,
    /// All keys with the key as prefix
    #[arg(long)]
    pub(crate) prefix: bool,
    /// All keys from the key on
    #[arg(long)]
    pub(crate) from_key: bool,
}

#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// l: linearizable, confirmed by a quorum; s: serializable, from the member's own state
    #[arg(long, default_value = "l")]
    pub(crate) consistency: String,
    /// Read at this revision
    #[arg(long, default_value_t = 0)]
    pub(crate) rev: i64,
    /// Maximum number of keys; 0 is no limit
    #[arg(long, default_value_t = 0)]
    pub(crate) limit: i64,
    /// ASCEND or DESCEND
    #[arg(long, default_value = "")]
    pub(crate) order: String,
    /// CREATE, KEY, MODIFY, VALUE or VERSION
    #[arg(long, default_value = "")]
    pub(crate) sort_by: String,
    /// Omit the keys (simple output)
    #[arg(long)]
    pub(crate) print_value_only: bool,
    /// Omit the values
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Show only the number of keys
    #[arg(long)]
    pub(crate) count_only: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DelArgs {
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Show the deleted key-value pairs
    #[arg(long)]
    pub(crate) prev_kv: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TxnArgs {
    /// Prompt for the blocks
    #[arg(short, long)]
    pub(crate) interactive: bool,
}

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    pub(crate) key: OsString,
    /// End of the range, exclusive
    pub(crate) range_end: Option<OsString>,
    /// All keys with the key as prefix
    #[arg(long)]
    pub(crate) prefix: bool,
    /// First revision to show
    #[arg(long, default_value_t = 0)]
    pub(crate) rev: i64,
    /// Show the previous key-value pairs
    #[arg(long)]
    pub(crate) prev_kv: bool,
    /// Show periodic progress while nothing changes
    #[arg(long)]
    pub(crate) progress_notify: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CompactionArgs {
    pub(crate) revision: i64,
    /// Wait until the history is deleted from disk
    #[arg(long)]
    pub(crate) physical: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Grants a lease
    Grant {
        /// TTL in seconds
        ttl: i64,
    },
    /// Revokes a lease and deletes its keys
    Revoke { id: String },
    /// Shows the remaining TTL of a lease
    Timetolive {
        id: String,
        /// List its keys
        #[arg(long)]
        keys: bool,
    },
    /// Lists all leases
    List,
    /// Keeps a lease alive until interrupted
    KeepAlive {
        id: String,
        /// Renew once and exit
        #[arg(long)]
        once: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    pub(crate) name: OsString,
    /// TTL in seconds: without renewal, the lock is released after this time
    #[arg(long, default_value_t = 10)]
    pub(crate) ttl: i64,
    /// Command to run while the lock is held
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    pub(crate) name: OsString,
    /// Value that the leader publishes
    pub(crate) proposal: Option<OsString>,
    /// Show the current leader and every change
    #[arg(short, long)]
    pub(crate) listen: bool,
}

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
    Remove { id: String },
    /// Changes the peer URLs of a member
    Update {
        id: String,
        #[arg(long, value_delimiter = ',', required = true)]
        peer_urls: Vec<String>,
    },
    /// Promotes a learner to voter
    Promote { id: String },
}

#[derive(Debug, Args)]
pub(crate) struct EndpointArgs {
    #[command(subcommand)]
    pub(crate) command: EndpointCommand,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    /// All members of the cluster, not only the given endpoints
    #[arg(long, global = true)]
    pub(crate) cluster: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum EndpointCommand {
    /// Shows version, size, role and log position
    Status,
    /// Checks whether each endpoint can commit
    Health,
    /// Shows the hash of the history; equal revisions must have equal hashes
    Hashkv {
        /// Hash up to this revision; 0 is the current one
        #[arg(long, default_value_t = 0)]
        rev: i64,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Compare now, instead of showing the result of the last daily audit
    #[arg(long)]
    pub(crate) now: bool,
    /// With --now: only keys with this prefix
    #[arg(long, value_name = "PREFIX", requires = "now")]
    pub(crate) prefix: Option<OsString>,
    /// With --now: as slowly as the daily audit, so that clients do not notice it
    #[arg(long, requires = "now")]
    pub(crate) paced: bool,
}

#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum AlarmCommand {
    /// Lists the active alarms
    List,
    /// Disarms all alarms
    Disarm,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Saves a snapshot of one member to a file and verifies it
    Save { path: PathBuf },
}

#[derive(Debug, Args)]
pub(crate) struct MoveLeaderArgs {
    /// ID of the new leader, in hexadecimal
    pub(crate) target: String,
}

/// The bytes of an argument.
pub(crate) fn bytes(argument: OsString) -> Vec<u8> {
    argument.into_vec()
}

#[cfg(test)]
mod tests;

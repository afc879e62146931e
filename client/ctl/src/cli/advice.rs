//! What to do after a failed request, which differs between commands.

use crate::cli::Cli;
use crate::commands::Command;
use crate::commands::access::auth::{AuthCommand, RoleCommand, UserCommand};
use crate::commands::coordination::lease::LeaseCommand;
use crate::commands::coordination::locks::LocksArgs;
use crate::commands::health::alarm::AlarmCommand;
use crate::commands::inspect::diff::DiffArgs;
use crate::commands::inspect::du::DuArgs;
use crate::commands::inspect::history::HistoryArgs;
use crate::commands::inspect::ls::LsArgs;
use crate::commands::members::member::MemberCommand;
use crate::failure::Advice;

const READ_KEYS: &str = "read the keys (`get`) before you repeat the command";
const REPEAT: &str = "repeat the command: a second execution changes nothing";
const SAME_KEY: &str = "repeat the command with the same --idempotency-key: it is executed at most once";
const EXPIRES: &str = "repeat the command: what the first one left behind ends with its lease";
const MEMBERS: &str = "`member list` shows whether the change was made; if not, repeat the command";
const USERS: &str = "`user list` and `user get` show whether the change was made; if not, repeat the command";
const ROLES: &str = "`role list` and `role get` show whether the change was made; if not, repeat the command";

impl Advice {
    pub(crate) fn of(Cli { globals, command, .. }: &Cli) -> Self {
        let may_read_locally = match command {
            Command::Get(args) => args.consistency == "l",
            Command::Ls(LsArgs { level, .. }) | Command::Du(DuArgs { level, .. }) => {
                !level.consistency.is_serializable()
            }
            Command::History(HistoryArgs { consistency, .. }) | Command::Diff(DiffArgs { consistency, .. }) => {
                !consistency.is_serializable()
            }
            Command::Locks(LocksArgs { consistency, .. }) | Command::Lease(LeaseCommand::List(consistency)) => {
                !consistency.is_serializable()
            }
            _ => false,
        };
        let after_unknown_outcome = if globals.request.has_key() { SAME_KEY } else { after_unknown_outcome(command) };
        Self { after_unknown_outcome, may_read_locally }
    }
}

fn after_unknown_outcome(command: &Command) -> &'static str {
    match command {
        Command::Put(_) | Command::Add(_) | Command::Del(_) | Command::Txn(_) => READ_KEYS,
        Command::Compaction(_) | Command::Defrag(_) | Command::Alarm(AlarmCommand::Disarm) | Command::Upgrade(_) => {
            REPEAT
        }
        Command::Limits(_) | Command::Switch(_) | Command::Init(_) | Command::Kubernetes(_) => REPEAT,
        Command::Recover(_) => REPEAT,
        Command::Lock(_) | Command::Elect(_) => EXPIRES,
        Command::Lease(lease) => match lease {
            LeaseCommand::Grant { .. } => "repeat the command: without keep-alives, the first lease expires",
            LeaseCommand::Revoke { .. } | LeaseCommand::KeepAlive { .. } => REPEAT,
            LeaseCommand::Timetolive { .. } | LeaseCommand::List(_) => "",
        },
        Command::Member(MemberCommand::List) => "",
        Command::Member(MemberCommand::Decommission { .. }) => REPEAT,
        Command::Member(_) => MEMBERS,
        Command::Auth(AuthCommand::Status) => "",
        Command::Auth(_) => "`auth status` shows whether the change was made",
        Command::User(UserCommand::Get { .. } | UserCommand::List) => "",
        Command::User(UserCommand::Passwd { .. }) => REPEAT,
        Command::User(_) => USERS,
        Command::Role(RoleCommand::Get { .. } | RoleCommand::List) => "",
        Command::Role(_) => ROLES,
        Command::Restore(_) | Command::Import(_) => "repeat the command: it writes only what still differs",
        Command::Replication(_) => "`replication status` shows the role; the command is safe to repeat",
        Command::Migrate(_) => "`migrate status` shows the phase; the command is safe to repeat",
        Command::MoveLeader(_) => "`topology` shows the leader",
        Command::Get(_)
        | Command::Watch(_)
        | Command::Ls(_)
        | Command::Du(_)
        | Command::History(_)
        | Command::Diff(_)
        | Command::Top(_)
        | Command::Locks(_)
        | Command::Endpoint(_)
        | Command::Status(_)
        | Command::Topology
        | Command::Config(_)
        | Command::Events(_)
        | Command::Incident(_)
        | Command::Probe(_)
        | Command::Gameday(_)
        | Command::Wait(_)
        | Command::Completion { .. }
        | Command::Man { .. }
        | Command::Scrub(_)
        | Command::Alarm(AlarmCommand::List)
        | Command::Snapshot(_)
        | Command::Export(_)
        | Command::Backup(_)
        | Command::Outbox(_)
        | Command::Version => "",
    }
}

//! The layout of `--help`: commands in groups, global flags after a command's own, and examples.

use clap::{Command, CommandFactory as _};

use crate::cli::Cli;

const EXIT_CODES: &str = "\
Exit codes:
  0       Done
  1       Rejected, or an unknown flag or command. After `outcome unknown`, the change may have been made
  2       No member accepted the request in time, and nothing was changed; or interrupted, and safe to repeat
  3, 4    Invalid standard input; invalid value of a flag
  5       The server ended the watch
  6       A file could not be read or written
  7       A condition such as --if-value does not hold, or the key of --raw is missing
  10, 11  A check such as `status` or `backup status` found a problem; a severe one
  112     A lock was not free within the time of --wait
  113     A lock or a leadership was lost, or a lease was not renewed in time
  128     Invalid arguments";

/// The groups in the order of the help text, with at least one example for each command.
const GROUPS: [(&str, &[&str]); 9] = [
    (
        "Keys",
        &[
            "put app/mode blue",
            "put services/web/n1 10.0.0.1:80 --lease 694d7f2a8c1b0e05",
            "put codes/ann 4711 --ttl 30s",
            "put app/mode green --if-value blue",
            "put jobs/7 done --lock locks/jobs --token 4711",
            "add visits 1",
            "get app/mode",
            "get app/mode --raw",
            "get app/mode --at 2h",
            "get --prefix app/ --keys-only",
            "del --prefix tmp/",
            "del --all",
            "txn --interactive",
            "watch --prefix app/",
        ],
    ),
    (
        "Seeing inside",
        &[
            "ls app/",
            "du",
            "du /registry/ --limit 5",
            "history app/mode",
            "history app/mode --from 2d --keys-only",
            "diff app/ --from 15m",
            "diff app/ --from 2026-12-24T14:31:00Z --to 2026-12-24T14:40:00Z --keys-only",
            "top",
            "top /registry/ --by bytes --period 15m --once",
        ],
    ),
    (
        "Leases and locks",
        &[
            "lease grant 60",
            "lease revoke 694d7f2a8c1b0e05",
            "lease timetolive 694d7f2a8c1b0e05 --keys",
            "lease list",
            "lease keep-alive 694d7f2a8c1b0e05",
            "lock nightly-report ./report.sh",
            "elect scheduler host-a",
            "elect scheduler --listen",
            "locks",
            "locks nightly-report --waiters",
        ],
    ),
    (
        "Health",
        &[
            "status",
            "topology",
            "endpoint status --cluster -w table",
            "endpoint health --cluster",
            "endpoint hashkv --cluster",
            "events --from 2h --kind leader",
            "incident --from 2026-12-24T14:20:00Z --to 2026-12-24T15:00:00Z",
            "probe --once",
            "scrub --now",
            "config show",
            "config certificates",
            "alarm list",
            "alarm disarm",
        ],
    ),
    (
        "Members",
        &[
            "init",
            "init --restore-from s3://backups/prod --to latest",
            "init --follow s3://backups/prod",
            "member list -w table",
            "member decommission n4",
            "member add n4 --learner --peer-urls https://n4.example.internal:2380",
            "member remove n2",
            "member update n2 --peer-urls https://n5.example.internal:2380",
            "member promote n4",
            "move-leader n1",
            "wait --ready",
            "wait --ready n2 --timeout 10m",
            "wait --ok-to-stop n2",
            "upgrade plan",
            "upgrade run --restart-command 'ssh {host} ./install new.deb'",
            "upgrade finish",
            "gameday zone zone-a --duration 1m",
        ],
    ),
    (
        "Backup and space",
        &[
            "recover --dry-run",
            "recover --to 2026-12-24T14:31:00Z",
            "recover --lost-writes",
            "backup status",
            "backup list",
            "backup verify --level replay",
            "backup now",
            "backup prune --dry-run",
            "backup doctor",
            "backup keys list",
            "backup keys add offline.key",
            "backup keys rotate --with offline.key",
            "backup keys remove 5c1f0e9ab2d47c30 --with offline.key",
            "backup drill",
            "restore --prefix app/ --to 2026-12-24T14:31:00Z --dry-run",
            "export app/ app.jsonl",
            "export app/ app.jsonl --resume --rate 1MiB",
            "export app/ --at 5m",
            "import config.yaml --prefix config/ --prune --dry-run",
            "import app.jsonl",
            "import app.jsonl --to-prefix staging/app/ --overwrite --dry-run",
            "replication status",
            "replication switchover --endpoints east-1:2379,east-2:2379 --to west-1:2379,west-2:2379",
            "replication demote --endpoints east-1:2379 --to west-1:2379",
            "replication promote --endpoints west-1:2379",
            "replication promote --endpoints east-1:2379 --back-from west-1:2379",
            "replication promote --endpoints west-1:2379 --force",
            "replication lost-writes -w json",
            "replication forget west",
            "snapshot save backup.db --endpoints 127.0.0.1:2379",
            "compaction 1200",
            "compaction 10m",
            "defrag --cluster",
        ],
    ),
    (
        "Moving from etcd",
        &[
            "migrate check --from etcd-1:2379,etcd-2:2379,etcd-3:2379",
            "migrate start --from etcd-1:2379,etcd-2:2379,etcd-3:2379",
            "migrate start --from etcd-1:2379 --from-user migration --from-cacert etcd-ca.pem --rate 20MiB",
            "migrate start --from old-1:2379,old-2:2379,old-3:2379 --prefix /registry/events/",
            "migrate status",
            "migrate verify",
            "migrate cutover",
            "migrate abort",
            "migrate finish",
        ],
    ),
    (
        "Users and limits",
        &[
            "auth enable",
            "auth disable",
            "auth status",
            "auth rotate",
            "user add web",
            "user get web",
            "user list",
            "user delete web",
            "user passwd web",
            "user grant-role web app",
            "user revoke-role web app",
            "role add app",
            "role get app",
            "role list",
            "role delete app",
            "role grant-permission app readwrite app/ --prefix",
            "role revoke-permission app app/ --prefix",
            "limits set --prefix app/ --requests-per-second 500 --stored-bytes 1GiB",
            "limits get --prefix app/",
            "limits list",
            "limits remove --tenant-user web",
            "switch off large-ranges --reason 'scans overload the cluster'",
            "switch on large-ranges",
            "switch on prefix-writes --prefix /registry/events/",
            "switch list",
        ],
    ),
    (
        "Other",
        &[
            "outbox list --dir ./outbox",
            "outbox retry 17 --dir ./outbox",
            "outbox drop 17 --dir ./outbox",
            "kubernetes reconcile db --job db-1 --replicas 3 --peer-url https://{pod}.default.svc:2380",
            "kubernetes secrets db --password-secret db-root",
            "kubernetes zone node-1 --config-file zone.yaml",
            "completion bash",
            "version",
        ],
    ),
];

pub(crate) fn command() -> Command {
    let root = Cli::command().mut_args(|flag| flag.help_heading("Global options"));
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (group, examples) in GROUPS {
        template.push_str(&format!("\n{group}:\n"));
        let mut names: Vec<_> = examples.iter().filter_map(|example| example.split(' ').next()).collect();
        names.dedup();
        for command in names.into_iter().filter_map(|name| root.find_subcommand(name)) {
            template.push_str(&format!("  {:<13}{}\n", command.get_name(), command.get_about().unwrap_or_default()));
        }
    }
    template.push_str(&format!("\nGlobal options:\n{{options}}\n\n{EXIT_CODES}\n\n"));
    template.push_str("`holdfastctl COMMAND --help` shows a command's flags and examples.");
    root.help_template(template).mut_subcommands(|command| with_examples(command, ""))
}

/// `parents` is the names above the command, each followed by a space.
fn with_examples(command: Command, parents: &str) -> Command {
    let path = format!("{parents}{} ", command.get_name());
    let own = examples().filter(|example| format!("{example} ").starts_with(&path));
    let lines: String = own.map(|example| format!("\n  holdfastctl {example}")).collect();
    if lines.is_empty() {
        return command;
    }
    let notes = command.get_after_help().map(|notes| format!("{notes}\n\n")).unwrap_or_default();
    command.after_help(format!("{notes}Examples:{lines}")).mut_subcommands(|command| with_examples(command, &path))
}

pub(crate) fn examples() -> impl Iterator<Item = &'static str> {
    GROUPS.into_iter().flat_map(|(_, examples)| examples.iter().copied())
}

//! `holdfast snapshot restore` and `holdfast snapshot status`: like `etcdutl` for files of `snapshot save`, with the
//! same flags and defaults.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::{EXIT_START_FAILED, EXIT_USAGE, print};
use holdfast_node::backup::{DigestCheck, SnapshotReader, Summary};
use holdfast_node::config::peer_urls_by_name;
use holdfast_node::env::RealDisk;
use holdfast_node::node::io::Io;
use holdfast_node::node::{RestoreOptions, restore};
use holdfast_node::types::ByteSize;

const URL_DEFAULT: &str = "http://localhost:2380";

pub(super) fn value(name: &'static str, placeholder: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(placeholder).help(help).allow_hyphen_values(true)
}

/// The flags that describe one member of a new cluster.
pub(super) fn member_arguments() -> [Arg; 4] {
    [
        value("name", "NAME", "Name of the member").default_value("default"),
        value("initial-cluster", "NAME=URL,...", "All members of the new cluster [default: NAME and its URLs]"),
        value("initial-cluster-token", "TOKEN", "Token of the new cluster; use a new one")
            .default_value("etcd-cluster"),
        value("initial-advertise-peer-urls", "URL,...", "Peer URLs of this member").default_value(URL_DEFAULT),
    ]
}

pub fn command() -> Command {
    let file = || Arg::new("file").value_name("FILE").required(true).help("A file of `etcdctl snapshot save`");
    let restore = Command::new("restore")
        .about("Create a data directory from a snapshot, Holdfast's or etcd's: once for each member of a new cluster")
        .args_override_self(true)
        .arg(file())
        .arg(value("data-dir", "DIR", "Directory to create; must be empty or missing [default: NAME.etcd]"))
        .args(member_arguments())
        .arg(
            Arg::new("skip-hash-check")
                .long("skip-hash-check")
                .action(ArgAction::SetTrue)
                .help("Accept a file without a digest, such as a copy of a data directory's database"),
        )
        .arg(value("bump-revision", "N", "Add this number to the revision").value_parser(clap::value_parser!(u64)))
        .arg(
            Arg::new("mark-compacted")
                .long("mark-compacted")
                .action(ArgAction::SetTrue)
                .help("Drop the history before the raised revision; needed with --bump-revision"),
        );
    let status = Command::new("status").about("Show revision, keys and size of a snapshot").arg(file()).arg(
        Arg::new("write-out")
            .long("write-out")
            .short('w')
            .value_parser(["simple", "json", "table", "fields"])
            .default_value("simple")
            .help("Output format"),
    );
    Command::new("snapshot")
        .about("Check or restore a snapshot file, without a server")
        .subcommand_required(true)
        .subcommand(restore)
        .subcommand(status)
}

pub fn run(matches: &ArgMatches) -> u8 {
    match matches.subcommand() {
        Some(("restore", matches)) => run_restore(matches),
        Some(("status", matches)) => run_status(matches),
        _ => EXIT_USAGE,
    }
}

pub(super) fn text(matches: &ArgMatches, name: &str) -> Option<String> {
    matches.get_one::<String>(name).cloned()
}

/// The peer URLs of the new cluster's members, from [`member_arguments`].
pub(super) fn initial_cluster(matches: &ArgMatches) -> Result<BTreeMap<String, Vec<String>>, String> {
    let name = text(matches, "name").unwrap_or_default();
    let own = text(matches, "initial-advertise-peer-urls").unwrap_or_default();
    let own_as_cluster = || own.split(',').map(|url| format!("{name}={}", url.trim())).collect::<Vec<_>>().join(",");
    let cluster = text(matches, "initial-cluster").unwrap_or_else(own_as_cluster);
    peer_urls_by_name(&cluster, &name, &own).map_err(|wrong| format!("--initial-cluster: {wrong}"))
}

fn plan(matches: &ArgMatches) -> Result<RestoreOptions, String> {
    let (name, initial_cluster) = (text(matches, "name").unwrap_or_default(), initial_cluster(matches)?);
    let bump = matches.get_one::<u64>("bump-revision").copied().filter(|by| *by > 0);
    match (bump, matches.get_flag("mark-compacted")) {
        (Some(_), false) => {
            return Err("--bump-revision needs --mark-compacted: skipped revisions have no history".into());
        }
        (None, true) => return Err("--mark-compacted needs --bump-revision".into()),
        _ => {}
    }
    let check = if matches.get_flag("skip-hash-check") { DigestCheck::Skipped } else { DigestCheck::Required };
    Ok(RestoreOptions {
        file: PathBuf::from(text(matches, "file").unwrap_or_default()),
        check,
        data_dir: PathBuf::from(text(matches, "data-dir").unwrap_or_else(|| format!("{name}.etcd"))),
        name,
        initial_cluster,
        token: text(matches, "initial-cluster-token").unwrap_or_default(),
        bump,
    })
}

fn run_restore(matches: &ArgMatches) -> u8 {
    let plan = match plan(matches) {
        Ok(plan) => plan,
        Err(wrong) => {
            print::error(&format!("holdfast: {wrong}"));
            return EXIT_USAGE;
        }
    };
    match restore(&Io::real(), &plan) {
        Ok(done) => {
            let imported = done.imported;
            print::output(&format!(
                "restored {} to {}: revision {}, {} keys, {} leases; member {} ({}) of cluster {}",
                plan.file.display(),
                plan.data_dir.display(),
                imported.revision,
                imported.keys,
                imported.leases,
                plan.name,
                done.member,
                done.cluster,
            ))
        }
        Err(error) => {
            print::error(&format!("holdfast: {error}"));
            EXIT_START_FAILED
        }
    }
}

fn run_status(matches: &ArgMatches) -> u8 {
    let path = text(matches, "file").unwrap_or_default();
    // Like etcdutl, accepts a database without a digest. `restore` verifies the digest.
    let summary =
        SnapshotReader::open(&RealDisk, Path::new(&path), DigestCheck::Skipped).and_then(|file| file.summary());
    match summary {
        Ok(summary) => print::output(&format_summary(summary, &text(matches, "write-out").unwrap_or_default())),
        Err(error) => {
            print::error(&format!("holdfast: {error}"));
            EXIT_START_FAILED
        }
    }
}

fn format_summary(summary: Summary, form: &str) -> String {
    let Summary { hash, revision, entries, bytes } = summary;
    let size = ByteSize(bytes).to_string();
    match form {
        "json" => {
            format!("{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{entries},\"totalSize\":{bytes}}}")
        }
        "fields" => format!("\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {entries}\n\"Size\" : {bytes}"),
        "table" => table(&[
            ("HASH", format!("{hash:x}")),
            ("REVISION", revision.to_string()),
            ("TOTAL KEYS", entries.to_string()),
            ("TOTAL SIZE", size),
        ]),
        _ => format!("{hash:x}, {revision}, {entries}, {size}"),
    }
}

fn table(columns: &[(&str, String)]) -> String {
    let width = |column: &(&str, String)| column.0.len().max(column.1.len());
    let line: String = columns.iter().map(|column| format!("+{}", "-".repeat(width(column) + 2))).collect();
    let names: String =
        columns.iter().map(|column| format!("| {:^width$} ", column.0, width = width(column))).collect();
    let values: String =
        columns.iter().map(|column| format!("| {:>width$} ", column.1, width = width(column))).collect();
    format!("{line}+\n{names}|\n{line}+\n{values}|\n{line}+")
}

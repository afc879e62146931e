//! `holdfast snapshot restore` and `holdfast snapshot status`: like `etcdutl` for files of `snapshot save`, with the
//! same flags. `holdfast snapshot save` makes such a file from a data directory.

use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command};
use holdfast_backup::encryption::Key;
use holdfast_base::env::RealDisk;
use holdfast_base::types::ByteSize;
use holdfast_node::archive::read_key_file;
use holdfast_node::etcd_snapshot::{DigestCheck, SnapshotReader, Summary};
use holdfast_node::node::first_state::Backup;
use holdfast_node::node::io::Io;
use holdfast_node::node::{ReplayStop, save_snapshot};

use super::new_cluster::{self, Destination, NewMember};
use super::{EXIT_START_FAILED, EXIT_USAGE, print};

const KEY_FILE: &str = "encryption-key-file";

pub(super) fn value(name: &'static str, placeholder: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(placeholder).help(help).allow_hyphen_values(true)
}

pub fn command() -> Command {
    let file = || Arg::new("file").value_name("FILE").required(true).help("A file of `etcdctl snapshot save`");
    let key_file = || value(KEY_FILE, "FILE", "The key of an encrypted snapshot");
    let restore = Command::new("restore")
        .about("Create a data directory from a snapshot, Holdfast's or etcd's: once for each member of a new cluster")
        .args_override_self(true)
        .arg(file())
        .arg(value("data-dir", "DIR", "Directory to create; must be empty or missing [default: NAME.etcd]"))
        .args(new_cluster::arguments())
        .arg(
            Arg::new("skip-hash-check")
                .long("skip-hash-check")
                .action(ArgAction::SetTrue)
                .help("Accept a file without a digest, such as a copy of a data directory's database"),
        );
    let status = Command::new("status").about("Show revision, keys and size of a snapshot").arg(file()).arg(
        Arg::new("write-out")
            .long("write-out")
            .short('w')
            .value_parser(["simple", "json", "table", "fields", "last-entry"])
            .default_value("simple")
            .help("Output format"),
    );
    let save = Command::new("save")
        .about("Make a snapshot of a stopped member, up to the first log entry that cannot be applied")
        .arg(file().help("The file to write"))
        .arg(value("data-dir", "DIR", "Data directory of the member; it is not changed").required(true))
        .arg(value("wal-dir", "DIR", "Directory of its log [default: DIR/wal]"));
    Command::new("snapshot")
        .about("Save, check or restore a snapshot file, without a server")
        .subcommand_required(true)
        .subcommand(save.arg(value(KEY_FILE, "FILE", "Encrypt the snapshot with the first key in this file")))
        .subcommand(restore.arg(key_file()))
        .subcommand(status.arg(key_file()))
}

pub fn run(matches: &ArgMatches) -> u8 {
    let Some((name, matches)) = matches.subcommand() else { return EXIT_USAGE };
    let keys = match text(matches, KEY_FILE).map(|file| read_key_file(&RealDisk, Path::new(&file))).transpose() {
        Ok(keys) => keys.unwrap_or_default(),
        Err(error) => {
            print::error(&format!("holdfast: {error}"));
            return EXIT_USAGE;
        }
    };
    match name {
        "save" => run_save(matches, keys.first()),
        "restore" => run_restore(matches, &keys),
        "status" => run_status(matches, &keys),
        _ => EXIT_USAGE,
    }
}

pub(super) fn text(matches: &ArgMatches, name: &str) -> Option<String> {
    matches.get_one::<String>(name).cloned()
}

fn run_restore(matches: &ArgMatches, keys: &[Key]) -> u8 {
    let fail = |code, error: &dyn std::fmt::Display| {
        print::error(&format!("holdfast: {error}"));
        code
    };
    let member = match NewMember::from_arguments(matches) {
        Ok(member) => member,
        Err(wrong) => return fail(EXIT_USAGE, &wrong),
    };
    let NewMember { name, data_dir, wal_dir, cluster, archive } = member;
    let file = PathBuf::from(text(matches, "file").unwrap_or_default());
    let data_dir = data_dir.unwrap_or_else(|| format!("{name}.etcd").into());
    let to = Destination { cluster, data_dirs: vec![(name.clone(), data_dir.clone())], wal_dir };
    let check = if matches.get_flag("skip-hash-check") { DigestCheck::Skipped } else { DigestCheck::Required };
    let restoring = || {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("runtime start failed: {error}"))?;
        let io = Io::real();
        let snapshot = SnapshotReader::open_with_keys(&RealDisk, &file, check, keys).map_err(|it| it.to_string())?;
        let backup = Backup::snapshot(snapshot, archive.map(|location| io.open_archive(&location)));
        runtime.block_on(new_cluster::restore(matches, &io, backup.map_err(|it| it.to_string())?, &to))
    };
    match restoring() {
        Ok(done) => print::output(&format!(
            "restored {} to {}: {}; member {name} of cluster {}\n{}",
            file.display(),
            data_dir.display(),
            done.summary.point,
            done.cluster,
            new_cluster::describe(done.revisions),
        )),
        Err(error) => fail(EXIT_START_FAILED, &error),
    }
}

fn run_save(matches: &ArgMatches, key: Option<&Key>) -> u8 {
    let [file, data_dir] = ["file", "data-dir"].map(|name| PathBuf::from(text(matches, name).unwrap_or_default()));
    let wal_dir = text(matches, "wal-dir").map_or_else(|| data_dir.join("wal"), PathBuf::from);
    let saved = match save_snapshot(&data_dir, &wal_dir, &file, key) {
        Ok(saved) => saved,
        Err(error) => {
            print::error(&format!("holdfast: {error}"));
            return EXIT_START_FAILED;
        }
    };
    if let Some(damage) = &saved.recorded_damage {
        print::error(&format!("holdfast: warning: the member has recorded: {damage}; prefer a member without damage"));
    }
    if let Some(stop) = &saved.stop {
        let advice = if matches!(stop, ReplayStop::Failed { .. }) { "" } else { "; another member may have more" };
        print::error(&format!("holdfast: warning: the rest of the log is left out: {stop}{advice}"));
    }
    print::output(&format!("saved {}: revision {}, up to log entry {}", file.display(), saved.revision, saved.applied))
}

fn run_status(matches: &ArgMatches, keys: &[Key]) -> u8 {
    let path = text(matches, "file").unwrap_or_default();
    // Like etcdutl, accepts a database without a digest. `restore` verifies the digest.
    let summary = SnapshotReader::open_with_keys(&RealDisk, Path::new(&path), DigestCheck::Skipped, keys)
        .and_then(|file| file.summary());
    match summary {
        Ok(summary) => print::output(&format_summary(summary, &text(matches, "write-out").unwrap_or_default())),
        Err(error) => {
            print::error(&format!("holdfast: {error}"));
            EXIT_START_FAILED
        }
    }
}

fn format_summary(summary: Summary, form: &str) -> String {
    let Summary { term, index, hash, revision, entries, bytes } = summary;
    let size = ByteSize(bytes).to_string();
    match form {
        "json" => {
            format!("{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{entries},\"totalSize\":{bytes}}}")
        }
        "fields" => format!("\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {entries}\n\"Size\" : {bytes}"),
        "last-entry" => format!("term {term}, index {index}"),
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

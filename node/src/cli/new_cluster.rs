//! The flags that `restore` and `snapshot restore` share: the member to create, and the operator's choices.

use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};
use holdfast_backup::ProgressLine;
use holdfast_base::env::become_owner_of;
use holdfast_base::rt;
use holdfast_base::types::{ClusterId, FeatureLevel, MemberRole};
use holdfast_node::archive::{ArchiveStore, Progress, StoreLocation};
use holdfast_node::config::{CompatMode, peer_urls_by_name};
use holdfast_node::node::first_state::{
    Backup, FirstState, FirstStateError, FirstStateSummary, NewCluster, NewRevisions, Restore, Source,
};
use holdfast_node::node::io::Io;
use holdfast_proto::peer::RestoredUsers;

use super::signals::StopSignals;
use super::snapshot::{text, value};
use super::{print, serve};

const URL_DEFAULT: &str = "http://localhost:2380";
/// The flags that override `--config-file`: the new cluster may have other members than the old one.
const CLUSTER_FLAGS: [&str; 3] = ["initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];

pub fn arguments() -> [Arg; 11] {
    let switch = |name, help: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    [
        value("config-file", "FILE", "The file of `holdfast serve`: has the name, directories, members and archive")
            .conflicts_with_all(["name", "data-dir", "wal-dir"]),
        value("name", "NAME", "Name of the member").default_value("default"),
        value("wal-dir", "DIR", "The --wal-dir of the member; must have no log"),
        value("initial-cluster", "NAME=URL,...", "All members of the new cluster [default: NAME and its URLs]"),
        value("initial-cluster-token", "TOKEN", "Token of the new cluster").default_value("etcd-cluster"),
        value("initial-advertise-peer-urls", "URL,...", "Peer URLs of this member").default_value(URL_DEFAULT),
        switch("keep-revisions", "Keep revisions and history; only if the source took no write after the backup")
            .conflicts_with_all(["bump-revision", "mark-compacted"]),
        value("bump-revision", "N", "Skip at least this many revisions [default: as many as the clock gives]")
            .value_parser(clap::value_parser!(u64)),
        switch("mark-compacted", "Accepted for etcdutl's scripts: history is compacted unless --keep-revisions"),
        value("users", "WHICH", "The users and passwords to take if those of the backup differ from the newest")
            .value_parser(["newest", "restored"]),
        switch("new-primary", "Accept a backup of a secondary, or one from before the cut-over of a migration"),
    ]
}

/// One member of the new cluster.
pub struct NewMember {
    pub name: String,
    /// `None`: the default of the command.
    pub data_dir: Option<PathBuf>,
    pub wal_dir: Option<PathBuf>,
    pub cluster: NewCluster,
    pub archive: Option<StoreLocation>,
}

impl NewMember {
    pub fn from_arguments(matches: &ArgMatches) -> Result<Self, String> {
        if let Some(file) = text(matches, "config-file") {
            return Self::from_config_file(matches, Path::new(&file));
        }
        let name = text(matches, "name").unwrap_or_default();
        let own = text(matches, "initial-advertise-peer-urls").unwrap_or_default();
        let alone = || own.split(',').map(|url| format!("{name}={}", url.trim())).collect::<Vec<_>>().join(",");
        let members = peer_urls_by_name(&text(matches, "initial-cluster").unwrap_or_else(alone), &name, &own);
        let members = members.map_err(|wrong| format!("--initial-cluster: {wrong}"))?;
        let token = text(matches, "initial-cluster-token").unwrap_or_default();
        Ok(Self {
            cluster: NewCluster { members, awaited: Vec::new(), token },
            name,
            data_dir: text(matches, "data-dir").map(PathBuf::from),
            wal_dir: text(matches, "wal-dir").map(PathBuf::from),
            archive: None,
        })
    }

    /// Resolves the settings as `serve` does, so that the member finds what is restored.
    fn from_config_file(matches: &ArgMatches, file: &Path) -> Result<Self, String> {
        let given =
            CLUSTER_FLAGS.into_iter().filter(|name| matches.value_source(name) == Some(ValueSource::CommandLine));
        let flags: Vec<_> = given.filter_map(|name| Some((name, text(matches, name)?))).collect();
        let config = holdfast_node::config::configure(CompatMode::Holdfast, &flags, &serve::environment(), Some(file));
        let settings = config.map_err(|error| error.to_string())?.settings;
        // Each member would become a cluster of its own.
        if !settings.join_urls.is_empty() && !matches.try_get_one::<bool>("list").is_ok_and(|it| it == Some(&true)) {
            return Err(
                "members with `join` are restored by `holdfastctl init`; see docs/runbooks/recover.md".to_owned()
            );
        }
        if settings.role == MemberRole::Witness {
            return Err(
                "a witness is not restored: add it to the new cluster, see docs/operate/zones.md#witness".to_owned()
            );
        }
        Ok(Self {
            name: settings.name,
            data_dir: Some(settings.data_dir),
            wal_dir: Some(settings.wal_dir),
            cluster: NewCluster {
                members: settings.initial_cluster,
                awaited: Vec::new(),
                token: settings.initial_cluster_token,
            },
            archive: settings.archive.map(|archive| archive.location),
        })
    }
}

/// The data directories that a restore creates.
pub struct Destination {
    pub cluster: NewCluster,
    /// By the members' names.
    pub data_dirs: Vec<(String, PathBuf)>,
    pub wal_dir: Option<PathBuf>,
}

pub struct Restored {
    pub cluster: ClusterId,
    pub summary: FirstStateSummary,
    pub revisions: NewRevisions,
}

/// Restores the backup with the choices in `matches`. The backup is open already, because root's rights may end here.
pub async fn restore(matches: &ArgMatches, io: &Io, backup: Backup, to: &Destination) -> Result<Restored, String> {
    let revisions = revisions(matches, backup.store()).await;
    let users = match text(matches, "users").as_deref() {
        None => RestoredUsers::Unspecified,
        Some("newest") => RestoredUsers::Newest,
        Some(_) => RestoredUsers::OfBackup,
    };
    let restore = Restore { backup, revisions, users, is_new_primary: matches.get_flag("new-primary") };
    let state = FirstState {
        source: Source::Backup(Box::new(restore)),
        cluster: to.cluster.clone(),
        data_dirs: to.data_dirs.clone(),
        wal_dir: to.wal_dir.clone(),
        feature_level: FeatureLevel::SUPPORTED,
        root_password_hash: None,
        replaced_history_ids: Vec::new(),
        recovery: None,
    };
    let dirs: Vec<&Path> = to.data_dirs.iter().map(|(_, dir)| dir.as_path()).collect();
    let user = become_owner_of(&dirs).map_err(|error| format!("change to the directory's owner failed: {error}"))?;
    let describe = |error: FirstStateError| match (&error, user) {
        (FirstStateError::Io { .. } | FirstStateError::Archive(_), Some(user)) => {
            format!("{error} (as user {user}, who owns the directory)")
        }
        _ => error.to_string(),
    };
    let progress = Progress::default();
    let (cluster, summary) = showing(&progress, state.write(io, &progress)).await?.map_err(describe)?;
    Ok(Restored { cluster, summary, revisions })
}

/// Shows the progress on standard error. A signal cancels the work, which then removes its directories.
pub async fn showing<T>(progress: &Progress, work: impl Future<Output = T>) -> Result<T, String> {
    let mut signals = StopSignals::install().map_err(|error| format!("signal handling failed: {error}"))?;
    let (mut work, mut line, mut is_canceled) = (std::pin::pin!(work), ProgressLine::new(), false);
    loop {
        tokio::select! {
            biased;
            done = &mut work => return Ok(done),
            _ = signals.next() => match std::mem::replace(&mut is_canceled, true) {
                false => progress.cancel(),
                true => return Err("canceled".to_owned()),
            },
            () = rt::sleep(ProgressLine::INTERVAL) => line.show(&progress.now()),
        }
    }
}

/// Reads `archive` unless the revisions are kept.
async fn revisions(matches: &ArgMatches, archive: Option<&ArchiveStore>) -> NewRevisions {
    let bump = matches.get_one::<u64>("bump-revision").copied();
    if matches.get_flag("keep-revisions") {
        return NewRevisions::Kept;
    }
    let (revisions, warning) = NewRevisions::jump(bump.unwrap_or(0), archive).await;
    if let Some(warning) = warning {
        print::error(&format!("holdfast: warning: {warning}"));
    }
    revisions
}

/// A line for the output of a restore.
pub fn describe(revisions: NewRevisions) -> &'static str {
    match revisions {
        NewRevisions::Kept => "Revisions and history are kept. Any revision issued after this backup will repeat.",
        NewRevisions::Jump { .. } => "At the first start the revision jumps above all earlier ones, without history.",
    }
}

//! Turns the request of `init` into a first state, on the member that creates the cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::env::Disk;
use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::peer::init_response::Created;
use holdfast_proto::peer::{EmptyMember, InitRequest, MemberInfo, init_request};
use holdfast_store::auth;

use super::earlier_data;
use super::init::STATE;
use super::predecessors::Predecessors;
use crate::archive::{Archive, ArchiveStore, Progress, check_url, read_key_file};
use crate::etcd_snapshot::{DigestCheck, SnapshotReader, is_encrypted};
use crate::net::Dialer;
use crate::node::first_state::{
    Backup, FirstState, FirstStateError, NewCluster, NewRevisions, Primary, Restore, Source,
};
use crate::node::io::Io;
use crate::node::settings::Settings;

pub struct Creation<'a> {
    pub settings: &'a Settings,
    pub io: &'a Io,
    pub dialer: &'a Dialer,
    pub request: &'a InitRequest,
    /// Those that are to vote. This member is the first.
    pub members: &'a [EmptyMember],
    pub progress: &'a Progress,
}

impl Creation<'_> {
    /// Writes a data directory for this member into `dir`. An error is for the operator.
    pub async fn run(&self, dir: PathBuf) -> Result<Created, String> {
        let (settings, name) = (self.settings, &self.settings.name);
        let (disk, state) = (Arc::clone(&self.io.disk), settings.data_dir.join(STATE));
        if blocking(move || Ok(disk.exists(&state).unwrap_or(true))).await? {
            return Err(format!("{} has a state, but no identity; empty it", settings.data_dir.display()));
        }
        self.write(dir).await.map_err(|error| match self.request.source {
            None => error,
            Some(init_request::Source::Follow(_)) => format!("cannot follow, on {name}: {error}"),
            Some(_) => format!("restore failed on {name}: {error}"),
        })
    }

    async fn write(&self, dir: PathBuf) -> Result<Created, String> {
        let (cluster, confirmation) = (self.cluster(), &self.request.confirmation);
        let root_password_hash = self.root_password_hash().await?;
        let mut warnings = Vec::new();
        let source = Box::pin(self.source(&mut warnings)).await?;
        let mut predecessors = None;
        if let Source::Backup(restore) = &source {
            self.progress.begin("checking that the old cluster is stopped", 0);
            let found = Predecessors::find(self.settings, self.io, restore.backup.origin(), &cluster).await;
            found.check_stopped(self.dialer, confirmation).await.map_err(|error| error.to_string())?;
            predecessors = Some(found);
        }
        let levels = self.members.iter().map(|member| FeatureLevel(member.feature_level));
        let state = FirstState {
            source,
            cluster,
            data_dirs: vec![(self.settings.name.clone(), dir)],
            wal_dir: None,
            feature_level: levels.fold(self.settings.feature_level, FeatureLevel::min),
            root_password_hash,
            replaced_history_ids: predecessors.iter().flat_map(Predecessors::history_ids).collect(),
            recovery: None,
        };
        let (cluster, summary) = state.write(self.io, self.progress).await.map_err(FirstStateError::without_bump)?;
        summary.check_complete()?;
        let is_copy = predecessors.as_ref().is_some_and(Predecessors::is_empty);
        if let Some(predecessors) = predecessors {
            self.progress.begin("stopping the old cluster", 0);
            predecessors.replace(cluster, self.dialer, confirmation).await.map_err(|error| error.to_string())?;
        }
        let warnings = [summary.notes(), warnings].concat();
        Ok(Created { cluster_id: cluster.0, point: summary.point, warnings, is_copy })
    }

    fn cluster(&self) -> NewCluster {
        let awaited = |member: &EmptyMember| MemberInfo {
            id: rt::random_u64().max(1),
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            feature_level: member.feature_level,
            is_pending_voter: true,
            is_awaited: true,
            ..MemberInfo::default()
        };
        NewCluster {
            members: BTreeMap::from([(self.settings.name.clone(), self.settings.advertise_peer_urls.clone())]),
            awaited: self.members[1..].iter().map(awaited).collect(),
            // Each cluster gets its own id, also if it has the flags of a lost one.
            token: format!("{}@{:016x}", self.settings.cluster_name, rt::random_u64()),
        }
    }

    async fn root_password_hash(&self) -> Result<Option<String>, String> {
        let (password, cost) = (self.request.root_password.clone(), self.settings.auth.hash_cost);
        if password.is_empty() {
            return Ok(None);
        }
        if password.len() > auth::PASSWORD_BYTES_MAX {
            return Err(format!("root's password is too long: at most {} bytes", auth::PASSWORD_BYTES_MAX));
        }
        let salt = (u128::from(rt::random_u64()) << 64 | u128::from(rt::random_u64())).to_le_bytes();
        let hash = move || auth::hash_password(&password, cost, salt).ok_or("password hashing failed".to_owned());
        blocking(hash).await.map(Some)
    }

    async fn source(&self, warnings: &mut Vec<String>) -> Result<Source, String> {
        let backup = match &self.request.source {
            None => {
                let signs = self
                    .members
                    .iter()
                    .flat_map(|member| member.earlier_data.iter().map(|sign| format!("on {}, {sign}", member.name)));
                earlier_data::check_init(self.settings, self.io, signs.collect(), &self.request.confirmation).await?;
                return Ok(Source::Empty);
            }
            Some(init_request::Source::Follow(source)) => {
                let (url, _, archive) = self.open_archive(&source.url, &source.timeline).await?;
                return Ok(Source::Primary(Primary { archive, url, delay_ms: source.delay_ms }));
            }
            Some(init_request::Source::Archive(source)) => {
                let (_, store, archive) = self.open_archive(&source.url, &source.timeline).await?;
                Backup::archive(store, archive, source.target.unwrap_or_default())
                    .await
                    .map_err(FirstStateError::without_bump)?
            }
            Some(init_request::Source::SnapshotFile(file)) => self.open_snapshot(file.into(), warnings).await?,
        };
        let (revisions, warning) = match self.request.keeps_revisions {
            true => (NewRevisions::Kept, None),
            false => NewRevisions::jump(0, backup.store()).await,
        };
        warnings.extend(warning);
        let (users, is_new_primary) = (self.request.users(), self.request.is_new_primary);
        Ok(Source::Backup(Box::new(Restore { backup, revisions, users, is_new_primary })))
    }

    async fn open_snapshot(&self, file: PathBuf, warnings: &mut Vec<String>) -> Result<Backup, String> {
        self.progress.begin("reading the snapshot", 0);
        let store = self.settings.archive.as_ref().map(|archive| self.io.open_archive(&archive.location));
        let (disk, keys) = (Arc::clone(&self.io.disk), &self.settings.store_access.keys);
        let key_file = keys.file.clone();
        let (backup, was_encrypted) = blocking(move || {
            let keys = snapshot_keys(&*disk, &file, key_file)?;
            let snapshot = SnapshotReader::open_with_keys(&*disk, &file, DigestCheck::Required, &keys);
            let backup = Backup::snapshot(snapshot.map_err(|error| error.to_string())?, store);
            Ok((backup.map_err(FirstStateError::without_bump)?, !keys.is_empty()))
        })
        .await?;
        if keys.is_any() && !was_encrypted {
            warnings.push("the snapshot is not encrypted, so its origin is not proven".to_owned());
        }
        Ok(backup)
    }

    /// The URL, its store, and the timeline in it.
    async fn open_archive(&self, url: &str, timeline: &str) -> Result<(String, ArchiveStore, Archive), String> {
        let url = check_url(url).map_err(|expected| format!("invalid URL of the archive: expected {expected}"))?;
        let store = self.io.open_archive(&self.settings.store_access.location(&url));
        self.progress.begin("listing the archive", 0);
        let timelines = Archive::timelines(&store).await.map_err(|error| error.to_string())?;
        let chosen: Vec<_> =
            timelines.iter().filter(|it| timeline.is_empty() || Archive::has_name(it, timeline)).collect();
        let archive = match chosen.as_slice() {
            [timeline] => Archive::new(&store, timeline).passing_unreadable(),
            _ if timelines.is_empty() => return Err(format!("no archive in {url}; give the cluster's --archive-url")),
            _ => {
                return Err(format!(
                    "choose a --timeline of {url}: it has {}; `holdfast restore --from {url} --list` shows their times",
                    timelines.join(", ")
                ));
            }
        };
        Ok((url, store, archive))
    }
}

/// The member's master keys, if the snapshot is encrypted.
fn snapshot_keys(
    disk: &dyn Disk,
    file: &Path,
    key_file: Option<PathBuf>,
) -> Result<Vec<holdfast_backup::encryption::Key>, String> {
    match key_file {
        _ if !is_encrypted(disk, file) => Ok(Vec::new()),
        Some(key_file) => read_key_file(disk, &key_file),
        None => Err("the snapshot is encrypted: start the members with its key as --archive-key-file".to_owned()),
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, String> {
    rt::spawn_blocking(work).await.map_err(|error| error.to_string())?
}

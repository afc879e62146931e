//! Finds signs that a member without an identity is not new. An empty cluster would hide the loss of its data.
//!
//! | sign | stops | ways on |
//! |---|---|---|
//! | a log in `--wal-dir` | every first start | move it away |
//! | a data directory above or below `--data-dir`, or a restored one beside it | an initial member | correct the path |
//! | the member's old data directory beside `--data-dir` | a bootstrap | move it back, restore, or confirm |
//! | a timeline at `--archive-url`, or no answer from there | a bootstrap | restore, or confirm |
//!
//! With `--join`, all but the first sign stop only an `init` without a restore.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::Disk;
use holdfast_base::rt;
use holdfast_store::wal::Wal;

use super::{CONFIRM_ALWAYS, confirmation_code, confirms};
use crate::archive::Archive;
use crate::node::data_dir::identity::NodeIdentity;
use crate::node::first_state::marker::{self, RestoreMarker};
use crate::node::io::Io;
use crate::node::open::spawn_disk_work;
use crate::node::settings::Settings;
use crate::node::{StartError, has_data};

const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Names that are checked in one directory.
const NAMES_MAX: usize = 256;

#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "earlier data found: {signs}; if other members have their data, start them first; else correct the settings or \
     restore, see docs/runbooks/wrong-data.md#earlier-data-found; for an empty cluster add --confirm-new-cluster {code}"
)]
pub struct EarlierData {
    signs: String,
    code: String,
}

/// The identity is stored before the log is created, so this log belongs to another data directory. After a second
/// restore of one backup it has the same ids, and its entries would be applied again.
pub async fn reject_old_wal(settings: &Settings, io: &Io) -> Result<(), StartError> {
    let (disk, dir, data_dir) = (Arc::clone(&io.disk), settings.wal_dir.clone(), settings.data_dir.clone());
    spawn_disk_work(move || match Wal::exists(&*disk, &dir) {
        Ok(false) => Ok(()),
        Ok(true) => Err(StartError::OldWal { dir, data_dir }),
        Err(source) => Err(StartError::Directory { path: dir, source }),
    })
    .await
}

/// For an initial member. Fails if its path is wrong. Returns the other signs, which count only if no other member has
/// started the cluster: call it before they are queried, because a new cluster soon has a timeline too.
pub async fn check(settings: &Settings, io: &Io) -> Result<Option<EarlierData>, StartError> {
    if confirms(&settings.confirmed_new_cluster, CONFIRM_ALWAYS) {
        return Ok(None);
    }
    let (disk, own) = (Arc::clone(&io.disk), settings.clone());
    let finding = spawn_disk_work(move || {
        let failed = |source| StartError::Directory { path: own.data_dir.clone(), source };
        let is_restored = marker::is_restored(&*disk, &own.data_dir).map_err(failed)?;
        Ok((!is_restored).then(|| data_dirs_near(&*disk, &own)))
    });
    let Some((misplaced, moved)) = finding.await? else { return Ok(None) };
    let found = unconfirmed(settings, io, dir_signs(&misplaced, &moved), &settings.confirmed_new_cluster).await;
    match found {
        Some(found) if !misplaced.is_empty() => Err(found.into()),
        found => Ok(found),
    }
}

/// For a member with `--join`, which reports them to the one that executes `init`.
pub async fn signs_on_disk(settings: &Settings, io: &Io) -> Result<Vec<String>, StartError> {
    let (disk, own) = (Arc::clone(&io.disk), settings.clone());
    let (misplaced, moved) = spawn_disk_work(move || Ok(data_dirs_near(&*disk, &own))).await?;
    Ok(dir_signs(&misplaced, &moved))
}

/// For an `init` without a restore. `signs` are those on the disks of all members.
pub async fn check_init(settings: &Settings, io: &Io, signs: Vec<String>, confirmation: &str) -> Result<(), String> {
    if confirms(confirmation, CONFIRM_ALWAYS) || confirms(&settings.confirmed_new_cluster, CONFIRM_ALWAYS) {
        return Ok(());
    }
    unconfirmed(settings, io, signs, confirmation).await.map_or(Ok(()), |EarlierData { signs, code }| {
        Err(format!(
            "earlier data found: {signs}; restore it with --restore-from, or correct the members' settings, see \
             docs/runbooks/wrong-data.md#earlier-data-found; for an empty cluster add --confirm-new-cluster {code}"
        ))
    })
}

fn dir_signs(misplaced: &[PathBuf], moved: &[PathBuf]) -> Vec<String> {
    misplaced.iter().chain(moved).map(|dir| format!("{} is a data directory", dir.display())).collect()
}

/// Adds the sign of the archive. `None` if there is no sign, or if `confirmation` is their code.
async fn unconfirmed(settings: &Settings, io: &Io, mut signs: Vec<String>, confirmation: &str) -> Option<EarlierData> {
    let (archive_sign, detail) = archive_sign(settings, io).await.unzip();
    signs.extend(archive_sign);
    let code = confirmation_code("new", signs.join("\n").as_bytes());
    let found = EarlierData { signs: signs.join(", ") + &detail.unwrap_or_default(), code };
    (!signs.is_empty() && !confirms(confirmation, &found.code)).then_some(found)
}

/// Any timeline counts, because a restore or a change of members gives a cluster another id than its settings do. The
/// second text is a detail that may differ between starts.
async fn archive_sign(settings: &Settings, io: &Io) -> Option<(String, String)> {
    let location = &settings.archive.as_ref()?.location;
    let (store, url) = (io.open_archive(location), &location.url);
    let reason = match rt::timeout(ARCHIVE_TIMEOUT, Box::pin(Archive::timelines(&store))).await {
        Ok(Ok(timelines)) if timelines.is_empty() => return None,
        Ok(Ok(timelines)) => {
            return Some((format!("{url} has the archive of {}", timelines.join(" and ")), String::new()));
        }
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => format!("no answer in {ARCHIVE_TIMEOUT:?}"),
    };
    Some((format!("{url} may have an archive, but cannot be read"), format!(" ({reason})")))
}

/// Returns the directories that show a wrong path, and those that were moved away. Passes over what cannot be read.
/// Writes nothing, because these directories may be those of other members.
fn data_dirs_near(disk: &dyn Disk, settings: &Settings) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let dir = settings.data_dir.as_path();
    let entries = |dir: &Path| -> Vec<PathBuf> {
        // The parent of a relative path may be empty.
        let names = disk.list(if dir == Path::new("") { Path::new(".") } else { dir }).unwrap_or_default();
        names.iter().take(NAMES_MAX).map(|name| dir.join(name)).collect()
    };
    let below = entries(dir).into_iter().flat_map(|child| entries(&child).into_iter().chain([child]));
    let is_etcds = |dir: &Path| disk.exists(&dir.join("member").join("snap")).unwrap_or(false);
    let nested = dir.ancestors().skip(1).map(Path::to_owned).chain(below);
    let nested = nested.filter(|other| has_data(disk, other) || is_etcds(other));
    let beside = dir.parent().map(entries).unwrap_or_default().into_iter().filter(|other| other != dir);
    let (started, unstarted): (Vec<_>, Vec<_>) =
        beside.partition(|other| NodeIdentity::exists(disk, other).unwrap_or(true));
    let restored = unstarted.into_iter().filter(|other| is_restored_for(disk, other, settings));
    (nested.chain(restored).collect(), started.into_iter().filter(|other| is_moved(disk, other, settings)).collect())
}

fn is_restored_for(disk: &dyn Disk, other: &Path, settings: &Settings) -> bool {
    RestoreMarker::read(disk, other).ok().flatten().is_some_and(|restored| {
        restored.name == settings.name && restored.members.get(&restored.name) == Some(&settings.advertise_peer_urls)
    })
}

/// Whether `other` was this member's directory. The name must show it, because tests start one cluster after another
/// with the same settings, in directories with random names.
///
/// For `data` and the member `n1`, `data.old` counts in any cluster, as a restore changes the cluster's id. `data-old`
/// and `n1` count in the cluster of these settings, which may be any with `--join`.
fn is_moved(disk: &dyn Disk, other: &Path, settings: &Settings) -> bool {
    let Some(found) = NodeIdentity::peek(disk, other) else { return false };
    let path = other.to_string_lossy();
    let suffix = path.strip_prefix(&*settings.data_dir.to_string_lossy());
    let is_same_cluster =
        !settings.join_urls.is_empty() || found.cluster == super::initial_member_identity(settings).cluster;
    found.name == settings.name
        && (suffix.is_some_and(|suffix| suffix.starts_with('.'))
            || (is_same_cluster && (suffix.is_some() || other.ends_with(&settings.name))))
}

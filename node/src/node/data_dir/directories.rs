//! Checks and locks the directories of a node, before any data is opened.

use std::io;
use std::path::Path;
use std::sync::Arc;

use holdfast_base::env::{Disk, DiskLock};
use holdfast_store::wal;

use super::identity::NodeIdentity;
use crate::control::start_reserve;
use crate::node::io::Io;
use crate::node::open::spawn_disk_work;
use crate::node::self_replacement::REJOINING;
use crate::node::settings::Settings;
use crate::node::{StartError, first_state};

/// Permission bits of the group and of other users.
pub(crate) const OTHER_USERS: u32 = 0o077;
/// Files of the data directory with their names in earlier versions.
const RENAMED_FILES: [(&str, &str); 3] =
    [("HAS-LOG", "WAL-CREATED"), ("FOUNDING", "BOOTSTRAP"), ("RESTORED", "RESTORE")];

/// Locks the directories for this process before anything in them is read or repaired. The locks are held until the
/// values are dropped.
pub async fn lock_directories(settings: &Settings, io: &Io) -> Result<Vec<Arc<dyn DiskLock>>, StartError> {
    let (disk, data_dir, wal_dir) = (Arc::clone(&io.disk), settings.data_dir.clone(), settings.wal_dir.clone());
    spawn_disk_work(move || {
        let disk = disk.as_ref();
        reject_foreign_data(disk, &data_dir)?;
        let mut locks = vec![lock(disk, &data_dir)?];
        rename_old_files(disk, &data_dir).map_err(|source| StartError::Directory { path: data_dir.clone(), source })?;
        if wal_dir != data_dir {
            // Locking would create the directory, and an operator's `mv` would then put the log inside it.
            if !disk.exists(&wal_dir).unwrap_or(false) {
                check_log_exists(disk, &data_dir, &wal_dir)?;
            }
            locks.push(lock(disk, &wal_dir)?);
        }
        // If this fails, a later step reports the reason with the file that it needs.
        let _still_reserved = start_reserve::release(disk, &data_dir);
        Ok(locks)
    })
    .await
}

/// Without this, the loss of an earlier version's log could go unnoticed, and a restored directory would not start.
fn rename_old_files(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    for (old, new) in RENAMED_FILES {
        let (old, new) = (data_dir.join(old), data_dir.join(new));
        if disk.exists(&old)? && !disk.exists(&new)? {
            disk.rename(&old, &new)?;
            disk.sync_dir(data_dir)?;
        }
    }
    Ok(())
}

/// Rejects etcd's data, because an empty start would look like data loss, and directories of an incomplete restore.
fn reject_foreign_data(disk: &dyn Disk, data_dir: &Path) -> Result<(), StartError> {
    let failed = |source| StartError::Directory { path: data_dir.to_owned(), source };
    let is_etcds = disk.exists(&data_dir.join("member").join("snap")).map_err(failed)?;
    if first_state::is_unfinished(disk, data_dir).map_err(failed)? {
        return Err(StartError::IncompleteRestore { dir: data_dir.to_owned() });
    }
    if is_etcds && !NodeIdentity::exists(disk, data_dir).map_err(failed)? {
        return Err(StartError::EtcdDataDir { dir: data_dir.to_owned() });
    }
    Ok(())
}

/// Fails if the member had a log, and is not about to remove its files. Call it before a new log is created, which the
/// next start would take for the lost one.
pub fn check_log_exists(disk: &dyn Disk, data_dir: &Path, wal_dir: &Path) -> Result<(), StartError> {
    let failed = |path: &Path, source| StartError::Directory { path: path.into(), source };
    if NodeIdentity::has_created_log(disk, data_dir)?
        && !disk.exists(&data_dir.join(REJOINING)).map_err(|source| failed(data_dir, source))?
        && !wal::Wal::exists(disk, wal_dir).map_err(|source| failed(wal_dir, source))?
    {
        return Err(StartError::WalMissing { dir: wal_dir.into(), data_dir: data_dir.into() });
    }
    Ok(())
}

fn lock(disk: &dyn Disk, dir: &Path) -> Result<Arc<dyn DiskLock>, StartError> {
    let failed = |source| StartError::Directory { path: dir.to_owned(), source };
    disk.create_dir_all(dir).map_err(failed)?;
    let permissions = disk.permissions(dir).map_err(failed)?;
    if permissions & OTHER_USERS != 0 {
        tracing::warn!(
            dir = %dir.display(),
            permissions = format!("{permissions:04o}"),
            recommended = "0700",
            doc = "docs/operate/storage.md#mount-points",
            "data directory permissions too open"
        );
    }
    disk.lock(&dir.join(wal::LOCK_NAME)).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => StartError::InUse { dir: dir.to_owned() },
        _ => failed(source),
    })
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::{FaultyDisk, OpenMode};

    use super::*;
    use crate::node::first_state::marker;

    #[test]
    fn files_of_earlier_versions_are_found_under_their_new_names() {
        let (disk, dir) = (FaultyDisk::new(1), Path::new("/data"));
        disk.create_dir_all(dir).unwrap();
        for (old, _) in RENAMED_FILES {
            disk.open(&dir.join(old), OpenMode::CreateNew).unwrap().sync().unwrap();
        }
        rename_old_files(&disk, dir).unwrap();
        rename_old_files(&disk, dir).unwrap();
        assert!(NodeIdentity::has_created_log(&disk, dir).unwrap() && marker::is_restored(&disk, dir).unwrap());
        assert!(RENAMED_FILES.iter().all(|(old, _)| !disk.exists(&dir.join(old)).unwrap()));
    }
}

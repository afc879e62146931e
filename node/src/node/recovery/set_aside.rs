//! The data that a member had before a recovery. It stays until the operator discards it.
//!
//! ```text
//!   <data dir>/set-aside/<time of the recovery, Unix ms>/    a data directory, with the file REPLACED
//!   <wal dir>/set-aside/<the same>/                          its log, which may be on another disk
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_base::env::{Disk, ScratchDisk};
use holdfast_base::rt;
use holdfast_base::types::MemberRole;
use holdfast_proto::peer::ClusterReplacement;
use holdfast_proto::peer::recovery_standing::SetAside;
use holdfast_store::storage::Store;
use holdfast_store::wal::{self, Wal, WalIdentity, WalOptions};

use super::Recovery;
use super::source::blocking;
use crate::archive::ArchiveError;
use crate::member::replaced;
use crate::node::data_dir::identity::NodeIdentity;
use crate::node::data_dir::member_files;
use crate::node::first_state::MemberData;
use crate::node::settings::Settings;

const DIR: &str = wal::SET_ASIDE_NAME;
/// The operator may delete the directories.
const LISTING_INTERVAL: Duration = Duration::from_secs(5);

fn below(dir: &Path, name: u64) -> PathBuf {
    dir.join(DIR).join(name.to_string())
}

/// Safe to repeat.
pub fn take_member_files(
    disk: &dyn Disk,
    data_dir: &Path,
    wal_dir: &Path,
    notice: &ClusterReplacement,
) -> io::Result<()> {
    let name = notice.recovered_unix_ms;
    if disk.exists(wal_dir)? {
        wal::remove_spare(disk, wal_dir)?;
    }
    member_files::take_all(disk, (data_dir, wal_dir), |dir, file| {
        disk.create_dir_all(&below(dir, name))?;
        disk.rename(&dir.join(file), &below(dir, name).join(file))?;
        disk.sync_dir(&below(dir, name))
    })?;
    let dir = below(data_dir, name);
    if disk.exists(&dir)? { replaced::write(disk, &dir, notice) } else { Ok(()) }
}

fn newest_name(disk: &dyn Disk, data_dir: &Path) -> Option<u64> {
    disk.list(&data_dir.join(DIR)).ok()?.iter().filter_map(|name| name.parse().ok()).max()
}

/// The recovery for which this member has last set data aside. Blocks.
pub fn last_notice(disk: &dyn Disk, data_dir: &Path) -> Option<ClusterReplacement> {
    Some(replaced::load(disk, &below(data_dir, newest_name(disk, data_dir)?)).ok()?.unwrap_or_default())
}

/// Changes no file.
fn open_log(disk: &Arc<dyn Disk>, settings: &Settings, name: u64) -> Result<(NodeIdentity, Wal), ArchiveError> {
    let (dir, wal_dir) = (below(&settings.data_dir, name), below(&settings.wal_dir, name));
    let unusable = |why: String| ArchiveError::Local(format!("set-aside data unusable: {}: {why}", dir.display()));
    let identity = NodeIdentity::peek(&**disk, &dir).ok_or_else(|| unusable("no identity".to_owned()))?;
    if !Wal::exists(&**disk, &wal_dir)? {
        return Err(unusable(format!("no log in {}", wal_dir.display())));
    }
    let ids = WalIdentity { cluster: identity.cluster, member: identity.member };
    // Entries are verified when they are read.
    let options = WalOptions { applied_index: u64::MAX, ..settings.log.clone() };
    let opened = Wal::open(Arc::new(ScratchDisk::new(Arc::clone(disk))), &wal_dir, options, ids);
    Ok((identity, opened.map_err(|error| unusable(error.to_string()))?.0))
}

/// The caller must have the turn.
pub async fn open(recovery: &Recovery, name: u64) -> Result<MemberData, String> {
    let (settings, io) = (recovery.settings.clone(), recovery.io.clone());
    blocking(move || {
        let log = Arc::new(open_log(&io.disk, &settings, name)?.1);
        let engine = io.engines.open(&Store::current_dir(&*io.disk, &below(&settings.data_dir, name))?)?;
        Ok(MemberData { engine, log })
    })
    .await
}

async fn find_newest(recovery: &Recovery) -> Option<u64> {
    let (disk, dir) = (Arc::clone(&recovery.io.disk), recovery.settings.data_dir.clone());
    rt::spawn_blocking(move || newest_name(&*disk, &dir)).await.ok()?
}

pub async fn open_newest(recovery: &Recovery) -> Result<(u64, MemberData), String> {
    let name =
        find_newest(recovery).await.ok_or_else(|| format!("{} has set nothing aside", recovery.settings.name))?;
    Ok((name, open(recovery, name).await?))
}

fn describe(disk: &Arc<dyn Disk>, settings: &Settings, name: u64) -> SetAside {
    let opened = open_log(disk, settings, name).ok().filter(|_| settings.role != MemberRole::Witness);
    let Some((identity, log)) = opened else { return SetAside { unix_ms: name, ..SetAside::default() } };
    let notice = last_notice(&**disk, &settings.data_dir).unwrap_or_default();
    let is_of_predecessor = notice.replaced_cluster_id == identity.cluster.0;
    SetAside { unix_ms: name, is_of_predecessor, last_log: log.last().or(log.purged()).map(Into::into) }
}

/// Keeps the announcement current. Ends when there is no such data, because only a start sets data aside.
pub async fn announce(recovery: Weak<Recovery>) {
    while let Some(recovery) = recovery.upgrade() {
        let Some(name) = find_newest(&recovery).await else {
            return recovery.announce(|standing| standing.set_aside = None);
        };
        let announced = recovery.standing.lock().set_aside;
        if announced.is_none_or(|announced| announced.unix_ms != name) {
            let (disk, settings) = (Arc::clone(&recovery.io.disk), recovery.settings.clone());
            let described = rt::spawn_blocking(move || describe(&disk, &settings, name)).await.ok();
            recovery.announce(|standing| standing.set_aside = described);
        }
        drop(recovery);
        rt::sleep(LISTING_INTERVAL).await;
    }
}

pub async fn discard(recovery: &Recovery) -> Result<(), String> {
    let _turn = recovery.turn.try_lock().map_err(|_busy| "a recovery uses the data; try again")?;
    let (disk, settings) = (Arc::clone(&recovery.io.disk), recovery.settings.clone());
    blocking(move || {
        // The log first, so that data which is partly gone is not offered for an undo.
        for dir in [&settings.wal_dir, &settings.data_dir] {
            if disk.exists(&dir.join(DIR))? {
                disk.remove_dir_all(&dir.join(DIR)).and_then(|()| disk.sync_dir(dir))?;
            }
        }
        Ok(())
    })
    .await?;
    recovery.announce(|standing| standing.set_aside = None);
    tracing::info!(event = "restore", "set-aside data discarded");
    Ok(())
}

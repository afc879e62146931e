//! Replaces this member by a new one, after it has lost what it must never lose: its vote, or entries that no index
//! record describes any more. Under its old id it could vote twice, or deny what it has acknowledged.
//!
//! ```text
//!   the log cannot be opened --> a leader, elected without this member, removes it and adds a new id for its URLs
//!                            --> REJOINING is created, everything else is removed, REJOINING becomes REJOINED
//!                            --> the node starts again, and joins like any new member
//! ```
//!
//! The leader rejects this while the old member answers at its address: then this data directory is a copy of a running
//! member's.
//!
//! The others have a quorum and a leader, so this member's data is not needed. `REJOINED` makes later starts ignore
//! `--initial-cluster-state new`, which would bootstrap a cluster. Switched off by `--auto-rejoin=false`.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::peer::change_members_request::Change;
use holdfast_proto::peer::{ChangeMembersRequest, ChangeMembersResponse, Envelope, HelloRequest, HelloResponse};

use super::identity::{IdentityError, NodeIdentity};
use super::open::spawn_disk_work;
use super::{StartError, bootstrap};
use crate::env::{Disk, LOST_AND_FOUND, OpenMode, sometimes};
use crate::node::io::Io;
use crate::node::settings::{ClusterState, Settings};
use crate::ops::STILL_RUNNING;
use crate::raft::{Member, member_to_wire, peer_client};
use crate::rt;
use crate::types::{MemberId, derive_member_id};
use crate::wal::{LOCK_NAME, WalOpenError};

const REJOINING: &str = "REJOINING";
const REJOINED: &str = "REJOINED";

/// How long to wait for a leader, which may only be elected now.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

pub fn is_possible(settings: &Settings) -> bool {
    settings.rejoins && settings.initial_cluster.len() > 1
}

/// Whether the member cannot take part any more under its id. Not after mistakes, such as a missing mount.
pub fn is_needed(error: &StartError) -> bool {
    match error {
        StartError::Identity(IdentityError::Corrupt { .. }) => true,
        StartError::Log { source, .. } => matches!(
            source,
            WalOpenError::VoteLost { .. }
                | WalOpenError::VoteStale { .. }
                | WalOpenError::SegmentMissing { .. }
                | WalOpenError::SegmentHeader { .. }
                | WalOpenError::Unrecoverable { .. }
        ),
        _ => false,
    }
}

/// Returns `error` if the other members have no leader, or reject the change.
pub async fn run(settings: &Settings, io: &Io, tls: &rt::PeerTls, error: StartError) -> Result<(), StartError> {
    let doc = "docs/OPERATIONS.md#automatic-rejoin";
    tracing::error!(%error, doc, "data lost, replacing this member");
    let (disk, data_dir) = (Arc::clone(&io.disk), settings.data_dir.clone());
    let known = spawn_disk_work(move || Ok(NodeIdentity::load(disk.as_ref(), &data_dir).ok().flatten())).await?;
    let replacing = async {
        let mut reported = String::new();
        loop {
            match replace(settings, tls, known.as_ref()).await {
                Ok(member) => return member,
                Err(reason) if reason == reported => {}
                Err(reason) => {
                    tracing::warn!(reason, doc, "member not replaced, retrying");
                    reported = reason;
                }
            }
            rt::sleep(RETRY_INTERVAL).await;
        }
    };
    let Ok(member) = rt::timeout(LEADER_TIMEOUT, Box::pin(replacing)).await else { return Err(error) };
    let (disk, dirs) = (Arc::clone(&io.disk), [settings.data_dir.clone(), settings.wal_dir.clone()]);
    spawn_disk_work(move || {
        let failed = |source| StartError::Directory { path: dirs[0].clone(), source };
        begin_emptying(disk.as_ref(), &dirs[0]).and_then(|()| empty(disk.as_ref(), &dirs)).map_err(failed)
    })
    .await?;
    sometimes!(MemberReplacedItself);
    tracing::warn!(new_member_id = %member, "member replaced");
    Ok(())
}

/// Finishes an interrupted replacement, and prevents a bootstrap after one.
pub async fn apply_marker(settings: Settings, io: &Io) -> Result<Settings, StartError> {
    let disk = Arc::clone(&io.disk);
    spawn_disk_work(move || {
        let failed = |source| StartError::Directory { path: settings.data_dir.clone(), source };
        empty(disk.as_ref(), &[settings.data_dir.clone(), settings.wal_dir.clone()]).map_err(failed)?;
        let is_replaced = disk.exists(&settings.data_dir.join(REJOINED)).map_err(failed)?;
        let initial_cluster_state = if is_replaced { ClusterState::Existing } else { settings.initial_cluster_state };
        Ok(Settings { initial_cluster_state, ..settings })
    })
    .await
}

fn begin_emptying(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    let marker = data_dir.join(REJOINING);
    if !disk.exists(&marker)? {
        disk.open(&marker, OpenMode::CreateNew)?.sync()?;
    }
    disk.sync_dir(data_dir)
}

/// If `REJOINING` exists, removes everything else. A crash in between leaves that file, and the next start continues.
fn empty(disk: &dyn Disk, dirs: &[std::path::PathBuf; 2]) -> io::Result<()> {
    let [data_dir, wal_dir] = dirs;
    let marker = data_dir.join(REJOINING);
    if !disk.exists(&marker)? {
        return Ok(());
    }
    // The log may be on another disk.
    for dir in [wal_dir, data_dir] {
        for name in disk.list(dir).unwrap_or_default() {
            if ![REJOINING, LOCK_NAME, LOST_AND_FOUND].contains(&name.as_str()) {
                remove(disk, &dir.join(name), wal_dir)?;
            }
        }
        if disk.exists(dir)? {
            disk.sync_dir(dir)?;
        }
    }
    disk.rename(&marker, &data_dir.join(REJOINED))?;
    disk.sync_dir(data_dir)
}

/// The log's directory is locked, so it stays, empty.
fn remove(disk: &dyn Disk, path: &Path, wal_dir: &Path) -> io::Result<()> {
    if path == wal_dir {
        return Ok(());
    }
    disk.remove_file(path).or_else(|_is_directory| disk.remove_dir_all(path))
}

/// Has the leader remove this member and add a new one. Safe to repeat. Returns the new id.
async fn replace(settings: &Settings, tls: &rt::PeerTls, known: Option<&NodeIdentity>) -> Result<MemberId, String> {
    let answers = bootstrap::query_peers(settings, tls, HelloRequest::default()).await;
    let is_ours = |answer: &HelloResponse| known.is_none_or(|known| known.cluster.0 == answer.cluster_id);
    let leads = |answer: &HelloResponse| answer.leader != 0 && answer.leader == answer.member_id && is_ours(answer);
    let (url, leader) =
        answers.into_iter().find(|(_, answer)| leads(answer)).ok_or("no leader among the other members")?;
    let urls = &settings.advertise_peer_urls;
    let has_own_url =
        |member: &&holdfast_proto::peer::MemberInfo| member.peer_urls.iter().any(|url| urls.contains(url));
    let old = match known {
        Some(known) => Some(known.member),
        None => leader.members.iter().find(has_own_url).filter(|member| has_started(member)).map(|m| MemberId(m.id)),
    };
    let is_learner = old.is_some_and(|old| !leader.voters.contains(&old.0));
    let mut client = peer_client(rt::connect(&url, tls).map_err(|status| status.to_string())?);
    let envelope = Envelope {
        cluster_id: leader.cluster_id,
        from_member: old.map_or(0, |old| old.0),
        to_member: leader.member_id,
        acknowledged: None,
        history_id: leader.history_id,
    };
    let mut change = async |change: Change| -> Result<ChangeMembersResponse, String> {
        let request = ChangeMembersRequest { envelope: Some(envelope), change: Some(change), is_replacement: true };
        let answer = rt::timeout(CHANGE_TIMEOUT, Box::pin(client.change_members(request))).await;
        let answer = answer.map_err(|_elapsed| "membership change timed out".to_owned())?;
        Ok(answer.map_err(|status| status.to_string())?.into_inner())
    };
    if let Some(old) = old {
        let removed = change(Change::Remove(old.0)).await?;
        match removed.rejection.as_str() {
            "" | "not-found" => {}
            STILL_RUNNING => return Err(format!("member {old} runs elsewhere: this data directory is a copy")),
            rejection => return Err(format!("removal rejected: {rejection}")),
        }
    }
    let member = derive_member_id(urls, &settings.initial_cluster_token, Some(rt::wall_unix_ms()));
    let info = member_to_wire(member.0, &Member { peer_urls: urls.clone(), ..Member::default() });
    let added = change(if is_learner { Change::AddLearner(info) } else { Change::AddVoter(info) }).await?;
    match added.rejection.as_str() {
        // An earlier attempt has added it.
        "" | "peer-url-exists" => Ok(member),
        rejection => Err(format!("addition rejected: {rejection}")),
    }
}

fn has_started(member: &holdfast_proto::peer::MemberInfo) -> bool {
    !member.client_urls.is_empty()
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::env::FaultyDisk;

    #[test]
    fn interrupted_removal_is_finished() {
        let disk = FaultyDisk::new(1);
        let dirs = [PathBuf::from("/data"), PathBuf::from("/data/wal")];
        disk.create_dir_all(&dirs[1]).unwrap();
        disk.create_dir_all(&dirs[0].join("state/1")).unwrap();
        let files = ["IDENTITY", "LOCK", "wal/0.seg", "wal/LOCK", "state/1/IMAGE"].map(|name| dirs[0].join(name));
        files.iter().for_each(|file| disk.open(file, OpenMode::CreateNew).unwrap().sync().unwrap());
        empty(&disk, &dirs).unwrap();
        assert!(files.iter().all(|file| disk.exists(file).unwrap()), "nothing was lost");

        begin_emptying(&disk, &dirs[0]).unwrap();
        begin_emptying(&disk, &dirs[0]).unwrap();
        empty(&disk, &dirs).unwrap();
        let left: Vec<bool> = files.iter().map(|file| disk.exists(file).unwrap()).collect();
        assert_eq!(left, [false, true, false, true, false]);
        assert!(disk.exists(&dirs[0].join(REJOINED)).unwrap() && !disk.exists(&dirs[0].join(REJOINING)).unwrap());
    }

    #[test]
    fn mistakes_do_not_replace_a_member() {
        let dir = || PathBuf::from("/data");
        assert!(is_needed(&StartError::Log { dir: dir(), source: WalOpenError::VoteLost { dir: dir() } }));
        assert!(!is_needed(&StartError::WalMissing { dir: dir(), data_dir: dir() }));
        assert!(!is_needed(&StartError::InUse { dir: dir() }));
    }
}

//! Replaces this member by a new one, after it has lost what it must never lose: its vote, or entries that no index
//! record describes any more. Under its old id it could vote twice, or deny what it has acknowledged.
//!
//! ```text
//!   the log cannot be used --> a leader, elected without this member, adds a new id for its URLs, without a vote
//!                          --> REJOINING is created, the member's files are removed, REJOINING becomes REJOINED
//!                          --> the node starts again, and joins like any new member
//!                          --> once it has caught up, it takes the old id's place (raft/membership/replacement.rs)
//! ```
//!
//! The leader rejects this while the old member answers at its address: then this data directory is a copy of a running
//! member's.
//!
//! The others have a quorum and a leader with a whole state, so this member's data is not needed. `REJOINED` makes
//! later starts ignore `--initial-cluster-state new`, which would bootstrap a cluster. Switched off by
//! `--auto-rejoin=false`.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{Disk, OpenMode, sometimes};
use holdfast_base::rt;
use holdfast_base::types::{Conditions, MemberId, derive_member_id};
use holdfast_proto::peer::change_members_request::Change;
use holdfast_proto::peer::{ChangeMembersRequest, Envelope, HelloRequest, HelloResponse, MemberInfo, Replacement};
use holdfast_store::wal::WalOpenError;

use super::data_dir::identity::{IdentityError, NodeIdentity};
use super::data_dir::member_files;
use super::open::spawn_disk_work;
use super::startup::router::SwappableRouter;
use super::startup::salvage::salvage_routes;
use super::{StartError, bootstrap};
use crate::control::STILL_RUNNING;
use crate::net::Dialer;
use crate::node::io::Io;
use crate::node::settings::{ClusterState, Settings};
use crate::raft::peer_client;

pub const REJOINING: &str = "REJOINING";
const REJOINED: &str = "REJOINED";

/// How long to wait for a leader, which may only be elected now.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the member cannot take part any more under its id. Not after mistakes, such as a missing mount.
pub fn is_needed(error: &StartError) -> bool {
    match error {
        StartError::Identity(IdentityError::Corrupt { .. }) | StartError::EntriesLost { .. } => true,
        StartError::BootstrapRecord { source, .. } => source.kind() == io::ErrorKind::InvalidData,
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

/// Fails if there are no other members, if they have no healthy leader, or if that rejects the change.
/// Meanwhile `router` serves what is left of the log.
pub async fn run(
    settings: &Settings,
    io: &Io,
    (dialer, router): (&Dialer, &SwappableRouter),
    error: StartError,
) -> Result<(), StartError> {
    if bootstrap::other_urls(settings).is_empty() {
        return Err(error);
    }
    let doc = "docs/runbooks/corruption.md#rejoin";
    tracing::error!(event = "membership", %error, doc, "data lost, replacing this member");
    let (disk, data_dir) = (Arc::clone(&io.disk), settings.data_dir.clone());
    let known = spawn_disk_work(move || Ok(NodeIdentity::load(disk.as_ref(), &data_dir).ok().flatten())).await?;
    match &known {
        Some(known) => router.replace(salvage_routes(Arc::clone(&io.disk), settings, dialer, known)),
        None => router.close(),
    }
    let mut reported = "no answer of the other members".to_owned();
    let replacing = async {
        loop {
            match replace(settings, dialer, known.as_ref()).await {
                Ok(()) => return,
                Err(reason) if reason == reported => {}
                Err(reason) => {
                    tracing::warn!(reason, doc, "member not replaced, retrying");
                    reported = reason;
                }
            }
            rt::sleep(RETRY_INTERVAL).await;
        }
    };
    if rt::timeout(LEADER_TIMEOUT, Box::pin(replacing)).await.is_err() {
        return Err(StartError::RejoinFailed { reason: reported, loss: Box::new(error) });
    }
    // Before the removal, which the next start finishes after a crash.
    sometimes!(MemberReplacedItself);
    remove_member_files(settings, io).await?;
    tracing::warn!(event = "membership", doc, "member replaced");
    Ok(())
}

/// The next start is that of an empty member.
pub async fn remove_member_files(settings: &Settings, io: &Io) -> Result<(), StartError> {
    let (disk, dirs) = (Arc::clone(&io.disk), [settings.data_dir.clone(), settings.wal_dir.clone()]);
    spawn_disk_work(move || {
        let failed = |source| StartError::Directory { path: dirs[0].clone(), source };
        begin_emptying(disk.as_ref(), &dirs[0]).and_then(|()| empty(disk.as_ref(), &dirs)).map_err(failed)
    })
    .await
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

/// If `REJOINING` exists, removes the member's files. A crash in between leaves that file, and the next
/// start continues.
fn empty(disk: &dyn Disk, dirs: &[std::path::PathBuf; 2]) -> io::Result<()> {
    let [data_dir, wal_dir] = dirs;
    let marker = data_dir.join(REJOINING);
    if !disk.exists(&marker)? {
        return Ok(());
    }
    member_files::take_all(disk, (data_dir, wal_dir), |dir, name| {
        disk.remove_file(&dir.join(name)).or_else(|_is_directory| disk.remove_dir_all(&dir.join(name)))
    })?;
    disk.rename(&marker, &data_dir.join(REJOINED))?;
    disk.sync_dir(data_dir)
}

/// Has the leader add a successor of this member. Safe to repeat.
async fn replace(settings: &Settings, dialer: &Dialer, known: Option<&NodeIdentity>) -> Result<(), String> {
    let answers = bootstrap::query_peers(settings, dialer, HelloRequest::default()).await;
    let is_ours = |answer: &HelloResponse| known.is_none_or(|known| known.cluster.0 == answer.cluster_id);
    let leads = |answer: &HelloResponse| answer.leader != 0 && answer.leader == answer.member_id && is_ours(answer);
    let (url, leader) =
        answers.into_iter().find(|(_, answer)| leads(answer)).ok_or("no leader among the other members")?;
    if !Conditions::from_state_name(&leader.state).can_lead() {
        return Err(format!("the leader is {}: this member may have the last copy of some keys", leader.state));
    }
    let peer_urls = settings.advertise_peer_urls.clone();
    let old_id = known.map_or_else(|| started_member_at(&leader, &peer_urls), |known| known.member.0);
    let new_id = derive_member_id(&peer_urls, &settings.initial_cluster_token, Some(rt::wall_unix_ms())).0;
    let envelope = Envelope {
        cluster_id: leader.cluster_id,
        from_member: old_id,
        to_member: leader.member_id,
        acknowledged: None,
        history_id: leader.history_id,
    };
    let change = Some(Change::Replace(Replacement { old_id, new_id, peer_urls }));
    let channel = dialer.connect_to_member(MemberId(leader.member_id), &url);
    let mut client = peer_client(channel.map_err(|status| status.to_string())?);
    let changing = client.change_members(ChangeMembersRequest { envelope: Some(envelope), change });
    let answer = rt::timeout(CHANGE_TIMEOUT, Box::pin(changing)).await.map_err(|_| "membership change timed out")?;
    match answer.map_err(|status| status.to_string())?.into_inner().rejection.as_str() {
        "" => Ok(()),
        STILL_RUNNING => Err(format!("member {} runs elsewhere: this data directory is a copy", MemberId(old_id))),
        rejection => Err(format!("replacement rejected: {rejection}")),
    }
}

/// The member that ran last at one of the URLs: a successor rather than the voter that it replaces. 0 if there is none.
fn started_member_at(leader: &HelloResponse, urls: &[String]) -> u64 {
    let ran_here =
        |member: &&MemberInfo| !member.client_urls.is_empty() && member.peer_urls.iter().any(|url| urls.contains(url));
    let ids = leader.members.iter().filter(ran_here).map(|member| member.id);
    ids.min_by_key(|id| leader.voters.contains(id)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use holdfast_base::env::FaultyDisk;

    use super::*;

    #[test]
    fn interrupted_removal_is_finished_and_spares_other_files() {
        let disk = FaultyDisk::new(1);
        let dirs = [PathBuf::from("/data"), PathBuf::from("/data/wal")];
        disk.create_dir_all(&dirs[1]).unwrap();
        disk.create_dir_all(&dirs[0].join("state/1")).unwrap();
        let own = ["IDENTITY", "IDENTITY.copy", "wal/00000000000000000000.seg", "wal/meta.a", "state/1/IMAGE"];
        let others = ["LOCK", "wal/LOCK", "peer.key", "state.yaml", "wal/notes"];
        let files: Vec<_> = own.iter().chain(&others).map(|name| dirs[0].join(name)).collect();
        files.iter().for_each(|file| disk.open(file, OpenMode::CreateNew).unwrap().sync().unwrap());
        empty(&disk, &dirs).unwrap();
        assert!(files.iter().all(|file| disk.exists(file).unwrap()), "nothing was lost");

        begin_emptying(&disk, &dirs[0]).unwrap();
        begin_emptying(&disk, &dirs[0]).unwrap();
        empty(&disk, &dirs).unwrap();
        let left: Vec<bool> = files.iter().map(|file| disk.exists(file).unwrap()).collect();
        assert_eq!(left, [[false; 5], [true; 5]].concat());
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

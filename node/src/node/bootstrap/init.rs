//! `holdfastctl init`: creates a cluster from empty members, once.
//!
//! ```text
//!   all members of --join answer, are empty, and have the same list
//!     --> the first one with the role `data` writes the first state: empty, restored, or that of a secondary
//!     --> it starts as the only voter; the others are in its membership, without a vote
//!     --> they join like any empty member; clients are served once a majority votes
//! ```
//!
//! One member decides, with one rename. So an `init` that is interrupted, repeated, or run twice at once creates either
//! no cluster or one. CockroachDB's `init` has the same shape.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::env::Disk;
use holdfast_base::types::{ClusterId, MemberRole};
use holdfast_base::{mutant_active, rt};
use holdfast_proto::encryption::Key;
use holdfast_proto::peer::bootstrap_client::BootstrapClient;
use holdfast_proto::peer::init_request::{Archive as ArchiveSource, Source};
use holdfast_proto::peer::init_response::{Created, Result as InitResult};
use holdfast_proto::peer::{Blank, EmptyMember, InitRequest, MemberInfo};
use tonic::{Code, Status};

use super::service::{BootstrapService, InitCall};
use super::{HELLO_TIMEOUT, earlier_data};
use crate::archive::{Archive, ArchiveStore, Progress, check_url, read_key_file};
use crate::etcd_snapshot::{DigestCheck, is_encrypted};
use crate::net::{self, Dialer};
use crate::node::StartError;
use crate::node::io::Io;
use crate::node::open::spawn_disk_work;
use crate::node::restore::{
    self, ArchiveRestoreOptions, NewCluster, NewRevisions, RestoreError, RestoreOptions, SecondaryOptions, marker,
};
use crate::node::settings::Settings;

/// Below the data directory: a data directory that is being written, and one that is complete.
const UNFINISHED: &str = "first-state.tmp";
const FINISHED: &str = "first-state";
const STATE: &str = "state";
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Why no cluster is created.
#[derive(Debug, PartialEq, Eq)]
enum Rejection {
    /// May pass by itself.
    NotYet(String),
    Final(String),
}

/// Returns whether this member has the first state of a new cluster now.
pub async fn answer(
    settings: &Settings,
    io: &Io,
    dialer: &Dialer,
    service: &BootstrapService,
    InitCall { request, reply }: InitCall,
) -> Result<bool, StartError> {
    let own = service.member();
    let result = match initial_members(&own, describe_all(&own, dialer).await) {
        Ok(members) if members[0].name != own.name => {
            Ok(InitResult::FirstMemberUrl(members[0].peer_urls.first().cloned().unwrap_or_default()))
        }
        Ok(members) => {
            let progress = Progress::default();
            progress.begin("checking for earlier data", 0);
            let created = tokio::select! {
                biased;
                never = show_progress(service, &progress) => never,
                created = Box::pin(create(settings, io, &request, &members, &progress)) => created,
            };
            let (disk, dir, is_created) = (Arc::clone(&io.disk), settings.data_dir.clone(), created.is_ok());
            spawn_disk_work(move || {
                let finished = if is_created { finish(&*disk, &dir) } else { Ok(()) };
                finished
                    .and_then(|()| install(&*disk, &dir))
                    .map_err(|source| StartError::Directory { path: dir, source })
            })
            .await?;
            created.map(InitResult::Created)
        }
        Err(Rejection::NotYet(obstacle)) => Ok(InitResult::Obstacle(obstacle)),
        Err(Rejection::Final(reason)) => Err(reason),
    };
    let is_created = matches!(result, Ok(InitResult::Created(_)));
    match &result {
        Ok(InitResult::Created(Created { cluster_id, point, warnings })) => {
            let cluster_id = ClusterId(*cluster_id);
            tracing::info!(event = "membership", %cluster_id, restored = point, ?warnings, "cluster created");
        }
        Ok(_) => {}
        Err(reason) => {
            service.set_creating(None);
            tracing::warn!(reason, doc = "docs/operate/members.md#creating-a-cluster", "init rejected");
        }
    }
    // The caller may have left.
    let _unheard = reply.send(result.map_err(|reason| Status::failed_precondition(format!("holdfast: {reason}"))));
    Ok(is_created)
}

async fn show_progress<T>(service: &BootstrapService, progress: &Progress) -> T {
    loop {
        service.set_creating(Some(progress.now().to_string()));
        rt::sleep(PROGRESS_INTERVAL).await;
    }
}

/// The answer at each URL of `--join`.
async fn describe_all(own: &EmptyMember, dialer: &Dialer) -> Vec<Result<EmptyMember, String>> {
    let describe = async |url: &String| {
        // A pod may not reach itself through its own service.
        if own.peer_urls.contains(url) {
            return Ok(own.clone());
        }
        let call = async { BootstrapClient::new(net::connect(url, dialer)?).describe(Blank {}).await };
        match rt::timeout(HELLO_TIMEOUT, call).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) if status.code() == Code::Unimplemented => Err(format!("{url} has data")),
            Ok(Err(status)) => Err(format!("{url}: {}", status.message())),
            Err(_elapsed) => Err(format!("{url}: timeout")),
        }
    };
    join_all(own.join_urls.iter().map(describe)).await
}

/// The members that are to vote. The first one creates the cluster, and is the same whichever member is `own`.
///
/// All must answer: one that is away may have the data of a cluster that the others have lost.
fn initial_members(
    own: &EmptyMember,
    answers: Vec<Result<EmptyMember, String>>,
) -> Result<Vec<EmptyMember>, Rejection> {
    let (mut members, mut failures) = (Vec::<EmptyMember>::new(), Vec::new());
    for answer in answers {
        let member = match answer {
            Ok(member) => member,
            Err(failure) => {
                failures.push(failure);
                continue;
            }
        };
        let name = &member.name;
        if member.join_urls != own.join_urls || member.cluster_name != own.cluster_name {
            let flags = |of: &EmptyMember| {
                format!("{} has --join {} --initial-cluster-token {}", of.name, of.join_urls.join(","), of.cluster_name)
            };
            return Err(Rejection::Final(format!("settings differ: {}, but {}", flags(own), flags(&member))));
        }
        if member.cluster_id != 0 {
            return Err(Rejection::NotYet(format!("{name} has found cluster {}", ClusterId(member.cluster_id))));
        }
        if !member.doubt.is_empty() {
            failures.push(format!("{name} {}", member.doubt));
        }
        match members.iter().find(|other| other.name == *name || other.peer_urls == member.peer_urls) {
            // One member at two URLs.
            Some(other) if other.name == *name && other.peer_urls == member.peer_urls => {}
            Some(other) => {
                let at = |of: &EmptyMember| format!("{} at {}", of.name, of.peer_urls.join(","));
                return Err(Rejection::Final(format!(
                    "each member needs its own --name and peer URL: found {} and {}",
                    at(other),
                    at(&member)
                )));
            }
            None => members.push(member),
        }
    }
    if !failures.is_empty() && !mutant_active!(InitWithMemberAway) {
        return Err(Rejection::NotYet(format!(
            "all members of --join must answer and be empty: {}",
            failures.join("; ")
        )));
    }
    members.retain(|member| matches!(member.role(), MemberRole::Data | MemberRole::Witness));
    members.sort_by_key(|member| member.role() != MemberRole::Data);
    match members.first().map(EmptyMember::role) {
        Some(MemberRole::Data) => Ok(members),
        _ => Err(Rejection::Final("no member of --join has --role data".to_owned())),
    }
}

/// Writes a data directory for this member into [`UNFINISHED`].
async fn create(
    settings: &Settings,
    io: &Io,
    request: &InitRequest,
    members: &[EmptyMember],
    progress: &Progress,
) -> Result<Created, String> {
    let (disk, state) = (Arc::clone(&io.disk), settings.data_dir.join(STATE));
    if on_disk(move || Ok(disk.exists(&state).unwrap_or(true))).await? {
        return Err(format!("{} has a state, but no identity; empty it", settings.data_dir.display()));
    }
    let awaited = |member: &EmptyMember| MemberInfo {
        id: rt::random_u64().max(1),
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        feature_level: member.feature_level,
        is_pending_voter: true,
        is_awaited: true,
        ..MemberInfo::default()
    };
    let cluster = NewCluster {
        members: BTreeMap::from([(settings.name.clone(), settings.advertise_peer_urls.clone())]),
        awaited: members[1..].iter().map(awaited).collect(),
        // Each cluster gets its own id, also if it has the flags of a lost one.
        token: format!("{}@{:016x}", settings.cluster_name, rt::random_u64()),
    };
    let (name, data_dir, own_io) = (settings.name.clone(), settings.data_dir.join(UNFINISHED), io.clone());
    match &request.source {
        None => {
            let signs =
                members.iter().flat_map(|it| it.earlier_data.iter().map(|sign| format!("on {}, {sign}", it.name)));
            earlier_data::check_init(settings, io, signs.collect(), &request.confirmation).await?;
            let cluster = on_disk(move || restore::create_empty(&own_io, &name, &data_dir, &cluster)).await?;
            Ok(Created { cluster_id: cluster.0, ..Created::default() })
        }
        Some(Source::SnapshotFile(file)) => {
            progress.begin("reading the snapshot", 0);
            let archive = settings.archive.as_ref().map(|archive| io.open_archive(&archive.location));
            let (revisions, warning) = revisions(request, archive.as_ref()).await;
            let (file, check) = (PathBuf::from(file), DigestCheck::Required);
            let key_file = settings.store_access.keys.file.clone();
            let keys = snapshot_keys(io, &file, key_file).await.map_err(|error| format!("on {name}: {error}"))?;
            let is_unproven = keys.is_empty() && settings.store_access.keys.is_any();
            let unproven = is_unproven.then(|| "the snapshot is not encrypted, so its origin is not proven".to_owned());
            let options = RestoreOptions { file, check, keys, data_dir, wal_dir: None, name, cluster, revisions };
            let restored = on_disk(move || restore::restore(&own_io, &options)).await;
            let restored = restored.map_err(|error| format!("restore failed on {}: {error}", settings.name))?;
            let point = format!("revision {}", restored.imported.revision);
            Ok(Created {
                cluster_id: restored.cluster.0,
                point,
                warnings: warning.into_iter().chain(unproven).collect(),
            })
        }
        Some(Source::Follow(source)) => {
            let seeding = async {
                let (url, _, archive) = open_archive(settings, io, (&source.url, &source.timeline), progress).await?;
                let plan = SecondaryOptions { url, delay_ms: source.delay_ms, name: name.clone(), data_dir, cluster };
                restore::create_secondary(io, &archive, plan, progress).await.map_err(describe)
            };
            seeding.await.map_err(|error| format!("cannot follow, on {name}: {error}"))
        }
        Some(Source::Archive(source)) => {
            let restoring = from_archive(settings, io, (request, source), cluster, progress);
            restoring.await.map_err(|error| format!("restore failed on {name}: {error}"))
        }
    }
}

/// The member's master keys, if the snapshot is encrypted.
async fn snapshot_keys(io: &Io, file: &Path, key_file: Option<PathBuf>) -> Result<Vec<Key>, String> {
    let (disk, file) = (Arc::clone(&io.disk), file.to_owned());
    let reading = rt::spawn_blocking(move || match key_file {
        _ if !is_encrypted(&*disk, &file) => Ok(Vec::new()),
        Some(key_file) => read_key_file(&*disk, &key_file),
        None => Err("the snapshot is encrypted: start the members with its key as --archive-key-file".to_owned()),
    });
    reading.await.map_err(|error| error.to_string())?
}

/// The URL, its store, and the timeline in it.
async fn open_archive(
    settings: &Settings,
    io: &Io,
    (url, timeline): (&str, &str),
    progress: &Progress,
) -> Result<(String, ArchiveStore, Archive), String> {
    let url = check_url(url).map_err(|expected| format!("invalid URL of the archive: expected {expected}"))?;
    let store = io.open_archive(&settings.store_access.location(&url));
    progress.begin("listing the archive", 0);
    let timelines = Archive::timelines(&store).await.map_err(|error| error.to_string())?;
    // A timeline begins with the ID of its cluster, which `init` has printed.
    let is_wanted = |it: &&String| **it == timeline || it.starts_with(&format!("{timeline:0>16}-"));
    let chosen: Vec<_> = timelines.iter().filter(|it| timeline.is_empty() || is_wanted(it)).collect();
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

async fn from_archive(
    settings: &Settings,
    io: &Io,
    (request, source): (&InitRequest, &ArchiveSource),
    cluster: NewCluster,
    progress: &Progress,
) -> Result<Created, String> {
    let (_, store, archive) = open_archive(settings, io, (&source.url, &source.timeline), progress).await?;
    let (revisions, warning) = revisions(request, Some(&store)).await;
    let options = ArchiveRestoreOptions {
        target: source.target.unwrap_or_default(),
        data_dirs: vec![(settings.name.clone(), settings.data_dir.join(UNFINISHED))],
        wal_dir: None,
        cluster,
        revisions,
    };
    let restored = restore::restore_archive(io, &archive, &options, progress).await.map_err(describe)?;
    // A warning may go unread, and the cluster would take writes at once.
    if !restored.is_complete {
        return Err(format!(
            "writes before the target may be missing: {}; the last provable point is {}; to accept it, use --to \
             'revision {}'",
            restored.warnings.join("; "),
            restored.point,
            restored.restored_revision
        ));
    }
    let problems = restored.problems.iter().map(|problem| format!("archive damaged: {problem}"));
    let warnings = problems.chain(restored.warnings).chain(warning).collect();
    Ok(Created { cluster_id: restored.cluster.0, point: restored.point, warnings })
}

async fn revisions(request: &InitRequest, archive: Option<&ArchiveStore>) -> (NewRevisions, Option<String>) {
    if request.keeps_revisions { (NewRevisions::Kept, None) } else { NewRevisions::jump(0, archive).await }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RestoreError> + Send + 'static,
) -> Result<T, String> {
    rt::spawn_blocking(work).await.map_err(|error| error.to_string())?.map_err(describe)
}

fn describe(error: RestoreError) -> String {
    match error {
        // Its advice names flags that `init` lacks.
        RestoreError::Clock { behind, .. } => format!("{behind}; correct the clock"),
        other => other.to_string(),
    }
}

/// From here on the cluster exists.
fn finish(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    disk.rename(&data_dir.join(UNFINISHED), &data_dir.join(FINISHED))?;
    disk.sync_dir(data_dir)
}

/// Moves a finished first state into its place, and removes an unfinished one. After a crash, the next start continues.
pub fn install(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    let finished = data_dir.join(FINISHED);
    // The marker last, because it starts the member.
    for name in [STATE, marker::FILE] {
        if disk.exists(&finished.join(name))? && !disk.exists(&data_dir.join(name))? {
            disk.rename(&finished.join(name), &data_dir.join(name))?;
            disk.sync_dir(data_dir)?;
        }
    }
    for dir in [finished, data_dir.join(UNFINISHED)] {
        if disk.exists(&dir)? {
            disk.remove_dir_all(&dir)?;
            disk.sync_dir(data_dir)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, role: MemberRole) -> EmptyMember {
        let (name, peer_urls) = (name.to_owned(), vec![format!("http://{name}")]);
        EmptyMember { name, peer_urls, role: role.into(), ..EmptyMember::default() }
    }

    fn decide(answers: &[Result<EmptyMember, String>]) -> String {
        match initial_members(&member("a", MemberRole::Data), answers.to_vec()) {
            Ok(members) => members.iter().map(|member| member.name.as_str()).collect(),
            Err(rejection) => format!("{rejection:?}"),
        }
    }

    #[test]
    fn first_data_member_creates_the_cluster_and_only_voters_are_awaited() {
        let roles = [MemberRole::Witness, MemberRole::Standby, MemberRole::Data, MemberRole::Data];
        let mut answers: Vec<_> =
            ["a", "b", "c", "d"].iter().zip(roles).map(|(name, role)| Ok(member(name, role))).collect();
        answers.push(answers[2].clone());
        assert_eq!(decide(&answers), "cda");
        assert!(decide(&answers[..2]).contains("--role data"));
    }

    #[test]
    fn all_members_must_answer_be_empty_and_agree() {
        let b = member("b", MemberRole::Data);
        let cases = [
            (Err("timeout".to_owned()), "NotYet(\"all members"),
            (Ok(EmptyMember { cluster_id: 7, ..b.clone() }), "NotYet(\"b has found cluster 7"),
            (Ok(EmptyMember { join_urls: vec!["x".to_owned()], ..b.clone() }), "Final(\"settings differ"),
            (Ok(EmptyMember { cluster_name: "x".to_owned(), ..b.clone() }), "Final(\"settings differ"),
            (Ok(EmptyMember { name: "a".to_owned(), ..b }), "Final(\"each member needs"),
        ];
        for (answer, rejection) in cases {
            let decided = decide(&[Ok(member("a", MemberRole::Data)), answer]);
            assert!(decided.starts_with(rejection), "{decided}");
        }
    }
}

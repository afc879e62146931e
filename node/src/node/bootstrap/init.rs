//! `holdfastctl init`: creates a cluster from empty members, once.
//!
//! ```text
//!   all members of --join answer, are empty, and have the same list
//!     --> the first one with the role `data` writes the first state (creation.rs)
//!     --> it starts as the only voter; the others are in its membership, without a vote
//!     --> they join like any empty member; clients are served once a majority votes
//! ```
//!
//! One member decides, with one rename. So an `init` that is interrupted, repeated, or run twice at once creates either
//! no cluster or one. CockroachDB's `init` has the same shape.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::env::Disk;
use holdfast_base::types::{ClusterId, MemberRole};
use holdfast_base::{mutant_active, rt};
use holdfast_proto::peer::bootstrap_client::BootstrapClient;
use holdfast_proto::peer::init_request::Source;
use holdfast_proto::peer::init_response::{Created, Result as InitResult};
use holdfast_proto::peer::{Blank, EmptyMember, InitRequest};
use tonic::{Code, Status};

use super::creation::Creation;
use super::service::{BootstrapService, InitCall};
use super::{HELLO_TIMEOUT, Rejection, initial_member_identity};
use crate::api::audit_init;
use crate::archive::Progress;
use crate::net::{self, Dialer};
use crate::node::StartError;
use crate::node::first_state::marker;
use crate::node::io::Io;
use crate::node::open::spawn_disk_work;
use crate::node::settings::Settings;

/// Below the data directory: a data directory that is being written, and one that is complete.
const UNFINISHED: &str = "first-state.tmp";
pub const FINISHED: &str = "first-state";
pub(super) const STATE: &str = "state";
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Returns whether this member has the first state of a new cluster now.
pub async fn answer(
    settings: &Settings,
    io: &Io,
    dialer: &Dialer,
    service: &BootstrapService,
    InitCall { request, remote, reply }: InitCall,
) -> Result<bool, StartError> {
    let own = service.member();
    let result = match initial_members(&own, describe_all(&own, dialer).await) {
        Ok(members) if members[0].name != own.name => {
            Ok(InitResult::FirstMemberUrl(members[0].peer_urls.first().cloned().unwrap_or_default()))
        }
        Ok(members) => {
            let progress = Progress::default();
            progress.begin("checking for earlier data", 0);
            service.set_creating(Some(&request));
            let creation = Creation { settings, io, dialer, request: &request, members: &members, progress: &progress };
            let created = tokio::select! {
                biased;
                never = show_progress(service, &progress) => never,
                created = Box::pin(creation.run(settings.data_dir.join(UNFINISHED))) => created,
            };
            let (disk, dir, is_created) = (Arc::clone(&io.disk), settings.data_dir.clone(), created.is_ok());
            spawn_disk_work(move || {
                let finished = if is_created { finish(&*disk, &dir) } else { Ok(()) };
                finished
                    .and_then(|()| install(&*disk, &dir))
                    .map_err(|source| StartError::Directory { path: dir, source })
            })
            .await?;
            if let Ok(created) = &created {
                audit(settings, io, remote, describe_creation(&request, created)).await?;
            }
            created.map(InitResult::Created)
        }
        Err(Rejection::NotYet(obstacle)) => Ok(InitResult::Obstacle(obstacle)),
        Err(Rejection::Final(reason)) => Err(reason),
    };
    let is_created = matches!(result, Ok(InitResult::Created(_)));
    match &result {
        Ok(InitResult::Created(Created { cluster_id, point, warnings, is_copy })) => {
            let cluster_id = ClusterId(*cluster_id);
            tracing::info!(event = "membership", %cluster_id, restored = point, is_copy, ?warnings, "cluster created");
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

pub async fn audit(settings: &Settings, io: &Io, remote: Option<SocketAddr>, about: String) -> Result<(), StartError> {
    let (settings, disk) = (settings.clone(), Arc::clone(&io.disk));
    spawn_disk_work(move || {
        let settings = marker::apply_marker(settings, &*disk)?;
        audit_init(&settings.audit, &disk, initial_member_identity(&settings).member, remote, about);
        Ok(())
    })
    .await
}

/// Without the URL of the source, which may have credentials.
fn describe_creation(request: &InitRequest, Created { cluster_id, point, .. }: &Created) -> String {
    let source = match request.source {
        None => "empty".to_owned(),
        Some(Source::Archive(_)) => format!("from an archive: {point}"),
        Some(Source::SnapshotFile(_)) => format!("from a snapshot: {point}"),
        Some(Source::Follow(_)) => format!("as a secondary: {point}"),
    };
    let login = if request.root_password.is_empty() { "" } else { ", with --enable-auth" };
    format!("cluster {} created{login}, {source}", ClusterId(*cluster_id))
}

async fn show_progress<T>(service: &BootstrapService, progress: &Progress) -> T {
    loop {
        service.show_step(&progress.now().to_string());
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

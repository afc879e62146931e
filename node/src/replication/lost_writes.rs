//! Lists the writes that a forced promotion has left behind.
//!
//! A log has requests, and what a transaction or the deletion of a range has changed depends on the state. So the old
//! primary's state at the fork is restored, and follows that primary like a secondary that was never promoted.

use std::sync::Arc;

use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_base::types::{FeatureLevel, LogId};
use holdfast_proto::log::auth_change::Change as AuthChange;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::replication_change::Change;
use holdfast_proto::log::{Batch, Follow, Replication, policy_change};
use holdfast_proto::utc_text;
use holdfast_proto::v1::lost_write::Kind;
use holdfast_proto::v1::{Fork, LostWrite, LostWritesSummary, ReplicatedCluster};
use holdfast_store::mvcc::EventKind;
use holdfast_store::policy;
use holdfast_store::state::{self, CommittedEntry, CommittedPayload, Effects, StateMachine, command};
use holdfast_store::storage::Engine;

use super::archive_source::ArchiveSource;
use super::follower::{Next, Source as _};
use super::{ReplicationError, Replicator};
use crate::apply::entry;
use crate::archive::{ArchiveError, LogTail, Progress, Stop, write_effects};

/// Of the keys and values in one message, unless one write is larger.
const MESSAGE_BYTES: usize = 1024 * 1024;
/// Counts for each write, in addition.
const WRITE_BYTES: usize = 100;

impl Replicator {
    /// Passes the writes to `send`, which returns whether the client still reads.
    pub async fn lost_writes<F: Future<Output = bool>>(
        &self,
        progress: &Progress,
        send: impl Fn(Vec<LostWrite>) -> F,
    ) -> Result<LostWritesSummary, ReplicationError> {
        let Some(fork) = self.member().replication().fork().cloned() else {
            let text = "this cluster's history has no forced promotion; call the cluster that was promoted";
            return Err(ArchiveError::Local(text.to_owned()).into());
        };
        let (old, workspace) = (fork.old_primary.clone().unwrap_or_default(), self.deps.scratch.new_workspace());
        let archive = self.archive_of(&old)?.with_retries();
        progress.begin("listing the archive", 0);
        let catalog = archive.catalog().await?;
        let bases = catalog.bases.iter().rev().filter(|base| base.info.index <= fork.last_index).collect();
        let listing = async {
            let stop = Stop::Index(fork.last_index);
            let restored = archive.restore_towards(&catalog, (bases, stop), &workspace, progress).await?;
            let listed = match restored.applied.index == fork.last_index {
                true => self.list_after_fork(&fork, &restored.engine, progress, send).await,
                false => Err(ArchiveError::Local(format!("the archive of {old} no longer leads to the fork"))),
            };
            workspace.clear(Some(restored)).await.and(listed)
        };
        let warning = workspace.remove_after(listing).await?;
        Ok(LostWritesSummary { fork: Some(fork), is_complete: warning.is_none(), warning: warning.unwrap_or_default() })
    }

    /// Returns why writes may be missing.
    async fn list_after_fork<F: Future<Output = bool>>(
        &self,
        fork: &Fork,
        engine: &Arc<dyn Engine>,
        progress: &Progress,
        send: impl Fn(Vec<LostWrite>) -> F,
    ) -> Result<Option<String>, ArchiveError> {
        progress.begin("replaying the lost writes", 0);
        let (old, restored) = (fork.old_primary.clone().unwrap_or_default(), Arc::clone(engine));
        let mut row = rt::spawn_blocking(move || begin_following(&*restored, old)).await??;
        let (mut source, earlier_jump) = (ArchiveSource::new(self).ignoring_forks(), row.last_jump());
        while row.superseded_by().is_none() {
            let changes = match source.next(&row, u64::MAX).await? {
                Next::Change(change) => one_entry_each(change),
                Next::Wait(end) => match self.warning_at_end(&row, end.complete_unix_ms).await? {
                    None => break,
                    warning => return Ok(warning),
                },
                Next::Gap(reason) => return Ok(Some(format!("gap in the old primary's archive: {reason}"))),
            };
            let (before, mut writes, mut bytes) = ((row.epoch_number(), row.index()), Vec::new(), 0);
            for change in changes {
                let (engine, epoch) = (Arc::clone(engine), row.epoch_number());
                let lost;
                (row, lost) = rt::spawn_blocking(move || apply(&*engine, epoch, change)).await??;
                for write in lost {
                    bytes += write.key.len() + write.value.len() + WRITE_BYTES;
                    writes.push(write);
                    if bytes > MESSAGE_BYTES {
                        bytes = 0;
                        send(std::mem::take(&mut writes)).await.then_some(()).ok_or(ArchiveError::Canceled)?;
                    }
                }
                progress.advance(0)?;
            }
            if !writes.is_empty() && !send(writes).await {
                return Err(ArchiveError::Canceled);
            }
            if (row.epoch_number(), row.index()) == before {
                return Ok(Some(format!("entry {} of the old primary cannot be applied here", row.index() + 1)));
            }
        }
        self.find_other_fork(fork, earlier_jump).await
    }

    /// Another forced promotion since the fork has a history of its own.
    async fn find_other_fork(&self, fork: &Fork, earlier_jump: i64) -> Result<Option<String>, ArchiveError> {
        for cluster in fork.old_primary.iter().chain(&fork.old_successor).filter(|it| !it.archive_url.is_empty()) {
            let archive = self.archive_of(cluster)?.with_retries();
            let mut listed = archive.list_epochs().await?;
            listed.retain(|entry| entry.jump != fork.first_revision);
            if let Some(other) =
                archive.last_forced(listed, earlier_jump, &self.origin()).await?.and_then(|it| it.primary)
            {
                return Ok(Some(format!("{other} was promoted by force too, and its writes are not listed")));
            }
        }
        Ok(None)
    }

    async fn warning_at_end(&self, row: &Replication, complete_unix_ms: u64) -> Result<Option<String>, ArchiveError> {
        let old = row.primary().cloned().unwrap_or_default();
        let Some(successor) = row.successor() else {
            let progress = row.progress();
            let end = utc_text(progress.map_or(0, |progress| progress.complete_unix_ms).max(complete_unix_ms));
            let warning = format!("the archive of {old} ends at {end}, and does not show that it has stopped");
            return Ok(Some(warning + "; repeat this once it is back"));
        };
        // Besides the successor, only the demoted cluster can have been promoted, and only if that has declined.
        let has_declined = self.member().replication().declined_epochs > row.epoch_number();
        let is_complete = successor.id == self.member().peers().cluster().0
            && (!has_declined || has_stopped(LogTail::new(self.archive_of(&old)?.with_retries()), row).await?);
        Ok((!is_complete).then(|| format!("{old} was demoted for {successor}, and no archive shows what followed")))
    }
}

/// Whether the log of a demoted cluster shows that it has found a promotion, and has not tried to go back before.
async fn has_stopped(mut log: LogTail, demoted: &Replication) -> Result<bool, ArchiveError> {
    let mut position = demoted.position().map(|it| LogId { term: it.term, index: it.index }).unwrap_or_default();
    while let Some((segment, _)) = log.segment_after(position).await? {
        for raw in segment.entries_after(position.index) {
            position = raw.log_id;
            let CommittedPayload::Commands(batch) = entry::decode(raw.clone())?.payload else { continue };
            for request in batch.commands.into_iter().filter_map(|command| command.request) {
                let Request::ReplicationChange(request) = request else { continue };
                match request.change.filter(|_| request.epoch == demoted.epoch_number()) {
                    Some(Change::Promote(promote)) if promote.is_declined || promote.fork.is_some() => {
                        return Ok(false);
                    }
                    Some(Change::Enter(_) | Change::Supersede(_)) => return Ok(true),
                    _ => {}
                }
            }
        }
    }
    Ok(false)
}

/// The state keeps the members and the log position of the old primary.
fn begin_following(engine: &dyn Engine, old: ReplicatedCluster) -> Result<Replication, ArchiveError> {
    let view = engine.view();
    let (row, applied) = (state::follower_of(&*view, old)?, state::applied(&*view)?.unwrap_or_default());
    let (_, mut membership) = state::membership(&*view)?.unwrap_or_default();
    drop(view);
    membership.members.iter_mut().for_each(|member| member.feature_level = FeatureLevel::SUPPORTED.0);
    state::begin_secondary(engine, (applied, &membership), &row)?;
    Ok(row)
}

/// So that apply needs no more memory than on the primary.
fn one_entry_each(change: Change) -> Vec<Change> {
    let Change::Follow(follow) = change else { return vec![change] };
    let single = |(entry, after_index)| Follow { after_index, entries: vec![entry], ..Follow::default() };
    follow.entries.into_iter().zip(follow.after_index..).map(single).map(Change::Follow).collect()
}

/// Returns the role afterwards, and what has changed.
fn apply(engine: &dyn Engine, epoch: u64, change: Change) -> Result<(Replication, Vec<LostWrite>), ArchiveError> {
    let last = state::applied(&*engine.view())?.unwrap_or_default();
    let batch = Batch { commands: vec![command::replication_change(epoch, change)], ..Batch::default() };
    let (log_id, payload) = (LogId { index: last.index + 1, ..last }, CommittedPayload::Commands(batch));
    let effects = StateMachine::default().audit(&*engine.view(), CommittedEntry { log_id, payload })?;
    let writes = writes_of(&effects);
    write_effects(engine, effects)?;
    Ok((state::replication(&*engine.view())?, writes))
}

fn writes_of(effects: &Effects) -> Vec<LostWrite> {
    let mut writes = Vec::new();
    for executed in &effects.executed {
        let Some(request) = &executed.command.request else { continue };
        let detail = match request {
            // Its events are those of the commands in it.
            Request::ReplicationChange(_) => continue,
            Request::LeaseExpire(_) => Some("lease expired".to_owned()),
            // The secret and the keys of tokens.
            _ if executed.command.caller.as_ref().is_some_and(|caller| caller.is_member) => None,
            other => describe(other),
        };
        let about = LostWrite {
            kind: Kind::Other.into(),
            revision: executed.revision.0,
            unix_ms: executed.unix_ms,
            user: executed.command.caller.as_ref().map(|caller| caller.user.clone()).unwrap_or_default(),
            detail: detail.clone().unwrap_or_default(),
            ..LostWrite::default()
        };
        let events = effects.events[executed.events.clone()].iter().flat_map(|revision| &revision.events);
        let events = events.filter(|event| event.kind == EventKind::Put || !mutant_active!(LostDeletionsUnlisted));
        writes.extend(events.map(|event| LostWrite {
            kind: if event.kind == EventKind::Put { Kind::Put } else { Kind::Delete }.into(),
            revision: event.rev.main.0,
            key: event.key.clone(),
            value: event.value.clone(),
            lease: event.lease.map_or(0, |lease| lease.0),
            ..about.clone()
        }));
        if executed.events.is_empty() && detail.is_some() && !matches!(request, Request::LeaseExpire(_)) {
            writes.push(about);
        }
    }
    writes
}

/// What a client has changed besides keys. Never a password.
fn describe(request: &Request) -> Option<String> {
    Some(match request {
        Request::LeaseGrant(grant) => format!("lease {:016x} granted, TTL {} s", grant.id, grant.ttl),
        Request::LeaseRevoke(revoke) => format!("lease {:016x} revoked", revoke.id),
        Request::PolicyChange(request) => match request.change.as_ref()? {
            policy_change::Change::Limit(change) => {
                format!("limit of {} changed", policy::describe_tenant(policy::tenant_of(change.status.as_ref()?)))
            }
            policy_change::Change::Switch(change) => {
                let state = if change.is_on { "on" } else { "off" };
                format!("switched {state}: {}", policy::describe_switch(change.switch.as_ref()?))
            }
        },
        Request::AuthChange(request) => match request.change.as_ref()? {
            AuthChange::Enable(_) => "authentication enabled".to_owned(),
            AuthChange::Disable(_) => "authentication disabled".to_owned(),
            AuthChange::UserAdd(it) => format!("user {} added", it.name),
            AuthChange::UserDelete(it) => format!("user {} deleted", it.name),
            AuthChange::UserChangePassword(it) => format!("password of user {} changed", it.name),
            AuthChange::UserGrantRole(it) => format!("role {} granted to user {}", it.role, it.user),
            AuthChange::UserRevokeRole(it) => format!("role {} revoked from user {}", it.role, it.name),
            AuthChange::RoleAdd(it) => format!("role {} added", it.name),
            AuthChange::RoleDelete(it) => format!("role {} deleted", it.role),
            AuthChange::RoleGrantPermission(it) => {
                format!("permission for {} granted to role {}", it.perm.as_ref()?.key.escape_ascii(), it.name)
            }
            AuthChange::RoleRevokePermission(it) => {
                format!("permission for {} revoked from role {}", it.key.escape_ascii(), it.role)
            }
            AuthChange::AddTokenKey(_) | AuthChange::RotateTokenSecret(_) => return None,
        },
        _ => return None,
    })
}

//! Builds a whole state from the damaged states of several members. Needs no leader.
//!
//! ```text
//!   Meta, Lease, Auth    copied from this member, in one view; they set the log index and the revision
//!   Times                the same
//!   Versions             page by page from all members; those that can read a range must agree on it
//!   History              each listed event from the first member where it verifies, this one first
//!   Current, LeaseKey    derived from the newest version of each key
//!   LeaseKey             copied during a secondary's import of a base, when it does not follow from the keys
//! ```
//!
//! With one bad block on each member, no peer can send a snapshot, although every row still exists twice. Members
//! cannot exchange files, because RocksDB's files differ between them. A merge needs disk space for a second state. It
//! fails if no member can read some event, if members disagree, or if leases, users or metadata are damaged on all
//! members.

mod source;

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use holdfast_base::metrics::RepairMetrics;
use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_proto::peer::FetchRowsResponse;
use holdfast_proto::peer::fetch_rows_request::{Events, Versions, Wanted};
use holdfast_store::auth::AuthState;
use holdfast_store::mvcc::{self, Chunk, RevisionBounds, Version, VersionPage};
use holdfast_store::storage::{Batch, Column, Engine, EngineError, Scan, Store, View};
use holdfast_store::{lease, state};
use parking_lot::Mutex;
use tonic::{Code, Status};

use crate::raft::PeerPool;
pub use source::read_rows;

/// Attempts for one page. Meanwhile a peer may reach the revision, or start again.
const PAGE_ATTEMPTS: usize = 3;
const PAGE_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A peer is skipped this many times as long as its failed call took, so that timeouts cost little.
const UNREACHABLE_BACKOFF_FACTOR: u32 = 10;
/// For peers that are unreachable when the merge begins. A page that needs one tries it sooner.
const UNREACHABLE_AT_START_BACKOFF: Duration = Duration::from_secs(300);
/// Rows of the copied columns in one batch.
const BATCH_ROWS_MAX: usize = 4096;

#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    #[error("{0} has a whole state")]
    WholePeer(String),
    #[error("no other member has this member's revision")]
    NoPeer,
    #[error("the keys from \"{}\" on are unreadable on all members that answer", .0.escape_ascii())]
    KeysLost(Bytes),
    #[error("key \"{}\" at revision {revision} is unreadable on all members that answer", .key.escape_ascii())]
    ValueLost { key: Bytes, revision: Revision },
    #[error("members differ in the keys from \"{}\" on: {}", .key.escape_ascii(), .members.join(" and "))]
    Disputed { key: Bytes, members: [String; 2] },
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Fills the empty `target` with the state that this member would have now without its damage. With
/// `prefers_snapshot`, gives up as soon as a peer has a whole state.
pub async fn merge(
    store: &Arc<Store>,
    peers: &PeerPool,
    metrics: &RepairMetrics,
    target: &Arc<dyn Engine>,
    prefers_snapshot: bool,
) -> Result<(), MergeError> {
    let (own, to) = (store.engine(), Arc::clone(target));
    let (index, bounds) = rt::spawn_blocking(move || copy_metadata(&*own.view(), &*to)).await??;
    let members = std::iter::once(peers.member_id().0).chain(peers.others()).collect();
    let retry_at = rt::now() + UNREACHABLE_AT_START_BACKOFF;
    let merge = Merge {
        store,
        peers,
        metrics,
        target,
        members,
        index,
        bounds,
        prefers_snapshot,
        unreachable: Mutex::new(peers.unreachable().into_iter().map(|member| (member, retry_at)).collect()),
    };
    let (mut next, mut last) = (Some(Bytes::new()), None);
    while let Some(start) = next {
        let VersionPage { versions, end } = merge.copy_page_with_retries(&start).await?;
        if start.is_empty() {
            tracing::info!(revision = bounds.revision.0, reason = "no member has a whole state", "state merge started");
        }
        let mut versions: Vec<Version> = last.take().into_iter().chain(versions).collect();
        // Keeps the newest version of each key. The last key may have a newer one on the next page.
        versions.reverse();
        versions.dedup_by(|older, newer| older.key == newer.key);
        if end.is_some() && !versions.is_empty() {
            last = Some(versions.swap_remove(0));
        }
        let target = Arc::clone(target);
        rt::spawn_blocking(move || write_current(&*target, &versions)).await??;
        next = end;
    }
    Ok(())
}

/// Returns the applied index and the revisions of the view.
fn copy_metadata(view: &dyn View, target: &dyn Engine) -> Result<(u64, RevisionBounds), MergeError> {
    // Rows that cannot be decoded must not be copied.
    lease::leases(view)?;
    AuthState::load(view).map_err(io::Error::other)?;
    let (mut batch, mut written) = (Batch::default(), Ok(()));
    let columns = [Column::Meta, Column::Lease, Column::Auth, Column::Times, Column::Idempotency];
    for column in columns.into_iter().chain(is_importing(view)?.then_some(Column::LeaseKey)) {
        view.scan(column, Scan { from: b"", to: None, backwards: false }, &mut |key, value| {
            batch.put(column, key.to_vec(), value.to_vec());
            if written.is_ok() && batch.ops().len() >= BATCH_ROWS_MAX {
                written = target.write(std::mem::take(&mut batch));
            }
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    written?;
    let bounds = RevisionBounds::load(view)?;
    mvcc::set_gc_done(&mut batch, bounds.oldest());
    target.write(batch)?;
    Ok((state::applied(view)?.unwrap_or_default().index, bounds))
}

fn is_importing(view: &dyn View) -> Result<bool, EngineError> {
    Ok(state::replication(view)?.seeding().is_some())
}

fn write_current(target: &dyn Engine, newest: &[Version]) -> Result<(), EngineError> {
    let (view, mut batch) = (target.view(), Batch::default());
    let has_attachments = is_importing(&*view)?;
    for version in newest {
        // A snapshot of etcd can have keys whose lease is gone.
        if let Some(id) = version.restore_current(&mut batch).and_then(|meta| meta.lease)
            && !has_attachments
            && lease::granted(&*view, id)?.is_some()
        {
            batch.put(Column::LeaseKey, lease::attachment(id, &version.key), Bytes::new());
        }
    }
    drop(view);
    target.write(batch)
}

struct Merge<'a> {
    store: &'a Arc<Store>,
    peers: &'a PeerPool,
    metrics: &'a RepairMetrics,
    target: &'a Arc<dyn Engine>,
    /// This member first.
    members: Vec<u64>,
    /// The applied index of the merged state.
    index: u64,
    bounds: RevisionBounds,
    prefers_snapshot: bool,
    /// When to call each of them again.
    unreachable: Mutex<BTreeMap<u64, rt::Instant>>,
}

impl Merge<'_> {
    async fn copy_page_with_retries(&self, start: &Bytes) -> Result<VersionPage, MergeError> {
        for _ in 1..PAGE_ATTEMPTS {
            match self.copy_page(start).await {
                Err(MergeError::NoPeer | MergeError::KeysLost(_) | MergeError::ValueLost { .. }) => {}
                copied => return copied,
            }
            rt::sleep(PAGE_RETRY_INTERVAL).await;
            self.unreachable.lock().clear();
        }
        self.copy_page(start).await
    }

    /// Writes the rows of Versions and History.
    async fn copy_page(&self, start: &Bytes) -> Result<VersionPage, MergeError> {
        let page = self.agreed_page(start).await?;
        let mut missing = page.versions.clone();
        // In the order of the files, so that each block is read once.
        missing.sort_unstable_by_key(Version::rev);
        for member in &self.members {
            missing = self.copy_events(*member, missing).await?;
        }
        match missing.first() {
            Some(lost) => Err(MergeError::ValueLost { key: lost.key.clone(), revision: lost.rev().main }),
            None => Ok(page),
        }
    }

    /// Queries all members, because a checksum does not show a row that is missing.
    async fn agreed_page(&self, start: &Bytes) -> Result<VersionPage, MergeError> {
        let (revision, compact_revision) = (self.bounds.revision.0, self.bounds.oldest().0);
        let wanted = Wanted::Versions(Versions { revision, compact_revision, start: start.clone() });
        let answers = join_all(self.members.iter().map(|member| self.fetch(*member, wanted.clone()))).await;
        if answers[1..].iter().all(|answer| answer.as_ref().is_err_and(|status| status.code() != Code::DataLoss)) {
            return Err(MergeError::NoPeer);
        }
        let first_key = || Chunk::key_at(start).unwrap_or_default();
        let mut agreed: Option<(u64, VersionPage)> = None;
        for (member, answer) in self.members.iter().zip(answers) {
            let Ok(FetchRowsResponse { rows, end, whole_index, .. }) = answer else { continue };
            if whole_index >= Some(self.index) && (self.prefers_snapshot || *member == self.members[0]) {
                return Err(MergeError::WholePeer(self.peers.name_or_id(*member)));
            }
            let versions = rows.into_iter().map(|row| Version::decode(row.key, row.value)).collect::<Result<_, _>>()?;
            let page = VersionPage { versions, end };
            agreed = Some(match agreed {
                Some((first, agreed)) => {
                    let members = [first, *member].map(|member| self.peers.name_or_id(member));
                    (first, agreed.intersect(page).ok_or_else(|| MergeError::Disputed { key: first_key(), members })?)
                }
                None => (*member, page),
            });
        }
        agreed.map(|(_, page)| page).ok_or_else(|| MergeError::KeysLost(first_key()))
    }

    /// Writes the versions whose events are whole on `member`, and returns the others.
    async fn copy_events(&self, member: u64, mut wanted: Vec<Version>) -> Result<Vec<Version>, MergeError> {
        let mut missing = Vec::new();
        while !wanted.is_empty() {
            let keys = wanted.iter().map(|version| version.rev().encode().to_vec().into()).collect();
            let rows = self.fetch(member, Wanted::Events(Events { keys })).await.unwrap_or_default().rows;
            if rows.is_empty() {
                break;
            }
            let answered: Vec<_> = wanted.drain(..rows.len().min(wanted.len())).zip(rows).collect();
            let (store, target) = (Arc::clone(self.store), Arc::clone(self.target));
            let write = move || {
                let (mut batch, mut damaged) = (Batch::default(), Vec::new());
                for (version, row) in answered {
                    if !version.restore(row.value, &mut batch) {
                        damaged.push(version);
                    }
                }
                store.check_space_to_flush()?;
                target.write(batch).map(|()| damaged)
            };
            missing.extend(rt::spawn_blocking(write).await??);
        }
        missing.extend(wanted);
        Ok(missing)
    }

    async fn fetch(&self, member: u64, wanted: Wanted) -> Result<FetchRowsResponse, Status> {
        if member == self.peers.member_id().0 {
            return read_rows(self.store, wanted).await;
        }
        let started = rt::now();
        if self.unreachable.lock().get(&member).is_some_and(|retry_at| started < *retry_at) {
            return Err(Status::unavailable("the last call failed"));
        }
        source::fetch_rows(self.peers, member, wanted, self.metrics).await.inspect_err(|status| {
            if !matches!(status.code(), Code::DataLoss | Code::FailedPrecondition) {
                let backoff = rt::elapsed_since(started) * UNREACHABLE_BACKOFF_FACTOR;
                self.unreachable.lock().insert(member, rt::now() + backoff);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::LeaseId;
    use holdfast_proto::log::{Following, Replication};
    use holdfast_store::storage::empty_engine;
    use prost::Message as _;

    use super::*;

    #[test]
    fn attachments_are_copied_only_during_an_import() {
        for seeding in [None, Some(Default::default())] {
            let (own, target, attachment) = (empty_engine(), empty_engine(), lease::attachment(LeaseId(7), b"key"));
            let is_copied = seeding.is_some();
            let following = Some(Following { seeding, ..Following::default() });
            let mut batch = Batch::default();
            batch.put(Column::Meta, "replication", Replication { following, ..Replication::default() }.encode_to_vec());
            batch.put(Column::LeaseKey, attachment.clone(), Bytes::new());
            own.write(batch).unwrap();
            copy_metadata(&*own.view(), &*target).unwrap();
            assert_eq!(target.view().get(Column::LeaseKey, &attachment).unwrap().is_some(), is_copied);
        }
    }
}

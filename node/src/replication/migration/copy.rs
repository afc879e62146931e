//! Downloads a snapshot of the source, and proposes its events with their revisions.
//!
//! A copy continues at the cluster's revision, with any newer snapshot: after a change of the leader, and after a gap
//! in the watch. If the source has compacted revisions that this cluster lacks, their deletions are gone. So the keys
//! whose last version the snapshot does not have are deleted first. The compaction at the end hides those deletions.
//! They get the first revision of the copy: earlier ones must not change, because a scrub may be hashing them.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use holdfast_base::env::{OpenMode, mutant_active};
use holdfast_base::rt;
use holdfast_base::types::{KeyRange, RangeEnd, Revision};
use holdfast_proto::etcdserverpb::SnapshotRequest;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::log::CopyPosition;
use holdfast_proto::log::import::Event;
use holdfast_proto::log::migration_change::{Change, Copy, Step, copy::End};
use holdfast_proto::mvccpb::KeyValue;
use holdfast_store::mvcc::{self, AsOf, EventKind, EventRevision};
use holdfast_store::storage::View;
use tonic::Request;

use super::leader::{Leader, Task};
use super::pacer::Pacer;
use super::source::{Connection, within};
use super::{CALL_TIMEOUT, MigrationError, read_state};
use crate::archive::{ArchiveError, Progress, Workspace};
use crate::etcd_snapshot::{DigestCheck, SnapshotError, SnapshotReader};
use crate::member::{Deadline, RequestError};

const FILE_NAME: &str = "source.db";
const WRITE_BYTES: usize = 1024 * 1024;
/// For each part of a snapshot. A Holdfast reads all its keys before the first.
const PART_TIMEOUT: Duration = Duration::from_secs(120);
/// Of one command. Smaller with a low rate, which is to spare disks and links.
const STEP_BYTES_MAX: u64 = 2 * 1024 * 1024;
const STEPS_PER_S: u64 = 50;
/// Counted for each event, so that small ones count too.
const EVENT_BYTES: usize = 64;

impl Leader<'_> {
    pub async fn copy(&self) -> Result<(), MigrationError> {
        let migrator = self.migrator;
        migrator.deps.reads.read_barrier(Deadline::after(CALL_TIMEOUT)).await?;
        // A write may have come between the operator's check and the start.
        if migrator.row().copy_steps == 0 && migrator.check_empty().is_err() {
            return self.propose(Change::Finish(Step {})).await;
        }
        migrator.check_alarms()?;
        let file = self.copy_users().await?;
        self.copy_progress.begin("importing", file.bytes());
        let (row, own) = (migrator.row(), migrator.member().revision()?);
        let (position, mut step) = (row.copy.unwrap_or_default(), row.copy_steps);
        let start = match position.revision {
            0 => EventRevision::start_of(own.next()),
            revision => EventRevision { main: Revision(revision), sub: position.sub },
        };
        let reader = Arc::clone(&file);
        let compacted = read_file(move || reader.compacted()).await?;
        if step > 0 && compacted >= Some(start.main) && !mutant_active!(CopyKeepsDeletedKeys) {
            self.delete_missing_keys(&file, start, &mut step).await?;
        }
        let (prefix, progress) = (self.row.prefix(), self.copy_progress.clone());
        let resumed = Revision(position.revision);
        let mut steps = Steps {
            file,
            prefix,
            step_bytes: self.step_bytes(),
            progress,
            resumed,
            next: start,
            step,
            compacted,
            newest: own,
        };
        let mut copy;
        (steps, copy) = steps.read_next().await?;
        while copy.end.is_none() {
            let (proposed, read) = futures::join!(self.propose(Change::Copy(copy)), steps.read_next());
            proposed?;
            self.record_success(Task::Copy);
            (steps, copy) = read?;
        }
        let revision = steps.newest.0;
        // Before the proposal, whose apply ends this task.
        tracing::info!(event = "migration", revision, "copy of the source complete");
        self.propose(Change::Copy(copy)).await
    }

    fn step_bytes(&self) -> usize {
        match self.source.settings.bytes_per_s_max {
            0 => STEP_BYTES_MAX as usize,
            rate => (rate / STEPS_PER_S).clamp(1, STEP_BYTES_MAX) as usize,
        }
    }

    pub async fn download(&self) -> Result<SnapshotReader, MigrationError> {
        // Its member has passed a probe, so the snapshot is not older than this cluster.
        let connection = self.source.connect().await?;
        let pacer = Pacer::new(self.source.settings.bytes_per_s_max);
        let downloading = Box::pin(self.download_from(&connection, &pacer));
        // Clients wait for the later snapshots: for their keys, or for a change of their permissions.
        match self.migrator.row().copy_steps {
            0 => pacer.adapt_during(&self.source, &connection.endpoint, downloading).await,
            _ => downloading.await,
        }
    }

    async fn download_from(&self, connection: &Connection, pacer: &Pacer) -> Result<SnapshotReader, MigrationError> {
        let mut client = MaintenanceClient::new(connection.channel.clone());
        let opening = client.snapshot(connection.request(Request::new(SnapshotRequest {}))).boxed();
        let mut parts = within(Deadline::after(PART_TIMEOUT), opening).await?.into_inner();
        self.workspace.clear(None).await?;
        let create = |it: &Workspace| {
            it.disk.create_dir_all(&it.dir)?;
            Ok(it.disk.open(&it.dir.join(FILE_NAME), OpenMode::CreateNew)?)
        };
        let file = self.workspace.run(create).await?;
        let (mut buffer, mut offset, mut is_complete) = (Vec::new(), 0, false);
        while !is_complete {
            let next = within(Deadline::after(PART_TIMEOUT), parts.message()).await?;
            is_complete = next.is_none();
            let part = next.unwrap_or_default();
            if offset == 0 && buffer.is_empty() {
                self.copy_progress.begin("downloading", part.remaining_bytes.saturating_add(part.blob.len() as u64));
            }
            buffer.extend_from_slice(&part.blob);
            self.copy_progress.advance(part.blob.len() as u64)?;
            pacer.wait_after(part.blob.len()).await;
            if buffer.len() >= WRITE_BYTES || is_complete {
                let (file, bytes, at) = (Arc::clone(&file), std::mem::take(&mut buffer), offset);
                offset += bytes.len() as u64;
                let write = move |it: &Workspace| {
                    it.check_space(part.remaining_bytes)?;
                    Ok(file.write_all_at(&bytes, at)?)
                };
                self.workspace.run(write).await?;
                // Otherwise a snapshot that always fails at the same place would never be a problem.
                if self.downloaded_bytes_max.fetch_max(offset, Ordering::Relaxed) < offset && !is_complete {
                    self.record_success(Task::Copy);
                }
            }
        }
        let Workspace { disk, dir, .. } = self.workspace.clone();
        read_file(move || SnapshotReader::open(&*disk, &dir.join(FILE_NAME), DigestCheck::Required)).await
    }

    async fn delete_missing_keys(
        &self,
        file: &Arc<SnapshotReader>,
        start: EventRevision,
        step: &mut u64,
    ) -> Result<(), MigrationError> {
        let file = Arc::clone(file);
        let kept = Arc::new(read_file(move || versions_up_to(&file, start.main)).await?);
        let position = CopyPosition { revision: start.main.0, sub: start.sub };
        let mut from = Some(Bytes::new());
        while let Some(key) = from {
            let kept = Arc::clone(&kept);
            let find = move |view: &dyn View| find_deletions(view, key, start.main, &kept);
            let mut events;
            (events, from) = read_state(self.migrator.member(), find).await?;
            *step += 1;
            renumber(&mut events, *step);
            self.propose(Change::Copy(Copy { step: *step, events, next: Some(position), end: None })).await?;
        }
        Ok(())
    }
}

pub(super) async fn read_file<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, MigrationError> {
    let result = rt::spawn_blocking(read).await.map_err(ArchiveError::from)?;
    Ok(result.map_err(|error| ArchiveError::Local(error.to_string()))?)
}

/// A collision would leave a deleted key, which the comparison after the copy finds.
fn version_hash(key: &[u8], revision: Revision) -> u64 {
    let mut hasher = DefaultHasher::new();
    (key, revision.0).hash(&mut hasher);
    hasher.finish()
}

/// Their sorted hashes.
fn versions_up_to(file: &SnapshotReader, last: Revision) -> Result<Vec<u64>, SnapshotError> {
    let mut versions = Vec::new();
    file.events_from(EventRevision::start_of(Revision(0)), &mut |event| {
        versions.push(version_hash(&event.kv.key, event.rev.main));
        if event.rev.main <= last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    versions.sort_unstable();
    Ok(versions)
}

/// One step, at `revision`. Also returns the key at which the next step begins.
fn find_deletions(
    view: &dyn View,
    start: Bytes,
    revision: Revision,
    kept: &[u64],
) -> Result<(Vec<Event>, Option<Bytes>), RequestError> {
    let (mod_revision, mut events, mut bytes, mut next) = (revision.0, Vec::new(), 0, None);
    mvcc::scan_keys(view, &KeyRange { start, end: RangeEnd::Unbounded }, AsOf::Newest, &mut |key, meta| {
        if bytes >= STEP_BYTES_MAX as usize {
            next = Some(Bytes::copy_from_slice(key));
            return Ok::<_, RequestError>(ControlFlow::Break(()));
        }
        // An event of the snapshot at `revision` replaces the version. A watch may begin there, and must get only that.
        if [meta.mod_rev.main, revision].iter().all(|at| kept.binary_search(&version_hash(key, *at)).is_err()) {
            bytes += key.len() + EVENT_BYTES;
            let kv = KeyValue { key: Bytes::copy_from_slice(key), mod_revision, ..KeyValue::default() };
            events.push(Event { kv: Some(kv), is_deletion: true, ..Event::default() });
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((events, next))
}

/// Places events behind all that earlier steps have added to their revision.
fn renumber(events: &mut [Event], step: u64) {
    events.iter_mut().zip(step << 32..).for_each(|(event, sub)| event.sub = sub);
}

/// Cuts the events of a snapshot into commands.
struct Steps {
    file: Arc<SnapshotReader>,
    prefix: Bytes,
    step_bytes: usize,
    progress: Progress,
    /// The revision to which an earlier attempt has added events, or 0.
    resumed: Revision,
    next: EventRevision,
    /// The number of the last command.
    step: u64,
    compacted: Option<Revision>,
    newest: Revision,
}

impl Steps {
    async fn read_next(mut self) -> Result<(Self, Copy), MigrationError> {
        read_file(move || self.next_command().map(|copy| (self, copy))).await
    }

    fn next_command(&mut self) -> Result<Copy, SnapshotError> {
        let (mut events, mut bytes, mut next, mut last) = (Vec::new(), 0, None, self.newest);
        self.file.events_from(self.next, &mut |event| {
            // An empty key is etcd's mark of an increased revision.
            let is_copied = !event.kv.key.is_empty() && event.kv.key.starts_with(&self.prefix);
            if is_copied && bytes >= self.step_bytes {
                next = Some(event.rev);
                return ControlFlow::Break(());
            }
            let size = event.kv.key.len() + event.kv.value.len() + EVENT_BYTES;
            let _never_canceled = self.progress.advance(size as u64);
            self.newest = self.newest.max(event.rev.main);
            if is_copied {
                (bytes, last) = (bytes + size, event.rev.main);
                let kv = KeyValue { mod_revision: event.rev.main.0, ..event.kv };
                events.push(Event {
                    kv: Some(kv),
                    is_deletion: event.kind == EventKind::Delete,
                    sub: event.rev.sub,
                    ..Event::default()
                });
            }
            ControlFlow::Continue(())
        })?;
        self.step += 1;
        let is_resumed = |event: &Event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision == self.resumed.0);
        let count = events.partition_point(is_resumed);
        renumber(&mut events[..count], self.step);
        let Some(next) = next else {
            self.newest = self.newest.max(self.compacted.unwrap_or_default());
            let end = End { revision: self.newest.0, compacted_revision: self.compacted.map(|it| it.0) };
            return Ok(Copy { step: self.step, events, next: None, end: Some(end) });
        };
        self.next = next;
        let within_revision = (next.main == last).then_some(CopyPosition { revision: last.0, sub: next.sub });
        Ok(Copy { step: self.step, events, next: within_revision, end: None })
    }
}

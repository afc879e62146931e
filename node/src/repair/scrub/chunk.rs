//! Hashes a part of this member's history, on the threads for clients' reads.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_store::mvcc::{Chunk, ChunkPass, ChunkStep, CurrentCheck, HistoryPoint, KeyMeta, ReadError};
use holdfast_store::storage::{Column, EngineError, View};
use holdfast_store::{lease, state};

use super::compare::ChunkAnswer;
use crate::member::RequestError;
use crate::repair::Scrubber;

/// A paced pass waits this many times as long as it works, so that it takes 2 % of a thread.
const PACED_IDLE_FACTOR: u32 = 49;
/// How long a member may take to apply the entries before the hashed revision.
pub(super) const LAG_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const LAG_INTERVAL: Duration = Duration::from_millis(20);

/// How much of a member's time a scrub takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// At most 2 % of a thread.
    Background,
    /// As fast as the threads for clients' reads allow.
    Full,
}

#[derive(Clone, Debug)]
pub struct ChunkRequest {
    pub at: HistoryPoint,
    pub chunk: Chunk,
    /// The hash ends before the end of the chunk once this much is hashed, unless this is 0.
    pub bytes_max: u64,
    pub pace: Pace,
    /// The log index after which the requesting member had the revision of `at`.
    pub applied_index: Option<u64>,
}

impl Scrubber {
    pub async fn hash_chunk(&self, mut request: ChunkRequest) -> ChunkAnswer {
        if self.member.is_witness() {
            return ChunkAnswer::Unavailable("a witness has no data".to_owned());
        }
        if mutant_active!(ScrubAtWrongRevision) {
            request.at.revision = self.member.revision().unwrap_or(request.at.revision);
        }
        let started = rt::now();
        loop {
            if let Some(detail) = self.member.store().damage() {
                return ChunkAnswer::Damaged(detail);
            }
            // A member that has missed a write may never reach the revision. Its hash then differs where the write is.
            if let Some(own) = self.revision_if_applied(request.applied_index) {
                request.at.revision = request.at.revision.min(own.max(request.at.compacted));
            }
            match self.hash_in_steps(&request).await {
                Ok(answer) => {
                    self.scrub_metrics().chunks.inc();
                    return answer;
                }
                Err(RequestError::Read(ReadError::FutureRevision { .. }))
                    if rt::elapsed_since(started) < LAG_TIMEOUT =>
                {
                    rt::sleep(LAG_INTERVAL).await;
                }
                Err(RequestError::Read(ReadError::Compacted { compacted, .. })) => {
                    return ChunkAnswer::Compacted(compacted);
                }
                Err(RequestError::Read(error)) if error.is_corruption() => {
                    self.member.store().record_damage_without_waiting(&error.to_string());
                    return ChunkAnswer::Damaged(error.to_string());
                }
                Err(error) => return ChunkAnswer::Unavailable(error.to_string()),
            }
        }
    }

    fn revision_if_applied(&self, index: Option<u64>) -> Option<Revision> {
        let engine = self.member.store().engine();
        let view = engine.view();
        let is_applied = state::applied(&*view).ok()??.index >= index?;
        holdfast_store::mvcc::revision(&*view).ok().filter(|_| is_applied)
    }

    async fn hash_in_steps(&self, request: &ChunkRequest) -> Result<ChunkAnswer, RequestError> {
        let rows = self.member.limits().scrub.step_rows;
        let mut pass = ChunkPass::new(request.at, &request.chunk, request.bytes_max);
        loop {
            // Continues in the new state if a snapshot replaced the old one.
            let store = Arc::clone(self.member.store());
            let step = rt::reads().run_step(move || {
                let engine = store.engine();
                let started = rt::now();
                let step = pass.step(&*engine.view(), rows);
                (pass, step, rt::elapsed_since(started))
            });
            let (moved_on, step, took) = step.await?;
            pass = moved_on;
            if let ChunkStep::Done(hash) = step? {
                self.check_columns(Chunk { start: request.chunk.start.clone(), end: hash.end.clone() }, request.pace)
                    .await?;
                return Ok(ChunkAnswer::Hash(hash));
            }
            pause(request.pace, took).await;
        }
    }

    /// Checks the columns that follow from the history.
    async fn check_columns(&self, chunk: Chunk, pace: Pace) -> Result<(), RequestError> {
        let rows = self.member.limits().scrub.step_rows;
        let mut check = CurrentCheck::new(chunk);
        loop {
            let store = Arc::clone(self.member.store());
            let step = rt::reads().run_step(move || {
                let engine = store.engine();
                let (started, view) = (rt::now(), engine.view());
                let is_done = check.step(&*view, rows, &mut |key, meta| check_attachment(&*view, key, meta));
                (check, is_done, rt::elapsed_since(started))
            });
            let (moved_on, is_done, took) = step.await?;
            check = moved_on;
            if is_done? {
                return Ok(());
            }
            pause(pace, took).await;
        }
    }
}

async fn pause(pace: Pace, took: Duration) {
    if pace == Pace::Background {
        rt::sleep(took * PACED_IDLE_FACTOR).await;
    }
}

/// The keys of a lease are listed separately, for its end.
fn check_attachment(view: &dyn View, key: &[u8], meta: &KeyMeta) -> Result<(), ReadError> {
    let Some(lease) = meta.lease else { return Ok(()) };
    // A snapshot of etcd can have keys whose lease is gone.
    if view.get(Column::LeaseKey, &lease::attachment(lease, key))?.is_some() || lease::granted(view, lease)?.is_none() {
        return Ok(());
    }
    // A secondary imports a base's keys first, and their attachments later.
    if state::replication(view)?.seeding().is_some() {
        return Ok(());
    }
    let detail = format!("missing row: column {}, key {}", Column::LeaseKey.name(), key.escape_ascii());
    Err(EngineError::Corrupt { detail }.into())
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::LeaseId;
    use holdfast_proto::log::{Following, Replication};
    use holdfast_store::mvcc::{EventRevision, Overlay};
    use holdfast_store::storage::MetaRows;
    use prost::Message as _;

    use super::*;

    #[test]
    fn missing_attachment_is_damage_only_if_the_lease_exists_and_no_import_runs() {
        let mod_rev = EventRevision { main: Revision(2), sub: 0 };
        let meta = KeyMeta { mod_rev, create_revision: Revision(2), version: 1, lease: Some(LeaseId(7)) };
        let empty = MetaRows::default();
        let mut state = Overlay::new(&empty);
        check_attachment(&state, b"key", &meta).unwrap();
        let (key, row) = lease::lease_row(LeaseId(7), 60);
        state.put(Column::Lease, key, row);
        assert!(check_attachment(&state, b"key", &meta).unwrap_err().is_corruption());

        let following = Following { seeding: Some(Default::default()), ..Following::default() };
        let importing = Replication { following: Some(following), ..Replication::default() };
        state.put(Column::Meta, b"replication".as_slice(), importing.encode_to_vec());
        check_attachment(&state, b"key", &meta).unwrap();
    }
}

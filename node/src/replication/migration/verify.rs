//! Compares all keys with those of the source, at one revision.
//!
//! Each page is a range of this cluster's keys, with both ends. etcd counts all keys of a range whatever its limit, so
//! pages with an open end would take quadratic time.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_base::types::{KeyRange, Revision};
use holdfast_proto::etcdserverpb::RangeRequest;
use holdfast_proto::log::Migration;
use holdfast_proto::log::migration_change::Change;
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::v1::{BaseComparison, MigrationPhase as Phase};
use holdfast_store::mvcc::{self, RevisionBounds};
use holdfast_store::policy::{range_of_prefix, to_key_range};
use holdfast_store::storage::View;

use super::leader::Leader;
use super::pacer::Pacer;
use super::source::{Connection, Source};
use super::{CALL_TIMEOUT, DOC, MigrationError, Migrator, read_state};
use crate::archive::Progress;
use crate::member::{Deadline, RequestError};

/// Small, because etcd's other clients wait for its index and its processor meanwhile.
const PAGE_BYTES: usize = 512 * 1024;
/// Counted for each key, so that small ones count too.
const KEY_BYTES: usize = 256;

impl Migrator {
    /// A difference is no error, but ends the migration.
    pub async fn verify(&self, progress: &Progress) -> Result<(), MigrationError> {
        let deadline = Deadline::after(CALL_TIMEOUT);
        self.deps.reads.read_barrier(deadline).await?;
        let row = self.row();
        if !self.member().forwards() {
            return Err(super::control::wrong_phase(&row));
        }
        let compared = async {
            self.wait_for_revision(self.source().await?.revision(deadline).await?, deadline).await?;
            self.compare(&row, self.member().revision()?.0, progress).await
        };
        match compared.await {
            Err(MigrationError::Differs(reason)) => self.fail(row.generation, reason).await,
            result => result,
        }
    }

    pub(super) async fn fail(&self, generation: u64, reason: String) -> Result<(), MigrationError> {
        // Without the reason, which may name a key.
        tracing::error!(event = "migration", doc = DOC, "migration differs from its source");
        self.propose(generation, Change::Fail(reason)).await
    }

    /// Records the result if all keys are equal.
    async fn compare(&self, row: &Migration, revision: i64, progress: &Progress) -> Result<(), MigrationError> {
        let source = self.source().await?;
        let pacer = Pacer::new(source.settings.bytes_per_s_max);
        let endpoint_of = |connection: Connection, _| std::future::ready(Ok(connection.endpoint));
        let endpoint = source.read_with(Deadline::after(CALL_TIMEOUT), endpoint_of).await?;
        let comparing = Box::pin(self.compare_pages(&source, revision, &pacer, progress));
        pacer.adapt_during(&source, &endpoint, comparing).await?;
        let unix_ms = self.now_unix_ms();
        self.propose(row.generation, Change::Compared(BaseComparison { unix_ms, revision, is_equal: true })).await
    }

    async fn compare_pages(
        &self,
        source: &Arc<Source>,
        revision: i64,
        pacer: &Pacer,
        progress: &Progress,
    ) -> Result<(), MigrationError> {
        let all = range_of_prefix(&source.settings.prefix);
        let or_lowest = |key: Bytes| if key.is_empty() { Bytes::from_static(b"\0") } else { key };
        progress.begin("comparing", 0);
        let mut from = Some(all.start.clone());
        while let Some(start) = from {
            let keys = KeyRange { start: start.clone(), ..to_key_range(&all) };
            let own;
            (own, from) = read_state(self.member(), move |view| read_page(view, &keys, revision)).await?;
            let (key, range_end) = (or_lowest(start), or_lowest(from.clone().unwrap_or_else(|| all.end.clone())));
            let request = RangeRequest { key, range_end, revision, limit: own.len() as i64 + 1, ..Default::default() };
            let theirs = source.read(request, Deadline::after(CALL_TIMEOUT * 3)).await?.kvs;
            if let Some(key) = first_difference(&own, &theirs) {
                return Err(MigrationError::differs(key, revision));
            }
            let bytes = own.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
            progress.advance(bytes as u64)?;
            pacer.wait_after(bytes).await;
        }
        Ok(())
    }
}

impl Leader<'_> {
    /// After each copy, and at the last revision of the source, which the comparison before the cut-over lacks.
    pub async fn compare_once(&self) -> Result<(), MigrationError> {
        let (migrator, progress) = (self.migrator, Progress::default());
        let (row, last) = (migrator.row(), self.row.cutover_revision);
        match row.comparison {
            None if row.phase() == Phase::Following => {
                migrator.compare(&row, migrator.member().revision()?.0, &progress).await
            }
            Some(it) if row.phase() == Phase::Moved && it.revision != last => {
                match migrator.compare(&row, last, &progress).await {
                    Err(error @ MigrationError::Differs(_)) => Err(error),
                    // The source may be stopped, and either cluster compacted.
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

/// Also returns the first key of the next page.
fn read_page(view: &dyn View, keys: &KeyRange, revision: i64) -> Result<(Vec<KeyValue>, Option<Bytes>), RequestError> {
    let (mut page, mut bytes, mut next) = (Vec::new(), 0, None);
    mvcc::scan_keys(view, keys, RevisionBounds::load(view)?.resolve(Revision(revision))?, &mut |key, meta| {
        let key = Bytes::copy_from_slice(key);
        if bytes >= PAGE_BYTES {
            next = Some(key);
            return Ok::<_, RequestError>(ControlFlow::Break(()));
        }
        let value = mvcc::read_value(view, &key, &meta)?.value;
        bytes += key.len() + value.len() + KEY_BYTES;
        page.push(meta.to_key_value(key, value));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((page, next))
}

fn first_difference<'a>(own: &'a [KeyValue], theirs: &'a [KeyValue]) -> Option<&'a Bytes> {
    let equal = own.iter().zip(theirs).take_while(|(one, other)| one == other).count();
    [own, theirs].into_iter().filter_map(|kvs| kvs.get(equal)).map(|kv| &kv.key).min()
}

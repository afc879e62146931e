//! The two halves of a restore on their own, to copy keys out of a cluster and into one.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_proto::etcdserverpb::response_op::Response;
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::v1::RestoreTarget;

use super::pages::Pages;
use super::write::{TRANSACTION_KEYS_MAX, WriteRules, Writer, is_too_large};
use super::{KeyDifference, KeyOutcome, RestoreEvent};
use holdfast_client::{Client, Error, Get, Txn};

/// The keys of a prefix at one revision, in order. See `export_prefix`.
pub struct PrefixExport(Pages);

impl PrefixExport {
    /// The revision of all pages.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.0.revision
    }

    /// The next keys; `None` after the last. Reports the progress and the warnings of the archive to `on_event`.
    ///
    /// # Errors
    /// Rejected if the revision is compacted and the archive cannot be used. After any error, the next call continues
    /// at the same key.
    pub async fn next_page(
        &mut self,
        mut on_event: impl FnMut(RestoreEvent<'_>),
    ) -> Result<Option<Vec<KeyValue>>, Error> {
        self.0.take_page(&mut on_event).await
    }
}

/// How an import treats keys that do not fit.
#[derive(Clone, Copy, Debug, Default)]
pub struct ImportOptions {
    /// Replace other values.
    pub overwrites: bool,
    /// Write keys whose lease does not exist, without a lease. They then never expire.
    pub drops_lost_leases: bool,
    /// The keys are copies under other names, and must not join the leases of their originals: a user who may not
    /// write a copy could no longer renew its lease.
    pub is_copy: bool,
    /// Report the outcomes, and write nothing.
    pub is_dry_run: bool,
}

/// What became of a key in an import. In a dry run, what would.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportOutcome {
    /// Written; it did not exist.
    Created,
    /// Written; it had another value.
    Overwritten,
    /// It has the value already, and keeps its present lease.
    Equal,
    /// Not written, because it has another value.
    Differs,
    /// Not written, because its lease does not exist, or is that of its original.
    LeaseGone,
    /// Not written, because its name is that of a holder or waiter of a lock, which it would block.
    OfLock,
    /// Not written, because another client changed the key after it was compared.
    Conflict,
    /// The cluster rejects the write of this key.
    TooLarge,
}

/// The export and the import of keys.
#[easy_ext::ext(Copying)]
impl Client {
    /// Begins to read the keys of `prefix` at `target`, from the cluster's history or else from the archive. With
    /// `after`, only the keys that follow that one.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] unless `target` is a revision or a time, and `after` has the prefix. Rejected if
    /// neither the history nor the archive has the time.
    pub async fn export_prefix(
        &self,
        prefix: &[u8],
        target: RestoreTarget,
        after: Option<&[u8]>,
        mut on_event: impl FnMut(RestoreEvent<'_>),
    ) -> Result<PrefixExport, Error> {
        let mut pages = Pages::of_history(self, &Bytes::copy_from_slice(prefix));
        if let Some(key) = after {
            if !key.starts_with(prefix) {
                return Err(Error::InvalidArgument("last exported key lacks the prefix; export anew".to_owned()));
            }
            pages.continue_after(key);
        }
        pages.go_to(target, &mut on_event).await?;
        Ok(PrefixExport(pages))
    }

    /// Writes `kvs` with their values and leases, in as many transactions as needed. A key is written only if it has
    /// not changed since it was compared. Returns an outcome for each key, in the order of `kvs`.
    ///
    /// # Errors
    /// After any error, some of the keys may be written. The same call continues with the rest.
    pub async fn import_keys(&self, kvs: &[KeyValue], options: ImportOptions) -> Result<Vec<ImportOutcome>, Error> {
        let mut outcomes = Vec::with_capacity(kvs.len());
        let mut keys_max = TRANSACTION_KEYS_MAX;
        while outcomes.len() < kvs.len() {
            let rest = &kvs[outcomes.len()..];
            // A transaction must not write a key twice.
            let mut seen = BTreeSet::new();
            let batch = &rest[..rest.iter().take(keys_max).take_while(|kv| seen.insert(&kv.key)).count()];
            match read_present(self, batch).await {
                Ok(present) => outcomes.extend(import_batch(self, batch, present, options).await?),
                Err(error) if !is_too_large(&error) => return Err(error),
                Err(_) if batch.len() == 1 => outcomes.push(ImportOutcome::TooLarge),
                Err(_) => keys_max = batch.len() / 2,
            }
        }
        Ok(outcomes)
    }
}

async fn read_present(client: &Client, batch: &[KeyValue]) -> Result<Vec<Option<KeyValue>>, Error> {
    let read = batch.iter().map(|kv| Get::new(&kv.key[..])).fold(client.txn(), Txn::then).await?;
    let present = read.responses.into_iter().map(|op| match op.response {
        Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
        _ => None,
    });
    Ok(present.collect())
}

async fn import_batch(
    client: &Client,
    batch: &[KeyValue],
    present: Vec<Option<KeyValue>>,
    options: ImportOptions,
) -> Result<Vec<ImportOutcome>, Error> {
    let ImportOptions { overwrites, drops_lost_leases, is_copy, is_dry_run } = options;
    let mut outcomes = vec![ImportOutcome::Differs; batch.len()];
    let mut differences = Vec::new();
    for ((kv, now), outcome) in batch.iter().zip(present).zip(&mut outcomes) {
        if now.as_ref().is_some_and(|now| now.value == kv.value) {
            *outcome = ImportOutcome::Equal;
        } else if kv.lease != 0 && kv.key.ends_with(format!("/{:x}", kv.lease).as_bytes()) {
            *outcome = ImportOutcome::OfLock;
        } else if kv.lease != 0 && is_copy && !drops_lost_leases {
            *outcome = ImportOutcome::LeaseGone;
        } else if now.is_none() || overwrites {
            let then = KeyValue { lease: if is_copy { 0 } else { kv.lease }, ..kv.clone() };
            differences.push(KeyDifference { then: Some(then), now });
        }
    }
    let rules = WriteRules { deletes_newer: false, drops_lost_leases, is_dry_run };
    let mut writer = Writer::new(client, rules, |difference, outcome| {
        let position = batch.iter().position(|kv| kv.key == difference.key()).expect("a key of this batch");
        outcomes[position] = to_import_outcome(difference, &outcome);
    });
    for difference in differences {
        writer.add(difference).await?;
    }
    writer.finish().await?;
    Ok(outcomes)
}

fn to_import_outcome(difference: &KeyDifference, outcome: &KeyOutcome) -> ImportOutcome {
    match outcome {
        KeyOutcome::Restored | KeyOutcome::RestoredWithoutLease if difference.now.is_none() => ImportOutcome::Created,
        KeyOutcome::Restored | KeyOutcome::RestoredWithoutLease => ImportOutcome::Overwritten,
        KeyOutcome::LeaseGone => ImportOutcome::LeaseGone,
        KeyOutcome::TooLarge => ImportOutcome::TooLarge,
        // The last two need a difference without a value to write.
        KeyOutcome::Conflict | KeyOutcome::Deleted | KeyOutcome::KeptNewer => ImportOutcome::Conflict,
    }
}

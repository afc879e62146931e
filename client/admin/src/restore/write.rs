//! Writes differences in transactions. Each key has a nested one with its own guard, so a conflict stops no other key.

use std::collections::HashMap;

use holdfast_proto::etcdserverpb::response_op::Response;
use holdfast_proto::etcdserverpb::{ResponseOp, TxnResponse};
use holdfast_proto::reason::Cause;
use tonic::Code;

use super::{KeyDifference, KeyOutcome};
use holdfast_client::{AttachedKeys, Client, Compare, Delete, Error, Get, Put, Txn};

/// Below the servers' default limits, which include the nested operations.
pub(super) const TRANSACTION_KEYS_MAX: usize = 120;
const TRANSACTION_BYTES_MAX: usize = 1024 * 1024;
/// Of a transaction with an unknown outcome. The guards make a repetition safe.
const ATTEMPTS_MAX: u32 = 3;
const KNOWN_LEASES_MAX: usize = 100_000;

/// The fields are those of [`PrefixRestore`](super::PrefixRestore).
#[derive(Clone, Copy)]
pub(super) struct WriteRules {
    pub deletes_newer: bool,
    pub drops_lost_leases: bool,
    pub is_dry_run: bool,
}

pub(super) struct Writer<'a, F> {
    client: &'a Client,
    rules: WriteRules,
    report: F,
    /// With their outcome if the write succeeds.
    pending: Vec<(KeyDifference, KeyOutcome)>,
    pending_bytes: usize,
    /// Whether they exist.
    leases: HashMap<i64, bool>,
    transactions: u64,
}

impl<'a, F: FnMut(&KeyDifference, KeyOutcome)> Writer<'a, F> {
    pub fn new(client: &'a Client, rules: WriteRules, report: F) -> Self {
        Self { client, rules, report, pending: Vec::new(), pending_bytes: 0, leases: HashMap::new(), transactions: 0 }
    }

    /// Returns false if an earlier restore has done all that can be done for the key.
    pub async fn add(&mut self, difference: KeyDifference) -> Result<bool, Error> {
        let outcome = match &difference.then {
            None if self.rules.deletes_newer => KeyOutcome::Deleted,
            None => KeyOutcome::KeptNewer,
            Some(then) if then.lease == 0 || self.has_lease(then.lease).await? => KeyOutcome::Restored,
            Some(then) if difference.now.as_ref().is_some_and(|now| now.value == then.value) => return Ok(false),
            Some(_) => self.outcome_without_lease(),
        };
        if matches!(outcome, KeyOutcome::KeptNewer | KeyOutcome::LeaseGone) {
            (self.report)(&difference, outcome);
            return Ok(true);
        }
        // The key is sent three times, and a conflict returns the value of now.
        let values = [&difference.then, &difference.now].into_iter().flatten().map(|kv| kv.value.len());
        let bytes = 3 * difference.key().len() + values.max().unwrap_or(0);
        if self.pending.len() == TRANSACTION_KEYS_MAX || self.pending_bytes + bytes > TRANSACTION_BYTES_MAX {
            self.flush().await?;
        }
        self.pending_bytes += bytes;
        self.pending.push((difference, outcome));
        Ok(true)
    }

    /// Reports a key that must not be written, because it has changed since it was compared.
    pub fn add_changed(&mut self, difference: &KeyDifference) {
        let is_kept = difference.then.is_none() && !self.rules.deletes_newer;
        (self.report)(difference, if is_kept { KeyOutcome::KeptNewer } else { KeyOutcome::Conflict });
    }

    /// Returns the number of transactions.
    pub async fn finish(mut self) -> Result<u64, Error> {
        self.flush().await.map(|()| self.transactions)
    }

    fn outcome_without_lease(&self) -> KeyOutcome {
        if self.rules.drops_lost_leases { KeyOutcome::RestoredWithoutLease } else { KeyOutcome::LeaseGone }
    }

    async fn has_lease(&mut self, id: i64) -> Result<bool, Error> {
        if let Some(exists) = self.leases.get(&id) {
            return Ok(*exists);
        }
        let exists = self.client.lease_time_to_live(id, AttachedKeys::Skip).await?.ttl >= 0;
        if self.leases.len() == KNOWN_LEASES_MAX {
            self.leases.clear();
        }
        self.leases.insert(id, exists);
        Ok(exists)
    }

    /// Halves a transaction that is rejected because of its size or of one key.
    async fn flush(&mut self) -> Result<(), Error> {
        self.pending_bytes = 0;
        let mut batches = vec![std::mem::take(&mut self.pending)];
        while let Some(mut batch) = batches.pop().filter(|batch| !batch.is_empty()) {
            let error = match self.send(&batch).await {
                Ok(are_written) => {
                    self.transactions += 1;
                    for ((difference, outcome), is_written) in batch.into_iter().zip(are_written) {
                        (self.report)(&difference, if is_written { outcome } else { KeyOutcome::Conflict });
                    }
                    continue;
                }
                Err(error) => error,
            };
            let is_lease_gone = error.code() == Some(Code::NotFound);
            if !is_lease_gone && !is_too_large(&error) {
                return Err(error);
            }
            match batch.as_mut_slice() {
                [(_, outcome @ KeyOutcome::Restored)] if is_lease_gone && self.rules.drops_lost_leases => {
                    *outcome = KeyOutcome::RestoredWithoutLease;
                    batches.push(batch);
                }
                [(difference, _)] if is_lease_gone => (self.report)(difference, KeyOutcome::LeaseGone),
                [(difference, _)] => (self.report)(difference, KeyOutcome::TooLarge),
                _ => batches.extend([batch.split_off(batch.len() / 2), batch]),
            }
        }
        Ok(())
    }

    /// Returns for each key whether it is now as wanted.
    async fn send(&self, batch: &[(KeyDifference, KeyOutcome)]) -> Result<Vec<bool>, Error> {
        if self.rules.is_dry_run {
            return Ok(vec![true; batch.len()]);
        }
        let (mut attempt, mut earlier) = (1, None);
        let response = loop {
            match batch.iter().map(guarded_write).fold(self.client.txn(), Txn::then).await {
                Err(error @ (Error::OutcomeUnknown { .. } | Error::ResponseLost { .. })) if attempt < ATTEMPTS_MAX => {
                    (attempt, earlier) = (attempt + 1, Some(error));
                }
                Err(error @ Error::Unavailable { .. }) => return Err(error.after(earlier)),
                response => break response?,
            }
        };
        let mut responses = response.responses.into_iter();
        let is_written =
            |(difference, outcome): &(KeyDifference, KeyOutcome)| match responses.next().and_then(|op| op.response) {
                Some(Response::ResponseTxn(nested)) => nested.succeeded || is_as_wanted(&nested, difference, outcome),
                _ => false,
            };
        Ok(batch.iter().map(is_written).collect())
    }
}

/// Whether a smaller transaction may be accepted.
pub(super) fn is_too_large(error: &Error) -> bool {
    Cause::TooLarge.is_in(&error.message())
}

/// The value and the lease to write; `None` for a deletion.
fn wanted<'a>(difference: &'a KeyDifference, outcome: &KeyOutcome) -> Option<(&'a [u8], i64)> {
    let then = difference.then.as_ref()?;
    Some((&then.value, if *outcome == KeyOutcome::RestoredWithoutLease { 0 } else { then.lease }))
}

fn guarded_write((difference, outcome): &(KeyDifference, KeyOutcome)) -> Txn {
    let (key, compared) = (difference.key(), difference.now.as_ref().map_or(0, |now| now.mod_revision));
    let guarded = Txn::new().when(Compare::mod_revision(key).equal(compared)).otherwise(Get::new(key));
    match wanted(difference, outcome) {
        Some((value, lease)) => guarded.then(Put::new(key, value).lease(lease)),
        None => guarded.then(Delete::new(key)),
    }
}

/// Whether an earlier attempt, or another client, has written the same.
fn is_as_wanted(failed: &TxnResponse, difference: &KeyDifference, outcome: &KeyOutcome) -> bool {
    let Some(ResponseOp { response: Some(Response::ResponseRange(read)) }) = failed.responses.first() else {
        return false;
    };
    read.kvs.first().map(|kv| (&kv.value[..], kv.lease)) == wanted(difference, outcome)
}

//! The background task that delivers the writes of an outbox.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use holdfast_proto::metadata::IDEMPOTENCY_TTL_S_MAX;
use tonic::Code;

use super::store::{Record, Store};
use super::{DeadLetter, OutboxError, OutboxState, Write, now_unix_ms};
use crate::{Client, Delete, Error, ExecutionStatus, Put, Reason, Txn, rt};

const KEY_TTL: Duration = Duration::from_secs(IDEMPOTENCY_TTL_S_MAX as u64);
/// How long a write with an unknown outcome is repeated. The last hour of its key is a margin for clocks and delays.
pub(super) const REPEAT_WINDOW_MS: u64 = (IDEMPOTENCY_TTL_S_MAX as u64 - 3600) * 1000;
/// Timeout of one attempt, whatever the client's own is: an attempt must end within the margin.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a failed attempt keeps its slot. Limits the load of many writes that all fail at once.
const FAILURE_INTERVAL: Duration = Duration::from_millis(250);

/// Rejections that are not about the write itself, and may pass.
const TEMPORARY_REJECTIONS: &[Reason] = &[
    Reason::KeysNeedUpgrade,
    Reason::PutNeedsUpgrade,
    Reason::PutNeedsCutover,
    Reason::KeysNeedCutover,
    Reason::SwitchedOff,
    Reason::StorageLimit,
    Reason::RecordsFull,
    Reason::NoSpace,
    Reason::Corrupt,
    Reason::AuthFailed,
    Reason::AuthNotEnabled,
    Reason::OldAuthRevision,
    Reason::UserEmpty,
];

/// Why an attempt has left the write pending.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Request(#[from] Error),
    #[error(transparent)]
    Disk(#[from] OutboxError),
    #[error("cluster has no idempotency keys; it must be Holdfast, after `holdfastctl upgrade finish`")]
    NoIdempotencyKeys,
}

pub(super) async fn run(state: Arc<OutboxState>, client: Client) {
    let client = client.long_lived().with_timeout(ATTEMPT_TIMEOUT);
    let mut changes = state.changed.subscribe();
    let mut attempts = FuturesUnordered::new();
    loop {
        let begin_attempt = || state.queue.lock().begin_attempt();
        let free_slots = state.options.in_flight_max - attempts.len();
        attempts.extend(std::iter::from_fn(begin_attempt).take(free_slots).map(|one| deliver(&state, &client, one)));
        let next_due = state.queue.lock().next_due().filter(|_| attempts.len() < state.options.in_flight_max);
        let delay = next_due.map(|(due, _)| due.saturating_duration_since(rt::Instant::now()));
        tokio::select! {
            biased;
            Some(()) = attempts.next() => {}
            _ = changes.changed() => {}
            () = rt::sleep(delay.unwrap_or_default()), if delay.is_some() => {}
        }
    }
}

async fn deliver(state: &Arc<OutboxState>, client: &Client, record: Record) {
    let id = record.id;
    if let Err(error) = attempt(state, client, record).await {
        tracing::debug!(id, %error, "outbox attempt failed");
        let error = error.to_string();
        let is_new = state.queue.lock().back_off(id, error.clone());
        // The loop in `run` must see the new time of the next attempt.
        state.changed.send_replace(());
        if is_new {
            // The application may have dropped the write meanwhile.
            let save = move |state: &OutboxState, store: &Store| {
                state.record(id).map(|_| store.set_last_error(id, Some(&error)))
            };
            let _dropped_or_closed = state.change(save).await;
        }
        rt::sleep(FAILURE_INTERVAL).await;
    }
}

/// `Ok` if the write is no longer pending.
async fn attempt(state: &Arc<OutboxState>, client: &Client, record: Record) -> Result<(), AttemptError> {
    let (id, sent_before) = (record.id, record.sent_unix_ms);
    // Also if the clock has gone back that far: the age is then unknown.
    if sent_before.is_some_and(|sent| now_unix_ms().abs_diff(sent) > REPEAT_WINDOW_MS) {
        return Ok(make_dead_letter(state, record, DeadLetter::OutcomeUnknown).await?);
    }
    if !client.supports_idempotency_keys().await? {
        return Err(AttemptError::NoIdempotencyKeys);
    }
    // Before sending: after a crash, the mark is the only sign that the write may have been executed. A known mark
    // is written again, because after a failed sync the disk may not have it.
    set_sent_mark(state, id, Some(sent_before.unwrap_or_else(now_unix_ms))).await?;
    let error = match send(client, &record).await {
        Err(error) if error.execution_status() != ExecutionStatus::Executed => error,
        _ => return Ok(state.remove(id).await?),
    };
    if error.execution_status() == ExecutionStatus::Unknown {
        return Err(error.into());
    }
    if let Some(reason) = permanent_rejection(&error) {
        return Ok(make_dead_letter(state, record, reason).await?);
    }
    // A write that was certainly not executed may wait for the cluster without a time limit.
    if sent_before.is_none() {
        set_sent_mark(state, id, None).await?;
    }
    Err(error.into())
}

async fn send(client: &Client, record: &Record) -> Result<(), Error> {
    let client = client.with_idempotency_key(record.idempotency_key.clone(), KEY_TTL);
    match record.write.clone().map(Write::without_results) {
        Some(Write::Put(request)) => Put { request, client }.await.map(drop),
        Some(Write::Delete(request)) => Delete { request, client }.await.map(drop),
        Some(Write::Txn(request)) => Txn { request, client }.await.map(drop),
        None => Err(Error::InvalidArgument("write is corrupt; drop it".into())),
    }
}

/// `None` if a write that was not executed may succeed later as it is.
pub(super) fn permanent_rejection(error: &Error) -> Option<DeadLetter> {
    let message = error.message();
    let is_temporary = matches!(error, Error::Unavailable { .. })
        || matches!(error.code(), Some(Code::Unauthenticated | Code::DataLoss | Code::Internal))
        || error.reason().is_some_and(|reason| TEMPORARY_REJECTIONS.contains(&reason));
    (!is_temporary).then(|| DeadLetter::Rejected { code: error.code().unwrap_or(Code::InvalidArgument), message })
}

async fn set_sent_mark(state: &Arc<OutboxState>, id: u64, sent_unix_ms: Option<u64>) -> Result<(), OutboxError> {
    let set = move |state: &OutboxState, store: &Store| {
        store.set_sent_mark(id, sent_unix_ms)?;
        state.queue.lock().set_sent_mark(id, sent_unix_ms);
        Ok(())
    };
    state.change(set).await
}

/// `record` has the sent mark from before this attempt, which executed nothing.
async fn make_dead_letter(state: &Arc<OutboxState>, record: Record, reason: DeadLetter) -> Result<(), OutboxError> {
    let store_reason = move |state: &OutboxState, store: &Store| {
        // The application may have dropped the write during the attempt.
        state.record(record.id)?;
        tracing::warn!(id = record.id, %reason, "outbox write not deliverable");
        state.rewrite(store, Record { dead_letter: Some(reason), ..record })
    };
    state.change(store_reason).await
}

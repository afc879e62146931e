//! Outcomes of writes with an idempotency key, so that a repetition is answered and not executed. Belongs to
//! [`FeatureLevel::OVERLOAD_CONTROL`](holdfast_base::types::FeatureLevel::OVERLOAD_CONTROL).
//!
//! Sessions follow §6.3 of the Raft dissertation: the client numbers its writes and sends the lowest number that it may
//! still repeat. A free-text key is a session with one write. `rows.rs` has the format.
//!
//! - A record is written in the batch of its write, so snapshots and restores keep the two together.
//! - No record is removed before its time. If the records take too much space, new keyed writes are rejected. Before
//!   that, large responses lose their reads, so that a few clients cannot fill the space of all.
//! - Time is counted in steps between the leader's stamps. A clock that jumps counts as one step, in both directions.

mod rows;

use holdfast_proto::etcdserverpb::response_op::Response;
use holdfast_proto::etcdserverpb::{DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse};
use holdfast_proto::log::outcome::Result as Answer;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{Command, Idempotency, IdempotencyRecord, Outcome, Replay};

pub use self::rows::check_all as check_records;
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::types::FeatureLevel;

use self::rows::{Scope, Session, Totals};
use super::command::error::CommandError;
use crate::mvcc::Overlay;
use crate::storage::{EngineError, View, feature_level};

/// Of a larger outcome, a record keeps neither previous values nor the results of ranges.
pub(super) const OUTCOME_BYTES_MAX: usize = 64 * 1024;
/// For free-text keys, and again for sessions. One user may take half.
pub const RECORDS_BYTES_MAX: u64 = if cfg!(test) { 256 * 1024 } else { 128 * 1024 * 1024 };
/// From this use of a limit on, a record keeps the reads only of a small outcome.
pub const RECORDS_PERCENT_SHORT: u64 = 75;
const SMALL_OUTCOME_BYTES_MAX: usize = 1024;
/// The longest time that counts between two entries.
const CLOCK_STEP_MS_MAX: u64 = 60_000;
/// Records that one write removes from its session. The next writes remove the rest. More than the largest
/// outcome takes, because a write that is rejected for lack of space removes nothing.
const ANSWERED_ROWS_MAX: usize = if cfg!(test) { 256 } else { OUTCOME_BYTES_MAX / 32 };
/// Expired rows that one entry removes. More than it can add.
const EXPIRED_ROWS_MAX: usize = if cfg!(test) { 8 } else { 4096 };

/// Space that records take, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordUsage {
    pub free_text_bytes: u64,
    pub session_bytes: u64,
}

pub fn record_usage(view: &dyn View) -> Result<RecordUsage, EngineError> {
    let [free_text_bytes, session_bytes] = Totals::load(view)?.unwrap_or_default().bytes;
    Ok(RecordUsage { free_text_bytes, session_bytes })
}

/// The highest use of a limit, in percent: of all records of one kind, or of those of one user.
pub fn records_percent(view: &dyn View) -> Result<u64, EngineError> {
    let Some(totals) = Totals::load(view)? else { return Ok(0) };
    Ok(percent_used(totals.bytes[0].max(totals.bytes[1]), rows::largest_usage(view)?))
}

fn percent_used(of_all_bytes: u64, of_user_bytes: u64) -> u64 {
    of_all_bytes.max(of_user_bytes.saturating_mul(2)).saturating_mul(100) / RECORDS_BYTES_MAX
}

/// Whether apply would answer the command from a record.
pub fn is_repetition(view: &dyn View, command: &Command) -> Result<bool, EngineError> {
    Ok(KeyedWrite::of(view, command)?.is_some_and(|keyed| matches!(keyed.find_outcome(view), Ok(Some(_)))))
}

/// A write with a key. After an error the caller rolls the overlay back.
pub(super) struct KeyedWrite<'c> {
    key: &'c Idempotency,
    scope: Scope,
    session: Option<Session>,
    /// Of its limits, before the write.
    pub percent_used: u64,
}

impl<'c> KeyedWrite<'c> {
    /// `None` if the command has no key.
    pub fn of(view: &dyn View, command: &'c Command) -> Result<Option<Self>, EngineError> {
        let Some(key) = &command.idempotency else { return Ok(None) };
        let scope = Scope::of(command.caller.as_ref().map_or("", |caller| &caller.user), key);
        Ok(Some(Self { key, scope, session: Session::load(view, &scope)?, percent_used: 0 }))
    }

    /// The stored outcome, if the write was executed before.
    pub fn find_outcome(&self, view: &dyn View) -> Result<Option<Outcome>, CommandError> {
        let Some(session) = &self.session else {
            return self.check_new_session(view).map(|()| None);
        };
        if self.key.number < session.unanswered {
            return Err(no_longer_known("the client has reported that it will not repeat it"));
        }
        let Some(record) = rows::record(view, &self.scope, self.key.number)? else { return Ok(None) };
        if record.request_digest != self.key.request_digest && !mutant_active!(ReusedKeyAnswered) {
            return Err(CommandError::rejected(Reason::KeyReused, "use a new key for each write"));
        }
        sometimes!(OutcomeReplayed);
        Ok(record.outcome)
    }

    /// Fails if an earlier attempt may have been executed in a session that this caller does not have.
    fn check_new_session(&self, view: &dyn View) -> Result<(), CommandError> {
        if self.key.unanswered > 1 {
            return Err(no_longer_known("its session has expired"));
        }
        if !self.scope.is_session() || feature_level(view)? < FeatureLevel::UNIQUE_SESSIONS {
            return Ok(());
        }
        for scope in self.scope.before_auth_switch(view)? {
            if Session::load(view, &scope)?.is_some() {
                return Err(no_longer_known("authentication was switched on or off"));
            }
        }
        Ok(())
    }

    /// Before the write: removes the records that the client no longer needs, and checks that there is space.
    pub fn make_space(&mut self, overlay: &mut Overlay<'_>, leader_unix_ms: u64) -> Result<(), CommandError> {
        let mut totals =
            Totals::load(overlay)?.unwrap_or(Totals { stamp_unix_ms: leader_unix_ms, ..Totals::default() });
        let expires_ms = totals.clock_ms + u64::from(self.key.ttl_s) * 1000;
        let added = match &mut self.session {
            Some(session) => {
                let answered = session.unanswered..self.key.unanswered.max(session.unanswered);
                let freed = rows::remove_records(overlay, &self.scope, answered.clone(), ANSWERED_ROWS_MAX)?;
                let unanswered = freed.next.unwrap_or(answered.end);
                *session = Session { unanswered, expires_ms: expires_ms.max(session.expires_ms) };
                -freed.bytes
            }
            None => {
                self.session = Some(Session { unanswered: self.key.unanswered, expires_ms });
                rows::add_expiry(overlay, &mut totals, &self.scope, expires_ms);
                rows::SESSION_BYTES
            }
        };
        let of_user = rows::add_usage(overlay, &mut totals, &self.scope, added)?;
        totals.store(overlay);
        self.percent_used = percent_used(totals.bytes_of(&self.scope), of_user);
        let whose = match (totals.bytes_of(&self.scope), of_user) {
            (all, _) if all >= RECORDS_BYTES_MAX => "all users",
            (_, of_user) if of_user >= RECORDS_BYTES_MAX / 2 => "this user",
            _ => return Ok(()),
        };
        let detail = format!("for {whose}; retry later, and use keys with a shorter life");
        Err(CommandError::rejected(Reason::RecordsFull, detail))
    }

    /// After the write. `is_storable`: the answer has all previous values and ranges, and they were cheap to read.
    pub fn store(&self, overlay: &mut Overlay<'_>, answer: &Answer, is_storable: bool) -> Result<(), EngineError> {
        let is_short =
            self.percent_used >= RECORDS_PERCENT_SHORT && feature_level(overlay)? >= FeatureLevel::SHORT_RECORDS;
        let bytes_max = if is_short { SMALL_OUTCOME_BYTES_MAX } else { OUTCOME_BYTES_MAX };
        let outcome = if is_storable && answer.encoded_len() <= bytes_max {
            Outcome { result: Some(answer.clone()), replay: Replay::Whole.into() }
        } else {
            Outcome { result: Some(without_reads(answer)), replay: Replay::Header.into() }
        };
        let record = IdempotencyRecord { request_digest: self.key.request_digest.clone(), outcome: Some(outcome) };
        let bytes = rows::put_record(overlay, &self.scope, self.key.number, &record);
        self.session.inspect(|session| session.store(overlay, &self.scope));
        let mut totals = Totals::load(overlay)?.unwrap_or_default();
        rows::add_usage(overlay, &mut totals, &self.scope, bytes)?;
        totals.store(overlay);
        Ok(())
    }
}

fn no_longer_known(why: &str) -> CommandError {
    CommandError::rejected(Reason::OutcomeNoLongerKnown, format!("{why}; read the keys to find out"))
}

/// What does not depend on whether a member has read previous values and ranges.
fn without_reads(answer: &Answer) -> Answer {
    match answer {
        Answer::Put(put) => Answer::Put(PutResponse { prev_kv: None, ..put.clone() }),
        Answer::DeleteRange(deleted) => Answer::DeleteRange(delete_without_reads(deleted)),
        Answer::Txn(txn) => Answer::Txn(txn_without_reads(txn)),
        other => other.clone(),
    }
}

fn delete_without_reads(response: &DeleteRangeResponse) -> DeleteRangeResponse {
    DeleteRangeResponse { header: response.header, deleted: response.deleted, prev_kvs: Vec::new() }
}

fn txn_without_reads(txn: &TxnResponse) -> TxnResponse {
    let strip = |response: &Response| match response {
        Response::ResponseRange(_) => Response::ResponseRange(RangeResponse::default()),
        Response::ResponsePut(put) => Response::ResponsePut(PutResponse { prev_kv: None, ..put.clone() }),
        Response::ResponseDeleteRange(deleted) => Response::ResponseDeleteRange(delete_without_reads(deleted)),
        Response::ResponseTxn(txn) => Response::ResponseTxn(txn_without_reads(txn)),
    };
    let responses = txn.responses.iter().map(|op| ResponseOp { response: op.response.as_ref().map(strip) });
    TxnResponse { header: txn.header, succeeded: txn.succeeded, responses: responses.collect() }
}

/// Before the commands of an entry: advances the clock of the records, and removes some that have expired.
pub(super) fn expire(overlay: &mut Overlay<'_>, leader_unix_ms: u64) -> Result<(), EngineError> {
    let Some(mut totals) = Totals::load(overlay)? else { return Ok(()) };
    totals.clock_ms += leader_unix_ms.saturating_sub(totals.stamp_unix_ms).min(CLOCK_STEP_MS_MAX);
    totals.stamp_unix_ms = leader_unix_ms;
    let mut rows_left = EXPIRED_ROWS_MAX;
    for (indexed_ms, scope) in rows::due_expiries(overlay, &mut totals, EXPIRED_ROWS_MAX)? {
        if !expire_session(overlay, &mut totals, &scope, &mut rows_left)? {
            totals.next_expiry_ms = totals.next_expiry_ms.min(indexed_ms);
            break;
        }
        rows::remove_expiry(overlay, &scope, indexed_ms);
    }
    totals.store(overlay);
    Ok(())
}

/// Returns false if records are left for the next entry.
fn expire_session(
    overlay: &mut Overlay<'_>,
    totals: &mut Totals,
    scope: &Scope,
    rows_left: &mut usize,
) -> Result<bool, EngineError> {
    let mut session = Session::load(overlay, scope)?.ok_or_else(|| scope.missing())?;
    if session.expires_ms > totals.clock_ms {
        // Writes renew a session without moving its row in the index.
        rows::add_expiry(overlay, totals, scope, session.expires_ms);
        return Ok(true);
    }
    let end = if scope.is_session() { u64::MAX } else { 1 };
    let freed = rows::remove_records(overlay, scope, session.unanswered..end, *rows_left)?;
    *rows_left = rows_left.saturating_sub(freed.records);
    if let Some(next) = freed.next {
        // Numbers whose records are gone must not be executed again.
        session.unanswered = next;
        session.store(overlay, scope);
        rows::add_usage(overlay, totals, scope, -freed.bytes)?;
        return Ok(false);
    }
    sometimes!(SessionExpired);
    Session::remove(overlay, scope);
    rows::add_usage(overlay, totals, scope, -freed.bytes - rows::SESSION_BYTES)?;
    Ok(true)
}

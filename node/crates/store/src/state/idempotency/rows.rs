//! The rows of the column `idempotency`. Numbers in keys are big-endian, in values little-endian.
//!
//! ```text
//! key                          value
//! --------------------------   ---------------------------------------------------------------------------
//! c                            clock u64 | last stamp u64 | next expiry u64 | bytes of free-text keys u64 |
//!                              bytes of sessions u64; absent if there is no session
//! r | scope | number u64       encoded holdfast.log.v1.IdempotencyRecord; a free-text key has the number 0
//! s | scope                    expiry u64 | lowest unanswered number u64
//! u | kind u8 | user (8)       bytes of this user u64; none for anonymous clients
//! x | expiry u64 | scope       empty: the session is checked at that time
//!
//! scope = kind u8 (0 free text, 1 session) | sha256(user) (8; zeros if anonymous) | sha256(key or session) (16)
//! ```
//!
//! Times are milliseconds on the clock of row `c`.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use holdfast_base::codec::message::decode_record;
use holdfast_base::codec::{decode_numbers, encode_numbers};
use holdfast_proto::log::{Idempotency, IdempotencyRecord};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::mvcc::Overlay;
use crate::storage::{Column, EngineError, Scan, View};

const COLUMN: Column = Column::Idempotency;
const TOTALS: &[u8] = b"c";
const SCOPE_BYTES: usize = 25;
/// Kind and user.
const OWNER_BYTES: usize = 9;
/// What a session counts, for its two rows.
pub const SESSION_BYTES: i64 = 80;
/// What a record counts besides its value.
const RECORD_KEY_BYTES: i64 = 34;
/// Up to this many numbers are looked up one by one. A scan passes over the rows deleted earlier.
const LOOKUPS_MAX: u64 = 256;

/// A session or a free-text key, of one user.
#[derive(Clone, Copy, Debug)]
pub struct Scope([u8; SCOPE_BYTES]);

impl Scope {
    pub fn of(user: &str, key: &Idempotency) -> Self {
        let mut scope = [0; SCOPE_BYTES];
        scope[0] = u8::from(key.number > 0);
        if !user.is_empty() {
            scope[1..OWNER_BYTES].copy_from_slice(&Sha256::digest(user)[..OWNER_BYTES - 1]);
        }
        scope[OWNER_BYTES..].copy_from_slice(&Sha256::digest(&key.key)[..SCOPE_BYTES - OWNER_BYTES]);
        Self(scope)
    }

    pub fn is_session(&self) -> bool {
        self.0[0] != 0
    }

    fn is_anonymous(&self) -> bool {
        self.0[1..OWNER_BYTES] == [0; OWNER_BYTES - 1]
    }

    /// The scopes that the same client may have had before authentication was switched on or off: the anonymous one,
    /// or that of any user with records.
    pub fn before_auth_switch(&self, view: &dyn View) -> Result<Vec<Self>, EngineError> {
        let of_user = |user: [u8; OWNER_BYTES - 1]| {
            let mut scope = *self;
            scope.0[1..OWNER_BYTES].copy_from_slice(&user);
            scope
        };
        if !self.is_anonymous() {
            return Ok(vec![of_user([0; OWNER_BYTES - 1])]);
        }
        let mut scopes = Vec::new();
        let users = Scan { from: &[b'u', self.0[0]], to: Some(&[b'u', self.0[0] + 1]), backwards: false };
        view.scan(COLUMN, users, &mut |key, _| {
            scopes.extend(key.last_chunk().copied().map(of_user));
            ControlFlow::Continue(())
        })?;
        Ok(scopes)
    }

    /// For an index row without its session.
    pub fn missing(&self) -> EngineError {
        corrupt_row(&self.session_key())
    }

    fn session_key(&self) -> Vec<u8> {
        [b"s", &self.0[..]].concat()
    }

    fn record_key(&self, number: u64) -> Vec<u8> {
        [b"r", &self.0[..], &number.to_be_bytes()].concat()
    }

    fn expiry_key(&self, expires_ms: u64) -> Vec<u8> {
        [b"x", &expires_ms.to_be_bytes()[..], &self.0].concat()
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Totals {
    pub clock_ms: u64,
    /// The leader's time in the last entry.
    pub stamp_unix_ms: u64,
    /// No row of the index is earlier.
    pub next_expiry_ms: u64,
    /// Of free-text keys, and of sessions.
    pub bytes: [u64; 2],
}

impl Default for Totals {
    fn default() -> Self {
        Self { clock_ms: 0, stamp_unix_ms: 0, next_expiry_ms: u64::MAX, bytes: [0; 2] }
    }
}

impl Totals {
    pub fn load(view: &dyn View) -> Result<Option<Self>, EngineError> {
        let of = |[clock_ms, stamp_unix_ms, next_expiry_ms, free_text, sessions]: [u64; 5]| Self {
            clock_ms,
            stamp_unix_ms,
            next_expiry_ms,
            bytes: [free_text, sessions],
        };
        Ok(numbers(view, TOTALS)?.map(of))
    }

    pub fn store(&self, overlay: &mut Overlay<'_>) {
        match self.bytes {
            [0, 0] => overlay.delete(COLUMN, TOTALS),
            [free_text, sessions] => {
                let row =
                    encode_numbers(&[self.clock_ms, self.stamp_unix_ms, self.next_expiry_ms, free_text, sessions]);
                overlay.put(COLUMN, TOTALS, row);
            }
        }
    }

    /// Of all scopes of this kind.
    pub fn bytes_of(&self, scope: &Scope) -> u64 {
        self.bytes[usize::from(scope.is_session())]
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Session {
    pub expires_ms: u64,
    /// There is no record below it.
    pub unanswered: u64,
}

impl Session {
    pub fn load(view: &dyn View, scope: &Scope) -> Result<Option<Self>, EngineError> {
        Ok(numbers(view, &scope.session_key())?.map(|[expires_ms, unanswered]| Self { expires_ms, unanswered }))
    }

    pub fn store(&self, overlay: &mut Overlay<'_>, scope: &Scope) {
        overlay.put(COLUMN, scope.session_key(), encode_numbers(&[self.expires_ms, self.unanswered]));
    }

    pub fn remove(overlay: &mut Overlay<'_>, scope: &Scope) {
        overlay.delete(COLUMN, scope.session_key());
    }
}

pub fn record(view: &dyn View, scope: &Scope, number: u64) -> Result<Option<IdempotencyRecord>, EngineError> {
    let key = scope.record_key(number);
    let decode = |row| decode_record(row).ok().filter(|record| record.outcome.is_some());
    view.get(COLUMN, &key)?.map(|row| decode(row).ok_or_else(|| corrupt_row(&key))).transpose()
}

/// Returns what the record counts.
pub fn put_record(overlay: &mut Overlay<'_>, scope: &Scope, number: u64, record: &IdempotencyRecord) -> i64 {
    let row = record.encode_to_vec();
    let bytes = record_bytes(&row);
    overlay.put(COLUMN, scope.record_key(number), row);
    bytes
}

fn record_bytes(row: &[u8]) -> i64 {
    RECORD_KEY_BYTES + row.len() as i64
}

/// Records that were removed.
#[derive(Debug, Default)]
pub struct Removed {
    pub records: usize,
    pub bytes: i64,
    /// The first number that is left, if there were too many.
    pub next: Option<u64>,
}

pub fn remove_records(
    overlay: &mut Overlay<'_>,
    scope: &Scope,
    numbers: Range<u64>,
    records_max: usize,
) -> Result<Removed, EngineError> {
    let mut found = Vec::new();
    if numbers.end - numbers.start <= LOOKUPS_MAX {
        for number in numbers {
            found.extend(overlay.get(COLUMN, &scope.record_key(number))?.map(|row| (number, record_bytes(&row))));
        }
    } else {
        let (from, to) = (scope.record_key(numbers.start), scope.record_key(numbers.end));
        overlay.scan(COLUMN, Scan { from: &from, to: Some(&to), backwards: false }, &mut |key, row| {
            found.extend(key.last_chunk().map(|number| (u64::from_be_bytes(*number), record_bytes(row))));
            if found.len() > records_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    let mut removed = Removed { next: found.get(records_max).map(|(number, _)| *number), ..Removed::default() };
    for (number, bytes) in found.into_iter().take(records_max) {
        overlay.delete(COLUMN, scope.record_key(number));
        removed.records += 1;
        removed.bytes += bytes;
    }
    Ok(removed)
}

/// Returns the bytes of the scope's user, 0 if it is anonymous.
pub fn add_usage(
    overlay: &mut Overlay<'_>,
    totals: &mut Totals,
    scope: &Scope,
    bytes: i64,
) -> Result<u64, EngineError> {
    let total = &mut totals.bytes[usize::from(scope.is_session())];
    *total = total.checked_add_signed(bytes).ok_or_else(|| corrupt_row(TOTALS))?;
    if scope.is_anonymous() {
        return Ok(0);
    }
    let key = [b"u", &scope.0[..OWNER_BYTES]].concat();
    let [before] = numbers(overlay, &key)?.unwrap_or_default();
    let after = before.checked_add_signed(bytes).ok_or_else(|| corrupt_row(&key))?;
    match after {
        0 => overlay.delete(COLUMN, key),
        _ => overlay.put(COLUMN, key, encode_numbers(&[after])),
    }
    Ok(after)
}

/// The bytes of the user whose records of one kind take most.
pub fn largest_usage(view: &dyn View) -> Result<u64, EngineError> {
    let mut largest = 0_u64;
    view.scan(COLUMN, Scan { from: b"u", to: Some(b"v"), backwards: false }, &mut |_, row| {
        largest = decode_numbers(row).map_or(largest, |[bytes]| largest.max(bytes));
        ControlFlow::Continue(())
    })?;
    Ok(largest)
}

pub fn add_expiry(overlay: &mut Overlay<'_>, totals: &mut Totals, scope: &Scope, expires_ms: u64) {
    overlay.put(COLUMN, scope.expiry_key(expires_ms), Vec::new());
    totals.next_expiry_ms = totals.next_expiry_ms.min(expires_ms);
}

pub fn remove_expiry(overlay: &mut Overlay<'_>, scope: &Scope, expires_ms: u64) {
    overlay.delete(COLUMN, scope.expiry_key(expires_ms));
}

/// The first rows of the index whose time has come. Sets the next expiry to that of the row after them.
pub fn due_expiries(view: &dyn View, totals: &mut Totals, rows_max: usize) -> Result<Vec<(u64, Scope)>, EngineError> {
    let (mut due, mut invalid) = (Vec::new(), None);
    if totals.next_expiry_ms > totals.clock_ms {
        return Ok(due);
    }
    let from = [b"x", &totals.next_expiry_ms.to_be_bytes()[..]].concat();
    totals.next_expiry_ms = u64::MAX;
    view.scan(COLUMN, Scan { from: &from, to: Some(b"y"), backwards: false }, &mut |key, _| {
        match decode_expiry(key) {
            Some(expiry) if expiry.0 <= totals.clock_ms && due.len() < rows_max => {
                due.push(expiry);
                return ControlFlow::Continue(());
            }
            Some((expires_ms, _)) => totals.next_expiry_ms = expires_ms,
            None => invalid = Some(corrupt_row(key)),
        }
        ControlFlow::Break(())
    })?;
    invalid.map_or(Ok(due), Err)
}

/// Fails if apply would find a row corrupt: for rows from a file, whose checksum anyone can compute.
pub fn check_all(view: &dyn View) -> Result<(), EngineError> {
    // What the sessions and records count, by kind and user.
    let (mut counted, mut expiring, mut invalid) = (BTreeMap::<Vec<u8>, u64>::new(), Vec::new(), None);
    view.scan(COLUMN, Scan { from: &[], to: None, backwards: false }, &mut |key, row| {
        let is_record = || decode_record(row.to_vec().into()).is_ok_and(|record| record.outcome.is_some());
        let bytes = match key {
            [b'r', rest @ ..] if rest.len() == SCOPE_BYTES + 8 && is_record() => record_bytes(row),
            [b's', rest @ ..] if rest.len() == SCOPE_BYTES && decode_numbers::<2>(row).is_some() => SESSION_BYTES,
            [b'u', ..] if decode_numbers::<1>(row).is_some() => 0,
            [b'x', ..] if decode_expiry(key).map(|(_, scope)| expiring.push(scope)).is_some() => 0,
            TOTALS => 0,
            _ => {
                invalid = Some(corrupt_row(key));
                return ControlFlow::Break(());
            }
        };
        if bytes > 0 {
            *counted.entry(key[1..=OWNER_BYTES].to_vec()).or_default() += bytes.unsigned_abs();
        }
        ControlFlow::Continue(())
    })?;
    invalid.map_or(Ok(()), Err)?;
    for scope in expiring {
        Session::load(view, &scope)?.ok_or_else(|| scope.missing())?;
    }
    let mut totals = [0; 2];
    for (owner, bytes) in counted {
        totals[usize::from(owner[0] != 0)] += bytes;
        let key = [b"u", &owner[..]].concat();
        if owner[1..] != [0; OWNER_BYTES - 1] && numbers(view, &key)? != Some([bytes]) {
            return Err(corrupt_row(&key));
        }
    }
    if Totals::load(view)?.unwrap_or_default().bytes == totals { Ok(()) } else { Err(corrupt_row(TOTALS)) }
}

fn decode_expiry(key: &[u8]) -> Option<(u64, Scope)> {
    let (expires_ms, scope) = key.get(1..)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*expires_ms), Scope(scope.try_into().ok()?)))
}

fn numbers<const N: usize>(view: &dyn View, key: &[u8]) -> Result<Option<[u64; N]>, EngineError> {
    view.get(COLUMN, key)?.map(|row| decode_numbers(&row).ok_or_else(|| corrupt_row(key))).transpose()
}

fn corrupt_row(key: &[u8]) -> EngineError {
    EngineError::Corrupt { detail: format!("invalid row: column {}, key {}", COLUMN.name(), key.escape_ascii()) }
}

//! Brings a secondary to a later base of its primary, when the log in between is lost.
//!
//! The difference goes through the secondary's log, so that its members, its repairs and its own archive need nothing
//! special. History only grows, as with any write:
//!
//! ```text
//!   secondary at revision 10, base compacted at 50 and at revision 70
//!
//!   1. deleted keys   a deletion at revision 11 for each key that the base lacks at 50
//!   2. events         those of the base from 11 on: the live versions up to 50, and then all
//!   3. rows           leases, users, limits and the rest, where they differ
//!   4. the end        revision 70, compacted at 50, which hides the states that the primary never had
//! ```

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::env::mutant_active;
use holdfast_base::types::{KeyRange, Revision};
use holdfast_proto::log::import::{End, Event, Row};
use holdfast_proto::log::seeding::Phase;
use holdfast_proto::log::{Import, RaiseFeatureLevel, Replication, Seeding};
use holdfast_proto::mvccpb::KeyValue;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::newest_users::FollowedView;
use super::{EntryRole, LOGIN_ROW, load, reject};
use crate::auth::{self, AuthState, TokenKeys};
use crate::mvcc::{self, AsOf, EventKind, EventRevision, ReadError, RevisionBounds};
use crate::policy;
use crate::state::command::error::CommandError;
use crate::state::machine::ApplyRun;
use crate::state::{feature_level, meta};
use crate::storage::{self, Column, EngineError, Scan, View};

/// Of the rows or events that one command is made from.
const STEP_BYTES: usize = if cfg!(test) { 300 } else { 512 * 1024 };
/// Counts for each of them, in addition to key and value.
const ROW_BYTES: usize = 100;

/// Column, first key and end of rows.
type RowRange = (Column, &'static [u8], Option<&'static [u8]>);

/// The rows without revisions that a secondary has from its primary. Commands in the log refer to their positions.
const ROW_RANGES: [RowRange; 7] = [
    (Column::Lease, &[], None),
    (Column::LeaseKey, &[], None),
    (Column::Times, &[], None),
    (Column::Idempotency, &[], None),
    (Column::Meta, policy::POLICY, Some(policy::ROWS_END)),
    (Column::Auth, &[], None),
    (Column::Meta, LOGIN_ROW, Some(b"migration-login\0")),
];

/// The next command for the state `own`. `base` must have no garbage, and `at_base` is its [`super::follower_of`].
/// The first command has no content, and stops all other changes.
pub fn next_import(own: &dyn View, base: &dyn View, at_base: &Replication) -> Result<Import, ReadError> {
    let own = &FollowedView::new(own)?;
    let (row, base_index) = (load(own)?, meta::applied(base)?.unwrap_or_default().index);
    let mut import = Import { after_index: row.index(), ..Import::default() };
    let mut seeding = match row.seeding().cloned() {
        None => Seeding { base_index, next_revision: mvcc::revision(own)?.next().0, ..Seeding::default() },
        // A newer base may lack more keys. The events so far are still right.
        Some(old) if old.base_index != base_index => {
            Seeding { base_index, phase: Phase::DeletedKeys.into(), next_key: Bytes::new(), next_range: 0, ..old }
        }
        Some(mut seeding) => {
            match (seeding.phase(), ROW_RANGES.get(seeding.next_range as usize)) {
                (Phase::DeletedKeys, _) => import.events = deleted_keys(own, base, &mut seeding)?,
                (Phase::Events, _) => import.events = next_events(base, &mut seeding)?,
                (Phase::Rows, Some(range)) => import.rows = different_rows(own, base, *range, &mut seeding)?,
                (Phase::Rows, None) => import.end = Some(end_of(base, at_base)?),
            }
            seeding
        }
    };
    seeding.steps += 1;
    Ok(Import { seeding: Some(seeding), ..import })
}

fn deleted_keys(own: &dyn View, base: &dyn View, seeding: &mut Seeding) -> Result<Vec<Event>, ReadError> {
    let (compacted, mut deleted, mut bytes, mut next_key) = (mvcc::compacted(base)?, Vec::new(), 0, None);
    // Otherwise the base has all later events.
    if compacted.0 > seeding.next_revision {
        mvcc::scan_keys(own, &KeyRange::between(seeding.next_key.clone(), None), AsOf::Newest, &mut |key, _| {
            let key = Bytes::copy_from_slice(key);
            if bytes > STEP_BYTES {
                next_key = Some(key);
                return Ok::<_, EngineError>(ControlFlow::Break(()));
            }
            bytes += key.len() + ROW_BYTES;
            let (single, mut is_live) = (KeyRange::from_wire(key.clone(), Bytes::new()), false);
            mvcc::scan_keys(base, &single, AsOf::Revision(compacted), &mut |_, _| {
                is_live = true;
                Ok::<_, EngineError>(ControlFlow::Break(()))
            })?;
            if !is_live {
                // After all events that the primary had in this revision.
                let sub = (seeding.steps << 32) + deleted.len() as u64;
                let kv = Some(KeyValue { key, mod_revision: seeding.next_revision, ..KeyValue::default() });
                deleted.push(Event { kv, is_deletion: true, sub, author: None });
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    if next_key.is_none() {
        seeding.set_phase(Phase::Events);
    }
    seeding.next_key = next_key.unwrap_or_default();
    Ok(deleted)
}

fn next_events(base: &dyn View, seeding: &mut Seeding) -> Result<Vec<Event>, ReadError> {
    let (mut events, mut bytes) = (Vec::new(), 0);
    let from = EventRevision { main: Revision(seeding.next_revision), sub: seeding.next_sub };
    mvcc::scan_events(base, from, &mut |event| {
        bytes += event.key.len() + event.value.len() + ROW_BYTES;
        let (kv, is_deletion) = (Some(event.to_key_value()), event.kind == EventKind::Delete);
        events.push(Event { kv, is_deletion, sub: event.rev.sub, author: None });
        (seeding.next_revision, seeding.next_sub) = (event.rev.main.0, event.rev.sub + 1);
        if bytes > STEP_BYTES { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    for event in &mut events {
        let main = Revision(event.kv.as_ref().map_or(0, |kv| kv.mod_revision));
        event.author = mvcc::versions::encoded_author(base, EventRevision { main, sub: event.sub })?;
    }
    if events.is_empty() {
        seeding.set_phase(Phase::Rows);
    }
    Ok(events)
}

fn different_rows(
    own: &dyn View,
    base: &dyn View,
    (column, from, to): RowRange,
    seeding: &mut Seeding,
) -> Result<Vec<Row>, EngineError> {
    let from = Bytes::from_static(from).max(seeding.next_key.clone());
    let (mut wanted, base_end) = first_rows(base, column, &from, to)?;
    let (mut present, own_end) = first_rows(own, column, &from, base_end.as_deref().or(to))?;
    if let Some(end) = &own_end {
        wanted.retain(|key, _| key < end);
    }
    // A state that has never had a user lacks this row, which marks the delayed users.
    present.retain(|key, _| column != Column::Auth || wanted.contains_key(key) || key != auth_state_key());
    wanted.retain(|key, value| present.remove(key).as_ref() != Some(value));
    let changes = wanted.into_iter().map(|(key, value)| (key, Some(value)));
    let changes = changes.chain(present.into_keys().map(|key| (key, None)));
    let rows = changes.map(|(key, value)| Row { range: seeding.next_range, key, value }).collect();
    let next_key = own_end.or(base_end);
    seeding.next_range += u32::from(next_key.is_none());
    seeding.next_key = next_key.unwrap_or_default();
    Ok(rows)
}

fn auth_state_key() -> &'static [u8] {
    auth::state_row(&AuthState::default()).0
}

type Rows = std::collections::BTreeMap<Bytes, Bytes>;

/// With the key of the next row, if there is one.
fn first_rows(
    view: &dyn View,
    column: Column,
    from: &[u8],
    to: Option<&[u8]>,
) -> Result<(Rows, Option<Bytes>), EngineError> {
    let (mut rows, mut bytes, mut next) = (Rows::new(), 0, None);
    view.scan(column, Scan { from, to, backwards: false }, &mut |key, value| {
        if bytes > STEP_BYTES {
            next = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        bytes += key.len() + value.len() + ROW_BYTES;
        rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        ControlFlow::Continue(())
    })?;
    Ok((rows, next))
}

fn end_of(base: &dyn View, at_base: &Replication) -> Result<End, EngineError> {
    let (bounds, version) = (RevisionBounds::load(base)?, env!("CARGO_PKG_VERSION").to_owned());
    Ok(End {
        revision: bounds.revision.0,
        compacted_revision: bounds.compacted.map(|compacted| compacted.0),
        leader_unix_ms: meta::leader_unix_ms(base)?,
        feature_level: Some(RaiseFeatureLevel { is_initial: false, level: storage::feature_level(base)?.0, version }),
        replication: Some(at_base.clone()),
    })
}

impl ApplyRun<'_> {
    pub(super) fn import(&mut self, import: &Import) -> Result<(), CommandError> {
        self.check_position(import.after_index)?;
        let steps = |seeding: Option<&Seeding>| seeding.map_or(0, |seeding| seeding.steps);
        if steps(import.seeding.as_ref()) != steps(self.replication.seeding()) + 1 {
            return reject("the import is at another step");
        }
        if let Some(level) = import.end.as_ref().and_then(|end| end.feature_level.as_ref()) {
            feature_level::raise(&mut self.overlay, self.machine.supported, level)?;
        }
        for Event { kv, is_deletion, sub, author } in import.events.iter().filter(|_| !self.machine.is_witness) {
            let kv = kv.as_ref().ok_or(CommandError::Unknown)?;
            let rev = EventRevision { main: Revision(kv.mod_revision), sub: *sub };
            if rev.main > self.options.last_revision {
                break;
            }
            let kind = if *is_deletion { EventKind::Delete } else { EventKind::Put };
            // A row has one byte for the length.
            let author = author.as_deref().filter(|author| u8::try_from(author.len()).is_ok());
            mvcc::import_event(&mut self.overlay, rev, kind, kv, author)?;
            self.revision_bounds.revision = rev.main;
        }
        let is_delayed = FollowedView::new(&self.overlay)?.is_delayed;
        for Row { range, key, value } in &import.rows {
            let (column, ..) = *ROW_RANGES.get(*range as usize).ok_or(CommandError::Unknown)?;
            let key = FollowedView::stored_key(is_delayed, column, key);
            match value {
                _ if self.machine.is_witness && column != Column::Auth => {}
                Some(value) => self.overlay.put(column, key, Bytes::copy_from_slice(value)),
                None if mutant_active!(ImportKeepsRows) => {}
                None => self.overlay.delete(column, key),
            }
        }
        (self.auth, self.policy) = (AuthState::load(&self.overlay)?, policy::load(&self.overlay)?);
        self.following().seeding.clone_from(&import.seeding);
        if let Some(end) = &import.end {
            self.end_import(end);
            self.end_delay_of_users_if_reached()?;
        }
        Ok(())
    }

    fn end_import(&mut self, end: &End) {
        if !self.machine.is_witness {
            self.revision_bounds =
                RevisionBounds { revision: Revision(end.revision), compacted: end.compacted_revision.map(Revision) };
        }
        self.leader_unix_ms = end.leader_unix_ms;
        let Replication { epoch, following, migration, .. } = end.replication.clone().unwrap_or_default();
        let own = std::mem::replace(self.following(), following.unwrap_or_default());
        let following = self.following();
        (following.delay_ms, following.comparison) = (own.delay_ms, own.comparison);
        (self.replication.epoch, self.replication.migration) = (epoch, migration);
        (self.role, self.effects.is_seeded) = (EntryRole::Changed, true);
    }
}

/// The hash of all that is equal on a primary and on a secondary at the same entry. Reads the whole state.
pub fn hash_replicated(view: &dyn View) -> Result<[u8; 32], ReadError> {
    let view = &FollowedView::new(view)?;
    let mut hasher = Sha256::new();
    let mut add = |part: &[u8]| hasher.update([&(part.len() as u64).to_le_bytes(), part].concat());
    let (bounds, auth) = (RevisionBounds::load(view)?, AuthState::load(view)?);
    add(&end_of(view, &Replication::default())?.encode_to_vec());
    add(&auth::state_row(&AuthState { token_secret: Bytes::new(), ..auth.clone() }).1);
    mvcc::scan_keys(
        view,
        &KeyRange::between(Bytes::new(), None),
        AsOf::Revision(bounds.oldest()),
        &mut |key, meta| {
            add(&meta
                .to_key_value(Bytes::copy_from_slice(key), mvcc::read_value(view, key, &meta)?.value)
                .encode_to_vec());
            Ok::<_, ReadError>(ControlFlow::Continue(()))
        },
    )?;
    mvcc::scan_events(view, EventRevision::start_of(bounds.oldest()), &mut |event| {
        add(&event.to_key_value().encode_to_vec());
        ControlFlow::Continue(())
    })?;
    let own_rows = [auth::state_row(&auth).0, TokenKeys::ROW_KEY];
    for (column, from, to) in ROW_RANGES.into_iter().chain([(Column::Current, &[][..], None)]) {
        view.scan(column, Scan { from, to, backwards: false }, &mut |key, value| {
            if column != Column::Auth || !own_rows.contains(&key) {
                [key, value].into_iter().for_each(&mut add);
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(hasher.finalize().into())
}

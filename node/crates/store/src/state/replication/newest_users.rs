//! Gives a delayed secondary the newest users of its primary, so that both admit the same clients. Belongs to
//! [`FeatureLevel::NEWEST_USERS`](holdfast_base::types::FeatureLevel::NEWEST_USERS).
//!
//! ```text
//!   log of the primary    put   put   auth enable   put   user delete
//!                             ^                                     ^
//!   Auth: "delayed/" key   the users of the position          Auth: key   the newest, found by a `Lookahead`
//! ```
//!
//! The primary's commands must have the outcome that they had there, so they use the rows under `delayed/`. Clients use
//! the usual rows. The copy exists only until the position has reached the newest users.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::LogId;
use holdfast_proto::log::newest_users::Row;
use holdfast_proto::log::outcome::Result as Answer;
use holdfast_proto::log::replication_change::Change;
use holdfast_proto::log::{self, NewestUsers, Replication};

use crate::auth::{self, AuthState, TokenKeys};
use crate::mvcc::Overlay;
use crate::state::command::error::CommandError;
use crate::state::machine::{ApplyRun, StateMachine};
use crate::state::{ApplyError, CommittedEntry, CommittedPayload, command, meta, witness};
use crate::storage::{Batch, BatchOp, Column, EngineError, MetaRows, Scan, ScanStep, View};

const PREFIX: &[u8] = b"delayed/";
const PREFIX_END: &[u8] = b"delayed0";

fn delayed_key(key: &[u8]) -> Vec<u8> {
    [PREFIX, key].concat()
}

/// Grows with each change of users. Enabling authentication keeps the revision.
fn version(state: &AuthState) -> (u64, bool) {
    (state.revision, state.is_enabled)
}

fn rows_of_auth(view: &dyn View) -> Result<BTreeMap<Bytes, Bytes>, EngineError> {
    let mut rows = BTreeMap::new();
    view.scan(Column::Auth, Scan { from: &[], to: None, backwards: false }, &mut |key, value| {
        rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        ControlFlow::Continue(())
    })?;
    Ok(rows)
}

fn is_user_or_role(key: &[u8]) -> bool {
    key.starts_with(&auth::user_key("")) || key.starts_with(&auth::role_key(""))
}

fn users_of(view: &dyn View) -> Result<NewestUsers, EngineError> {
    let AuthState { is_enabled, revision, .. } = AuthState::load(view)?;
    let rows = rows_of_auth(view)?.into_iter().filter(|(key, _)| is_user_or_role(key));
    Ok(NewestUsers { is_enabled, auth_revision: revision, rows: rows.map(|(key, value)| Row { key, value }).collect() })
}

/// Returns whether there were any.
pub(in crate::state) fn drop_delayed_users(overlay: &mut Overlay<'_>) -> Result<bool, EngineError> {
    let mut rows = rows_of_auth(overlay)?;
    rows.retain(|key, _| key.starts_with(PREFIX));
    rows.keys().for_each(|key| overlay.delete(Column::Auth, key.clone()));
    Ok(!rows.is_empty())
}

/// A state with the users that its primary had at its position.
pub(in crate::state) struct FollowedView<'v> {
    view: &'v dyn View,
    /// Whether clients have newer ones.
    pub is_delayed: bool,
}

impl<'v> FollowedView<'v> {
    pub fn new(view: &'v dyn View) -> Result<Self, EngineError> {
        let (state_key, _) = auth::state_row(&AuthState::default());
        Ok(Self { view, is_delayed: view.get(Column::Auth, &delayed_key(state_key))?.is_some() })
    }

    /// Where the state has this row of the view.
    pub fn stored_key(is_delayed: bool, column: Column, key: &Bytes) -> Bytes {
        if is_delayed && column == Column::Auth { delayed_key(key).into() } else { key.clone() }
    }
}

impl View for FollowedView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.is_delayed && column == Column::Auth {
            true => self.view.get(column, &delayed_key(key)),
            false => self.view.get(column, key),
        }
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        if !self.is_delayed || column != Column::Auth {
            return self.view.seek_scan(column, scan, visit);
        }
        let (from, to) = (delayed_key(scan.from), scan.to.map_or_else(|| PREFIX_END.to_vec(), delayed_key));
        let mut visit_delayed = |key: &[u8], value: &[u8]| match visit(&key[PREFIX.len()..], value) {
            ScanStep::Seek(key) => ScanStep::Seek(delayed_key(&key)),
            step @ (ScanStep::Next | ScanStep::Stop) => step,
        };
        self.view.seek_scan(column, Scan { from: &from, to: Some(&to), ..scan }, &mut visit_delayed)
    }
}

impl ApplyRun<'_> {
    /// The state in which the current command's caller is checked.
    pub(in crate::state) fn view_of_users(&self) -> FollowedView<'_> {
        FollowedView { view: &self.overlay, is_delayed: self.uses_delayed_users }
    }

    /// Runs a change of the users of [`Self::view_of_users`].
    pub(in crate::state) fn change_users<R>(
        &mut self,
        change: impl FnOnce(&mut Overlay<'_>, &mut AuthState) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let (view, mut state) = (self.view_of_users(), self.auth.clone());
        let mut rows = Overlay::new(&view);
        let result = change(&mut rows, &mut state)?;
        let stored_key = |column, key| FollowedView::stored_key(self.uses_delayed_users, column, &key);
        for op in rows.into_batch().into_ops() {
            match op {
                BatchOp::Put { column, key, value } => self.overlay.put(column, stored_key(column, key), value),
                BatchOp::Delete { column, key } => self.overlay.delete(column, stored_key(column, key)),
            }
        }
        if !self.uses_delayed_users {
            self.effects.auth = Some(state.clone());
        }
        self.auth = state;
        Ok(result)
    }

    /// Ends their open streams, unless that was done when the deletion was the newest.
    pub(in crate::state) fn record_deleted_users(&mut self, names: impl IntoIterator<Item = String>) {
        if !self.uses_delayed_users {
            self.effects.deleted_users.extend(names);
        }
    }

    /// Runs commands of the primary.
    pub(super) fn with_followed_users(
        &mut self,
        follow: impl FnOnce(&mut Self) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let view = FollowedView::new(&self.overlay)?;
        if !view.is_delayed {
            return follow(self);
        }
        let newest = std::mem::replace(&mut self.auth, AuthState::load(&view)?);
        self.uses_delayed_users = true;
        let followed = follow(self);
        (self.auth, self.uses_delayed_users) = (newest, false);
        followed
    }

    pub(super) fn take_newest_users(&mut self, newest: &NewestUsers) -> Result<(), CommandError> {
        if (newest.auth_revision, newest.is_enabled) <= version(&self.auth) {
            return Ok(());
        }
        if !FollowedView::new(&self.overlay)?.is_delayed {
            let (state_key, state) = auth::state_row(&self.auth);
            for (key, value) in rows_of_auth(&self.overlay)?.into_iter().chain([(state_key.into(), state)]) {
                self.overlay.put(Column::Auth, delayed_key(&key), value);
            }
        }
        Ok(self.replace_users_of_clients(newest)?)
    }

    /// Call it after the position has advanced.
    pub(super) fn end_delay_of_users_if_reached(&mut self) -> Result<(), EngineError> {
        let view = FollowedView::new(&self.overlay)?;
        let is_reached = view.is_delayed && version(&AuthState::load(&view)?) >= version(&self.auth);
        if is_reached { self.return_to_delayed_users() } else { Ok(()) }
    }

    /// Gives clients the users of the position.
    pub(super) fn return_to_delayed_users(&mut self) -> Result<(), EngineError> {
        let view = FollowedView::new(&self.overlay)?;
        if view.is_delayed {
            let users = users_of(&view)?;
            self.replace_users_of_clients(&users)?;
            drop_delayed_users(&mut self.overlay)?;
        }
        Ok(())
    }

    /// Tokens stay valid, unless their user has changed. After authentication is enabled, a login sets their secret.
    fn replace_users_of_clients(&mut self, users: &NewestUsers) -> Result<(), EngineError> {
        let mut old = rows_of_auth(&self.overlay)?;
        old.retain(|key, _| is_user_or_role(key));
        for Row { key, value } in users.rows.iter().filter(|row| is_user_or_role(&row.key)) {
            if old.remove(key).as_ref() != Some(value) {
                self.overlay.put(Column::Auth, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            }
        }
        for key in old.into_keys() {
            let name = key.strip_prefix(&auth::user_key("")[..]).map(String::from_utf8_lossy);
            self.effects.deleted_users.extend(name.map(Into::into));
            self.overlay.delete(Column::Auth, key);
        }
        if !users.is_enabled {
            self.auth.token_secret = Bytes::new();
            self.overlay.delete(Column::Auth, TokenKeys::ROW_KEY);
        }
        (self.auth.is_enabled, self.auth.revision) = (users.is_enabled, users.auth_revision);
        let (key, row) = auth::state_row(&self.auth);
        self.overlay.put(Column::Auth, key, row);
        self.effects.auth = Some(self.auth.clone());
        Ok(())
    }
}

/// A witness of a secondary, in memory, that follows the primary without the delay.
#[derive(Clone)]
pub struct Lookahead {
    rows: Batch,
}

impl Lookahead {
    /// Begins at the position of this secondary.
    pub fn new(secondary: &dyn View) -> Result<Self, EngineError> {
        Ok(Self { rows: witness::witness_rows(&FollowedView::new(secondary)?)? })
    }

    fn read<T>(&self, read: impl FnOnce(&dyn View) -> T) -> T {
        let empty = MetaRows::default();
        let mut state = Overlay::new(&empty);
        state.write(self.rows.clone());
        read(&state)
    }

    pub fn role(&self) -> Result<Replication, EngineError> {
        self.read(super::load)
    }

    pub fn auth_state(&self) -> Result<AuthState, EngineError> {
        self.read(AuthState::load)
    }

    /// Its users, if they are newer than those of a secondary with this state.
    pub fn users_after(&self, own: &AuthState) -> Result<Option<NewestUsers>, EngineError> {
        let is_newer = version(&self.auth_state()?) > version(own);
        is_newer.then(|| self.read(users_of)).transpose()
    }

    /// The state after a change that the secondary will apply later. `None` if it is rejected.
    pub fn after(self, change: Change) -> Result<Option<Self>, ApplyError> {
        let empty = MetaRows::default();
        let mut state = Overlay::new(&empty);
        state.write(self.rows);
        let command = command::replication_change(super::load(&state)?.epoch_number(), change);
        let last = meta::applied(&state)?.unwrap_or_default();
        let payload = CommittedPayload::Commands(log::Batch { commands: vec![command], ..log::Batch::default() });
        let entry = CommittedEntry { log_id: LogId { index: last.index + 1, ..last }, payload };
        let effects = StateMachine { is_witness: true, ..StateMachine::default() }.apply(&state, &[entry])?;
        let is_rejected = effects.outcomes.iter().flatten().any(|it| matches!(it.result, Some(Answer::Rejection(_))));
        state.write(effects.batch);
        Ok((!is_rejected).then(|| Self { rows: state.into_batch() }))
    }
}

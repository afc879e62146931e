//! Finds the rows that a state must have, and lacks.
//!
//! A missing row reads as that of an empty store: revision 1, no entry applied, authentication off. So a state is
//! checked whenever it is opened.

use std::ops::ControlFlow;

use crate::auth::{self, AuthState};
use crate::mvcc::{REVISIONS, RevisionBounds};
use crate::state::{meta, witness};
use crate::storage::{Column, EngineError, Scan, View};

/// Fails with [`EngineError::Corrupt`] if other rows prove that one is missing.
pub fn check_rows(view: &dyn View) -> Result<(), EngineError> {
    let corrupt = |detail| Err(EngineError::Corrupt { detail });
    if let Some(key) = find_missing_row(view)? {
        return corrupt(format!("row missing: {}", key.escape_ascii()));
    }
    let revision = RevisionBounds::load(view)?.revision;
    match RevisionBounds::load_earlier_rows(view)? {
        // A version that overlooked those rows has written over the first events.
        Some(earlier) if earlier.revision > revision => {
            corrupt(format!("revisions repeated: the state is at {revision}, and was at {}", earlier.revision))
        }
        _ => Ok(()),
    }
}

fn find_missing_row(view: &dyn View) -> Result<Option<&'static [u8]>, EngineError> {
    let has = |key| Ok::<_, EngineError>(view.get(Column::Meta, key)?.is_some());
    let has_revision = has(REVISIONS)? || RevisionBounds::load_earlier_rows(view)?.is_some();
    // Any entry leaves all three, and so does the creation of a first state.
    let (mut has_any, mut missing) = (has_revision, None);
    for key in [meta::APPLIED, meta::MEMBERSHIP, meta::LEADER_TIME] {
        if has(key)? { has_any = true } else { missing = Some(key) }
    }
    if has_any && missing.is_some() {
        return Ok(missing);
    }
    // A first state is at index 0. A witness gets the row with the first entry after a snapshot.
    let has_run = meta::applied(view)?.is_some_and(|applied| applied.index > 0) && !witness::is_of_witness(view)?;
    if !has_revision && (has_run || has_rows(view, Column::History)?) {
        return Ok(Some(REVISIONS));
    }
    let (auth_state, _) = auth::state_row(&AuthState::default());
    let is_missing = view.get(Column::Auth, auth_state)?.is_none() && has_rows(view, Column::Auth)?;
    Ok(is_missing.then_some(auth_state))
}

fn has_rows(view: &dyn View, column: Column) -> Result<bool, EngineError> {
    let mut is_found = false;
    view.scan(column, Scan { from: &[], to: None, backwards: false }, &mut |_, _| {
        is_found = true;
        ControlFlow::Break(())
    })?;
    Ok(is_found)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_base::types::LogId;
    use holdfast_proto::etcdserverpb::{AuthRoleAddRequest, CompactionRequest, PutRequest};
    use holdfast_proto::log::auth_change::Change;
    use holdfast_proto::log::{Batch, Command};

    use super::*;
    use crate::mvcc::Overlay;
    use crate::state::{CommittedEntry, CommittedPayload, StateMachine, command, hash_metadata};
    use crate::storage::{self, Engine, empty_engine};

    fn put() -> Command {
        command::put(PutRequest { key: "key".into(), ..PutRequest::default() })
    }

    fn apply(engine: &dyn Engine, index: u64, payload: CommittedPayload) {
        let entry = CommittedEntry { log_id: LogId { term: 1, index }, payload };
        let effects = StateMachine::default().apply(&*engine.view(), &[entry]).unwrap();
        engine.write(effects.batch).unwrap();
    }

    fn commands(commands: Vec<Command>) -> CommittedPayload {
        CommittedPayload::Commands(Batch { commands, ..Batch::default() })
    }

    /// At entry 1 and revision 4, and compacted at 3.
    fn state() -> Arc<dyn Engine> {
        let engine = empty_engine();
        apply(&*engine, 0, CommittedPayload::Membership(Default::default()));
        let compact = command::compact(CompactionRequest { revision: 3, physical: false });
        let role = command::auth_change(Change::RoleAdd(AuthRoleAddRequest { name: "role".into() }));
        apply(&*engine, 1, commands(vec![put(), put(), put(), compact, role]));
        engine
    }

    /// The same as the first versions stored it. `overlooked` is the revision that a later one has added.
    fn state_with_earlier_rows(overlooked: Option<i64>) -> Arc<dyn Engine> {
        let (engine, mut batch) = (state(), storage::Batch::default());
        batch.put(Column::Meta, "revision", 4_i64.to_le_bytes().to_vec());
        batch.put(Column::Meta, "compacted", 3_i64.to_le_bytes().to_vec());
        match overlooked {
            Some(revision) => batch.put(Column::Meta, REVISIONS, revision.to_le_bytes().to_vec()),
            None => batch.delete(Column::Meta, REVISIONS),
        }
        engine.write(batch).unwrap();
        engine
    }

    #[test]
    fn state_without_a_required_row_is_damaged() {
        check_rows(&*empty_engine().view()).unwrap();
        let engine = state();
        let view = engine.view();
        check_rows(&*view).unwrap();
        let in_meta = ["revisions", "applied", "membership", "stamped"].map(|key| (Column::Meta, key));
        for (column, key) in in_meta.into_iter().chain([(Column::Auth, "state")]) {
            let mut damaged = Overlay::new(&*view);
            damaged.delete(column, key);
            assert_eq!(check_rows(&damaged).unwrap_err().to_string(), format!("storage corrupt: row missing: {key}"));
        }
    }

    #[test]
    fn earlier_rows_of_revisions_read_and_hash_as_the_present_one() {
        for overlooked in [None, Some(1)] {
            let (old, new) = (state_with_earlier_rows(overlooked), state());
            for index in [2, 3] {
                let read = |engine: &dyn Engine| {
                    check_rows(&*engine.view()).unwrap();
                    (RevisionBounds::load(&*engine.view()).unwrap(), hash_metadata(&*engine.view()).unwrap().sha256)
                };
                assert_eq!(read(&*old), read(&*new));
                [&old, &new].into_iter().for_each(|engine| apply(&**engine, index, commands(vec![put()])));
            }
            assert_eq!(RevisionBounds::load_earlier_rows(&*old.view()).unwrap(), None);
        }
    }

    #[test]
    fn state_that_has_repeated_revisions_is_damaged() {
        let error = check_rows(&*state_with_earlier_rows(Some(2)).view()).unwrap_err();
        assert!(error.to_string().contains("revisions repeated"), "{error}");
    }
}

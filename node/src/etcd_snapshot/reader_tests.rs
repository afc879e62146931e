//! Reads files of `writer.rs`. Invalid ones must return an error, not panic.
//! `jepsen-style-tests/tests/process/etcdctl` reads files of a real etcd.

use std::ops::ControlFlow;
use std::sync::Arc;

use holdfast_base::env::FaultyDisk;
use holdfast_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, CompactionRequest, DeleteRangeRequest,
    LeaseGrantRequest,
};
use holdfast_proto::log::AuthEnable;
use holdfast_proto::log::auth_change::Change;
use holdfast_store::mvcc::{RevisionBounds, gc_step, hash_kv};
use holdfast_store::state::command;
use holdfast_store::storage::empty_engine;
use holdfast_store::storage::{Column, Engine, Scan};

use super::*;
use crate::etcd_snapshot::import::{ImportError, ImportSummary, import};
use crate::etcd_snapshot::writer::tests::State;

const PATH: &str = "/saved.db";

fn put_file(bytes: &[u8]) -> FaultyDisk {
    let disk = FaultyDisk::new(1);
    let file = disk.open(Path::new(PATH), OpenMode::CreateNew).unwrap();
    file.write_all_at(bytes, 0).unwrap();
    disk
}

fn with_digest(mut bytes: Vec<u8>) -> Vec<u8> {
    let digest = Sha256::digest(&bytes);
    bytes.extend_from_slice(&digest);
    bytes
}

fn open(bytes: &[u8], check: DigestCheck) -> Result<SnapshotReader, SnapshotError> {
    SnapshotReader::open(&put_file(bytes), Path::new(PATH), check)
}

fn restored(bytes: &[u8]) -> (Arc<dyn Engine>, Result<ImportSummary, ImportError>) {
    let engine = empty_engine();
    let imported = import(
        &open(bytes, DigestCheck::Required).unwrap(),
        engine.as_ref(),
        holdfast_base::types::FeatureLevel::FIRST,
    );
    (engine, imported)
}

fn rows(engine: &dyn Engine, column: Column) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let all = Scan { from: &[], to: None, backwards: false };
    let visit = &mut |key: &[u8], value: &[u8]| {
        rows.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    engine.view().scan(column, all, visit).unwrap();
    rows
}

/// Includes leases, tombstones, a large transaction, zero bytes, users, and a compaction without GC.
fn populated_state() -> State {
    let mut state = State::new();
    state.command(command::lease_grant(LeaseGrantRequest { ttl: 60, id: 7 }, std::time::Duration::ZERO));
    state.command(command::lease_grant(LeaseGrantRequest { ttl: 70, id: -8 }, std::time::Duration::ZERO));
    for round in 0..3 {
        for number in 0..40 {
            state.put(&format!("key/{number}"), format!("{round}").as_bytes(), if number == 3 { 7 } else { 0 });
        }
    }
    state.put("a\0b", b"zero", -8);
    state.put("moved", b"1", 7);
    state.put("moved", b"2", 0);
    let key = |key: &'static str, end: &'static str| DeleteRangeRequest {
        key: key.into(),
        range_end: end.into(),
        ..DeleteRangeRequest::default()
    };
    state.command(command::delete_range(key("key/1", "key/2")));
    state.put("key/11", b"again", 0);
    state.command(command::compact(CompactionRequest { revision: 60, physical: false }));
    for change in [
        Change::RoleAdd(AuthRoleAddRequest { name: "root".to_owned() }),
        Change::UserAdd(AuthUserAddRequest {
            name: "root".to_owned(),
            hashed_password: "hash".to_owned(),
            ..AuthUserAddRequest::default()
        }),
        Change::UserGrantRole(AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() }),
        Change::Enable(AuthEnable { token_secret: vec![1; 32].into() }),
    ] {
        state.command(command::auth_change(change));
    }
    state
}

#[test]
fn restored_state_equals_the_original_except_the_token_secret() {
    let state = populated_state();
    let bytes = with_digest(state.file().1);
    let (back, imported) = restored(&bytes);
    assert_eq!(imported.unwrap(), ImportSummary { revision: 126, keys: 32, leases: 2 });
    for column in [Column::Current, Column::History, Column::Versions, Column::Lease, Column::LeaseKey] {
        assert_eq!(rows(back.as_ref(), column), rows(state.engine.as_ref(), column), "{column:?}");
    }
    assert_eq!(RevisionBounds::load(&*back.view()).unwrap(), RevisionBounds::load(&*state.engine.view()).unwrap());
    let auth = holdfast_store::auth::AuthState::load(&*back.view()).unwrap();
    assert_eq!((auth.is_enabled, auth.revision, auth.token_secret.len()), (true, 5, 0), "a revision without tokens");
    let names = |engine: &dyn Engine| rows(engine, Column::Auth).into_iter().map(|row| row.0).collect::<Vec<_>>();
    assert_eq!(names(back.as_ref()), names(state.engine.as_ref()));
    assert_eq!(holdfast_store::auth::user(&*back.view(), "root").unwrap().unwrap().fields.password, "hash");
}

/// The restored state must be the same after GC.
#[test]
fn state_is_restored_from_a_snapshot_taken_after_gc() {
    let state = populated_state();
    loop {
        let step = gc_step(&*state.engine.view(), 10).unwrap();
        state.engine.write(step.batch).unwrap();
        if step.done {
            break;
        }
    }
    let (back, imported) = restored(&with_digest(state.file().1));
    imported.unwrap();
    for revision in 60..=126 {
        let hash = |engine: &dyn Engine| hash_kv(&*engine.view(), Revision(revision)).unwrap();
        assert_eq!(hash(back.as_ref()), hash(state.engine.as_ref()), "at revision {revision}");
    }
    // GC of the restored state must not delete needed rows.
    let before = hash_kv(&*back.view(), Revision(126)).unwrap();
    let step = gc_step(&*back.view(), usize::MAX).unwrap();
    assert!(step.done);
    back.write(step.batch).unwrap();
    assert_eq!(hash_kv(&*back.view(), Revision(126)).unwrap(), before);
}

#[test]
fn multi_level_tree_is_read() {
    let mut state = State::new();
    for number in 0..400 {
        state.put(&format!("{number}"), &[b'v'; 4_000], 0);
    }
    state.put("large", &[b'v'; 600_000], 0);
    let bytes = with_digest(state.file().1);
    let (back, imported) = restored(&bytes);
    assert_eq!(imported.unwrap(), ImportSummary { revision: 402, keys: 401, leases: 0 });
    assert_eq!(rows(back.as_ref(), Column::History), rows(state.engine.as_ref(), Column::History));
    let summary = open(&bytes, DigestCheck::Required).unwrap().summary().unwrap();
    assert_eq!((summary.revision, summary.bytes), (Revision(402), bytes.len() as u64 - 32));
    // The keys, two entries of auth, the cluster version, two of meta, and the origin.
    assert_eq!(summary.entries, 401 + 2 + 1 + 2 + 1);
}

#[test]
fn truncated_or_modified_snapshot_is_rejected_with_the_reason() {
    let bytes = with_digest(populated_state().file().1);
    let rejected = |bytes: &[u8], check: DigestCheck| open(bytes, check).unwrap_err();
    assert!(matches!(rejected(&bytes[..bytes.len() - 1], DigestCheck::Required), SnapshotError::Truncated { .. }));
    for length in [1, 1000, 5 * 512, 5 * 512 + 32] {
        let error = rejected(&vec![0x1f; length], DigestCheck::Required).to_string();
        assert!(error.contains("not an etcd database"), "{error}");
    }
    let database = &bytes[..bytes.len() - 32];
    assert!(matches!(rejected(database, DigestCheck::Required), SnapshotError::NoDigest { .. }));
    assert!(open(database, DigestCheck::Skipped).is_ok());
    let short = &bytes[..bytes.len() - 32 - 4096];
    let error = rejected(short, DigestCheck::Skipped).to_string();
    assert!(error.contains("/saved.db") && error.contains("database truncated"), "{error}");
    for at in [5_000, 40_000, bytes.len() - 40, bytes.len() - 1] {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(matches!(rejected(&changed, DigestCheck::Required), SnapshotError::WrongDigest { .. }), "byte {at}");
    }
    for other in [vec![], vec![0; 512 + 32], b"#!/bin/sh\n".repeat(512)] {
        let message = rejected(&other, DigestCheck::Skipped).to_string();
        assert!(message.contains("not an etcd database"), "{message}");
    }
}

/// Without a digest, corruption may change entries, but must not cause a panic or exhaust memory.
#[test]
fn corrupt_tree_causes_no_panic() {
    let bytes = populated_state().file().1;
    let mut rejected = 0;
    for at in (0..bytes.len()).step_by(11) {
        let mut changed = bytes.clone();
        changed[at] ^= 0xFF;
        let disk = put_file(&changed);
        let read = SnapshotReader::open(&disk, Path::new(PATH), DigestCheck::Skipped).and_then(|file| {
            file.events::<SnapshotError>(&mut |_| Ok(()))?;
            file.leases()?;
            file.auth()?;
            file.users()?;
            file.roles()?;
            file.compacted()?;
            file.summary()
        });
        rejected += usize::from(read.is_err());
    }
    assert!(rejected > 30, "{rejected} were noticed");
}

/// Standard check value.
#[test]
fn checksum_is_crc32c() {
    let mut crc = Crc32c::new();
    crc.add(b"1234");
    crc.add(b"56789");
    assert_eq!(crc.finish(), 0xE306_9283);
}

#[test]
fn counters_that_a_write_would_overflow_are_rejected() {
    let is_read = |main: i64, version| {
        let key = [&main.to_be_bytes()[..], b"_", &[0; 8]].concat();
        decode_event(&key, &mvccpb::KeyValue { version, ..Default::default() }.encode_to_vec()).is_some()
    };
    assert_eq!([is_read(1 << 50, 1 << 50), is_read(i64::MAX, 1), is_read(2, i64::MAX)], [true, false, false]);
}

#[test]
fn invalid_idempotency_records_are_not_restored() {
    let mut state = State::new();
    let key = holdfast_proto::log::Idempotency { key: "a".into(), ttl_s: 60, ..Default::default() };
    let put = command::put(holdfast_proto::etcdserverpb::PutRequest { key: "k".into(), ..Default::default() });
    state.command(holdfast_proto::log::Command { idempotency: Some(key), ..put });
    let records = |state: &State| {
        let (engine, imported) = restored(&with_digest(state.file().1));
        assert_eq!(imported.unwrap().keys, 1);
        rows(&*engine, Column::Idempotency)
    };
    let valid = records(&state);
    assert_eq!(valid.len(), 4, "the totals, the record, its session and its expiry");
    for (key, row) in valid.into_iter().filter(|(_, row)| !row.is_empty()) {
        let write = |row: &[u8]| {
            let mut batch = holdfast_store::storage::Batch::default();
            batch.put(Column::Idempotency, key.clone(), row.to_vec());
            state.engine.write(batch).unwrap();
        };
        write(&row[1..]);
        assert_eq!(records(&state), [], "{}", key.escape_ascii());
        write(&row);
    }
}

#[test]
fn events_are_read_from_any_position_of_a_tree() {
    let mut state = populated_state();
    (0..40).for_each(|number| state.put(&format!("large/{number}"), &[7; 30_000], 0));
    let file = open(&with_digest(state.file().1), DigestCheck::Required).unwrap();
    let read = |from, count| {
        let mut found = Vec::new();
        let visit = &mut |event: SnapshotEvent| {
            found.push(event.rev);
            if found.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        file.events_from(from, visit).map(|()| found).unwrap()
    };
    let all = read(EventRevision::start_of(Revision(0)), usize::MAX);
    assert!(all.len() > 40 && all.iter().any(|rev| rev.sub > 0));
    all.windows(2).for_each(|pair| assert_eq!(read(pair[0], 2), pair));
}

//! Kills real processes while they write. Afterwards, all columns are at the same batch, no older than the last flush.

// These tests need real files and processes.
#![allow(clippy::disallowed_methods)]

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use super::{EngineFixture, EngineKind, batch_in_all_columns, common_number, get, on_all_engines, put, random_bytes};
use crate::storage::{Batch, Column, EngineError};

/// Engine and directory of the child.
const CHILD_KIND: &str = "HOLDFAST_TEST_KILLED_KIND";
const CHILD_DIR: &str = "HOLDFAST_TEST_KILLED_DIR";

/// Flushes before the child is killed.
const FLUSHES: usize = 5;

/// The process to be killed, not a test. Prints each flush, and writes until killed.
#[test]
#[ignore = "a child of a_killed_process_loses_nothing_that_was_flushed"]
fn child_writes_until_killed() {
    let (Ok(kind), Ok(dir)) = (std::env::var(CHILD_KIND), std::env::var(CHILD_DIR)) else { return };
    let kind = EngineKind::ALL.into_iter().find(|k| format!("{k:?}") == kind).unwrap();
    let engine = kind.factory().open(Path::new(&dir)).unwrap();
    let start = common_number(&*engine.view()).map_or(0, |last| last + 1);
    for number in start..u64::MAX {
        let mut batch = batch_in_all_columns(number);
        // Fills memtables, so that RocksDB flushes and compacts by itself.
        batch.put(Column::History, number.to_be_bytes().to_vec(), random_bytes(number, 4096));
        engine.write(batch).unwrap();
        if number % 100 == 99 {
            engine.flush().unwrap();
            writeln!(std::io::stdout(), "flushed {number}").unwrap();
        }
    }
}

/// Returns the last flushed number that the child printed.
fn run_and_kill(fixture: &EngineFixture) -> u64 {
    let (_, module) = module_path!().split_once("::").unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &format!("{module}::child_writes_until_killed"), "--ignored", "--nocapture"])
        .env(CHILD_KIND, format!("{:?}", fixture.kind))
        .env(CHILD_DIR, fixture.path("state"))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let flushed = lines.filter_map(|line| line.unwrap().strip_prefix("flushed ")?.parse().ok());
    let flushed: Vec<u64> = flushed.take(FLUSHES).collect();
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(flushed.len(), FLUSHES, "the child ended by itself");
    flushed[FLUSHES - 1]
}

#[test]
fn killed_process_loses_no_flushed_data() {
    on_all_engines(|fixture| {
        for _ in 0..3 {
            let flushed = run_and_kill(fixture);
            let engine = fixture.open();
            let held = common_number(&*engine.view()).unwrap();
            assert!(held >= flushed, "{:?}: {flushed} was flushed, {held} is held", fixture.kind);
            for number in 0..=held {
                let value = engine.view().get(Column::History, &number.to_be_bytes()).unwrap();
                assert!(value == Some(random_bytes(number, 4096)), "{:?}: {number} of {held}", fixture.kind);
            }
            engine.verify().unwrap();
        }
    });
}

#[test]
fn engine_rejects_writes_after_its_files_are_removed() {
    let fixture = EngineFixture::new(EngineKind::Rocks);
    let engine = fixture.open();
    put(&*engine, Column::Current, "a", "1");
    std::fs::rename(fixture.path("state"), fixture.path("elsewhere")).unwrap();
    let flushed = engine.flush();
    assert!(flushed.is_err());
    let mut batch = Batch::default();
    batch.put(Column::Current, "a", "2");
    let written = engine.write(batch);
    assert!(matches!(written, Err(EngineError::Corrupt { .. })), "{written:?}");
    assert_eq!(get(&*engine, Column::Current, "a").as_deref(), Some("1"));
}

#[test]
fn failed_background_flush_rejects_the_next_write() {
    let fixture = EngineFixture::new(EngineKind::Rocks);
    let engine = fixture.open();
    std::fs::rename(fixture.path("state"), fixture.path("elsewhere")).unwrap();
    // The memtables fill up, RocksDB's own flush fails, and it stops.
    let rejected = (0..10_000).find_map(|number| {
        let mut batch = batch_in_all_columns(number);
        batch.put(Column::History, number.to_be_bytes().to_vec(), random_bytes(number, 4096));
        engine.write(batch).err()
    });
    assert!(matches!(rejected, Some(EngineError::Corrupt { .. })), "{rejected:?}");
}

#[test]
fn database_without_its_current_file_is_rejected() {
    let fixture = EngineFixture::new(EngineKind::Rocks);
    drop(fixture.open());
    std::fs::remove_file(fixture.path("state").join("CURRENT")).unwrap();
    let rejected = fixture.factory.open(&fixture.path("state")).unwrap_err();
    assert!(
        matches!(&rejected, EngineError::Corrupt { detail } if detail.contains("CURRENT is missing")),
        "{rejected}"
    );
}

//! Tests that do not fit into scripts: sizes, threads, full and real disks.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_base::env::{CrashPolicy, Disk, DiskFile, OpenMode, RealDisk};
use holdfast_base::types::Vote;

use super::fixture::{Part, WalFixture};
use super::*;
use crate::wal::meta::META_NAMES;
use crate::wal::{PreallocationStep, WalError, WalReadError};

fn voted(disk: &FaultyDisk) -> Wal {
    let (log, _) = open(disk).unwrap();
    log.save_vote(Vote { term: 1, node: 1, committed: true }).unwrap();
    log
}

fn run_of(from: u64, to: u64, bytes: usize) -> Vec<RawEntry> {
    (from..to).map(|index| entry(1, index, vec![index as u8; bytes])).collect()
}

#[test]
fn entry_larger_than_a_segment_gets_its_own_segment() {
    let disk = FaultyDisk::new(1);
    let log = voted(&disk);
    let entries = [entry(1, 0, "small"), entry(1, 1, vec![1; 5000]), entry(1, 2, "small again")];
    log.append(&entries).unwrap();
    assert_eq!(log.sync().unwrap(), Some(LogId { term: 1, index: 2 }));
    let segments = disk.list(Path::new(DIR)).unwrap().into_iter().filter(|name| name.ends_with(".seg"));
    assert_eq!(segments.count(), 3);
    drop(log);
    disk.crash(CrashPolicy::LoseUnsynced);
    assert_eq!(open(&disk).unwrap().0.read(0..9, usize::MAX).unwrap(), entries);
}

#[test]
fn sizes_count_whole_segment_files() {
    let log = voted(&FaultyDisk::new(1));
    log.append(&run_of(0, 3, 5000)).unwrap();
    log.sync().unwrap();
    let file = log.file_bytes() / 3;
    let limits = [0, file, file + 1, 3 * file];
    assert_eq!(limits.map(|bytes| log.first_within(bytes)), [Some(2), Some(2), Some(1), None]);
    assert_eq!([1, 9].map(|index| log.segment_start(index)), [Some(1), Some(2)]);
}

#[test]
fn bounded_read_returns_at_least_one_entry() {
    let disk = FaultyDisk::new(1);
    let log = voted(&disk);
    log.append(&run_of(0, 6, 50)).unwrap();
    log.sync().unwrap();
    log.append(&run_of(6, 8, 50)).unwrap();
    for (bytes, count) in [(0, 1), (49, 1), (50, 1), (120, 2), (10_000, 8)] {
        assert_eq!(log.read(0..99, bytes).unwrap().len(), count, "{bytes} bytes");
    }
    assert_eq!(log.read(7..99, 9999).unwrap(), run_of(7, 8, 50), "pending entries are read too");
    assert!(log.read(8..99, 9999).unwrap().is_empty() && log.read(3..3, 9999).unwrap().is_empty());
}

#[test]
fn newest_entries_are_read_from_memory() {
    let disk = FaultyDisk::new(1);
    let log = voted(&disk);
    log.append(&run_of(0, 8, 50)).unwrap();
    log.sync().unwrap();
    disk.power_off_after(0);
    // The cache holds 256 bytes: five entries.
    assert_eq!(log.read_cached(3..99, 9999).unwrap(), run_of(3, 8, 50));
    assert_eq!(log.read_cached(3..99, 120).unwrap(), run_of(3, 5, 50));
    assert_eq!(log.read_cached(2..99, 9999), None);
    assert_eq!(log.read(3..99, 9999).unwrap(), run_of(3, 8, 50));
    assert!(log.append(&run_of(8, 9, 50)).is_ok() && log.sync().is_err());
    assert!(matches!(log.read(2..3, 9999), Err(WalReadError::Io { .. }) | Ok(_)));
}

#[test]
fn pending_bytes_are_bounded() {
    let disk = Arc::new(FaultyDisk::new(1));
    let options = WalOptions { pending_bytes_max: 100, ..small() };
    let (log, _) = Wal::open(disk, Path::new(DIR), options, IDENTITY).unwrap();
    log.append(&run_of(0, 1, 500)).unwrap();
    let rejected = log.append(&run_of(1, 2, 1)).unwrap_err();
    assert!(matches!(rejected, WalError::PendingFull { bytes: 501, max: 100 }) && !rejected.is_fatal(), "{rejected}");
    assert_eq!(log.last(), Some(LogId { term: 0, index: 0 }).map(|last| LogId { term: 1, ..last }));
}

#[test]
fn full_disk_delays_the_log_and_loses_nothing() {
    let disk = FaultyDisk::new(1);
    let log = voted(&disk);
    log.append(&run_of(0, 8, 20)).unwrap();
    log.sync().unwrap();
    disk.set_capacity_bytes(8000);
    log.append(&run_of(8, 20, 20)).unwrap();
    for _ in 0..3 {
        let error = log.sync().unwrap_err();
        assert!(matches!(&error, WalError::NoSpace { .. }) && !error.is_fatal(), "{error}");
    }
    log.save_vote(Vote { term: 9, node: 1, committed: false }).unwrap();
    let crashed = disk.copy(2);
    crashed.clear_faults();
    crashed.crash(CrashPolicy::LoseUnsynced);
    assert_eq!(open(&crashed).unwrap().0.read(0..99, usize::MAX).unwrap(), run_of(0, 8, 20));
    disk.clear_faults();
    log.sync().unwrap();
    assert_eq!(log.read(0..99, usize::MAX).unwrap(), run_of(0, 20, 20));
    drop(log);
    disk.crash(CrashPolicy::LoseUnsynced);
    assert_eq!(open(&disk).unwrap().0.read(0..99, usize::MAX).unwrap(), run_of(0, 20, 20));
}

#[test]
fn purge_frees_space_on_a_full_disk() {
    let disk = FaultyDisk::new(1);
    let log = voted(&disk);
    log.append(&run_of(0, 16, 20)).unwrap();
    log.sync().unwrap();
    disk.set_capacity_bytes(disk.used_bytes());
    log.append(&run_of(16, 20, 20)).unwrap();
    assert!(matches!(log.sync(), Err(WalError::NoSpace { .. })));
    log.purge(LogId { term: 1, index: 9 }).unwrap();
    log.sync().unwrap();
    assert_eq!(log.read(10..99, usize::MAX).unwrap(), run_of(10, 20, 20));

    // Covered entries need no space.
    disk.set_capacity_bytes(disk.used_bytes());
    log.append(&run_of(20, 40, 20)).unwrap();
    assert!(matches!(log.sync(), Err(WalError::NoSpace { .. })));
    assert!(matches!(log.purge(LogId { term: 1, index: 30 }), Err(WalError::NoSpace { .. })), "31 is still wanted");
    log.purge(LogId { term: 1, index: 50 }).unwrap();
    assert_eq!((log.first(), log.purged()), (None, Some(LogId { term: 1, index: 50 })));
    log.append(&run_of(51, 52, 20)).unwrap();
    log.sync().unwrap();
}

#[test]
fn reserve_is_the_space_already_allocated() {
    let disk = FaultyDisk::new(1);
    let log = voted(&disk);
    assert!(log.has_reserve_for(1, 1), "there is space for a segment");
    disk.set_free_bytes(Path::new(DIR), 0);
    assert!(!log.has_reserve_for(1, 1), "no segment exists");
    log.append(&run_of(0, 7, 20)).unwrap();
    log.sync().unwrap();
    assert!(log.has_reserve_for(1, 20) && !log.has_reserve_for(2, 20) && !log.has_reserve_for(1, 500));
    disk.set_free_bytes(Path::new(DIR), u64::MAX);
    while log.preallocate_next().unwrap() != PreallocationStep::Done {}
    disk.set_free_bytes(Path::new(DIR), 0);
    assert!(log.has_reserve_for(8, 20) && !log.has_reserve_for(9, 20) && !log.has_reserve_for(1, 600));
    drop(log);
    let log = voted(&disk);
    while log.preallocate_next().unwrap() != PreallocationStep::Done {}
    assert!(log.has_reserve_for(8, 20), "the disk would not give it back after a restart");
    disk.report_copy_on_write();
    assert!(!log.has_reserve_for(1, 1), "each write needs new blocks");
    disk.set_free_bytes(Path::new(DIR), 32 << 20);
    assert!(log.has_reserve_for(8, 20));
}

/// A log with this many purged segments, and a handle of its own for each of their files.
fn with_purged_segments(disk: &FaultyDisk, count: u64) -> (Wal, Vec<Arc<dyn DiskFile>>) {
    let log = voted(disk);
    log.append(&run_of(0, 8 * count + 1, 20)).unwrap();
    log.sync().unwrap();
    log.purge_entries(LogId { term: 1, index: 8 * count - 1 }).unwrap();
    let files: Vec<_> =
        log.purged_segments.lock().iter().map(|it| disk.open(&it.path, OpenMode::Read).unwrap()).collect();
    assert_eq!(files.len() as u64, count);
    (log, files)
}

#[test]
fn purged_segment_is_removed_at_once_and_freed_in_steps() {
    let disk = FaultyDisk::new(1);
    let (log, files) = with_purged_segments(&disk, 1);
    let mut lengths = vec![files[0].len().unwrap()];
    while log.reclaim_step().unwrap() {
        assert!(!files[0].has_name().unwrap());
        lengths.push(files[0].len().unwrap());
    }
    lengths.push(0);
    assert!(lengths.windows(2).all(|pair| pair[0] - pair[1] <= lengths[0] / 50), "{lengths:?}");
}

#[test]
fn purged_segments_are_freed_at_once_if_there_are_many_or_space_is_short() {
    let disk = FaultyDisk::new(1);
    let (log, _) = with_purged_segments(&disk, 40);
    let before = disk.used_bytes();
    assert!(log.reclaim_step().unwrap());
    assert!((before / 4..before / 2).contains(&disk.used_bytes()), "{} of {before}", disk.used_bytes());
    disk.set_free_bytes(Path::new(DIR), 500 << 20);
    assert!(!log.reclaim_step().unwrap());
    assert!(disk.used_bytes() < before / 8);
}

#[test]
fn purged_segment_stays_whole_for_a_reader_or_under_another_name() {
    let disk = FaultyDisk::new(1);
    let log = voted(&disk);
    log.append(&run_of(0, 9, 20)).unwrap();
    log.sync().unwrap();
    let read = Arc::clone(&log.shared.read().segments[0].segment);
    let length = read.file.len().unwrap();
    assert!(!crate::wal::reclaim::shrink(read.file.as_ref(), 1).unwrap());
    log.purge_entries(LogId { term: 1, index: 7 }).unwrap();
    while log.reclaim_step().unwrap() {}
    assert_eq!((read.file.has_name().unwrap(), read.file.len().unwrap()), (false, length));
}

#[test]
fn failed_step_or_purge_for_space_frees_the_rest() {
    let interruptions: [fn(&FaultyDisk, &Wal); 2] =
        [|disk, _| disk.fail_next_sync(), |_, log| log.purge(LogId { term: 1, index: 7 }).unwrap()];
    for interrupt in interruptions {
        let disk = FaultyDisk::new(1);
        let (log, _) = with_purged_segments(&disk, 1);
        assert!(log.reclaim_step().unwrap());
        interrupt(&disk, &log);
        assert!(!log.reclaim_step().unwrap());
    }
}

#[test]
fn power_loss_between_steps_leaves_no_short_segment() {
    for changes in 0..8 {
        let disk = FaultyDisk::new(changes);
        let (log, files) = with_purged_segments(&disk, 1);
        let (path, length) = (log.purged_segments.lock()[0].path.clone(), files[0].len().unwrap());
        disk.power_off_after(changes);
        while log.reclaim_step().unwrap_or(false) {}
        disk.crash(CrashPolicy::LoseUnsynced);
        assert!(disk.open(&path, OpenMode::Read).ok().is_none_or(|file| file.len().unwrap() == length));
        assert_eq!(open(&disk).unwrap().0.read(8..9, usize::MAX).unwrap(), run_of(8, 9, 20));
    }
}

#[test]
fn unfinished_spare_becomes_a_segment_only_if_it_is_new() {
    let (disk, spare) = (FaultyDisk::new(1), Path::new(DIR).join("spare"));
    let options = WalOptions { data_bytes: 5 << 20, ..small() };
    let open = || Wal::open(Arc::new(disk.clone()), Path::new(DIR), options.clone(), IDENTITY).unwrap().0;
    let fill_segment = |log: &Wal, first| {
        log.append(&run_of(first, first + 8, 100_000)).unwrap();
        log.sync().unwrap();
    };
    let log = open();
    log.save_vote(Vote { term: 1, node: 1, committed: true }).unwrap();
    assert_eq!(log.preallocate_next().unwrap(), PreallocationStep::More);
    fill_segment(&log, 0);
    assert!(!disk.exists(&spare).unwrap());
    assert_eq!(log.preallocate_next().unwrap(), PreallocationStep::More);
    disk.set_free_bytes(Path::new(DIR), 0);
    assert_eq!(log.preallocate_next().unwrap(), PreallocationStep::Urgent, "it is the reserve");
    disk.set_free_bytes(Path::new(DIR), u64::MAX);
    drop(log);
    let log = open();
    assert_eq!(log.preallocate_next().unwrap(), PreallocationStep::Urgent);
    fill_segment(&log, 8);
    assert!(disk.exists(&spare).unwrap(), "the content of an old file is unknown");
    assert_eq!(log.read(0..16, usize::MAX).unwrap(), run_of(0, 16, 100_000));
}

#[test]
fn log_works_without_space_for_preallocation() {
    let disk = FaultyDisk::new(1);
    let log = voted(&disk);
    log.append(&run_of(0, 2, 20)).unwrap();
    log.sync().unwrap();
    disk.set_capacity_bytes(7000);
    assert!(log.preallocate_next().is_err());
    log.append(&run_of(2, 4, 20)).unwrap();
    log.sync().unwrap();
    disk.clear_faults();
    assert_eq!(log.preallocate_next().unwrap(), PreallocationStep::Done);
}

/// Preparing the next spare must not touch the file that rotation renames. Threads interleave at random: one seed in
/// three finds the bug.
#[test]
fn segment_renamed_from_a_spare_is_not_preallocated_again() {
    (1..=6).for_each(rotate_while_spares_are_prepared);
}

#[allow(clippy::disallowed_methods, reason = "the log is plain synchronous code, and so is its test")]
fn rotate_while_spares_are_prepared(seed: u64) {
    const ENTRIES: u64 = 2000;
    let disk = FaultyDisk::new(seed);
    let log = voted(&disk);
    let done = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                // Fails when the log has failed, which the writer reports.
                let _rejected = log.preallocate_next();
            }
        });
        let write = |index: u64| {
            log.append(&run_of(index, index + 1, 20))?;
            log.sync().map(drop)
        };
        let written = (0..ENTRIES).try_for_each(write);
        done.store(true, Ordering::Relaxed);
        written
    });
    written.unwrap();
    drop(log);
    disk.crash(CrashPolicy::LoseUnsynced);
    assert_eq!(open(&disk).unwrap().0.read(0..ENTRIES, usize::MAX).unwrap(), run_of(0, ENTRIES, 20));
}

/// The meta record keeps only sixteen truncations, so truncated data must be erased too.
#[test]
fn truncated_entries_never_return() {
    let disk = FaultyDisk::new(1);
    let mut fixture = WalFixture::on(disk.clone());
    fixture.open().unwrap();
    fixture.log().save_vote(Vote { term: 1, node: 1, committed: true }).unwrap();
    fixture.log().append(&run_of(0, 7, 20)).unwrap();
    fixture.log().sync().unwrap();
    fixture.locate_entries();
    fixture.log().truncate_after(Some(LogId { term: 1, index: 2 })).unwrap();
    fixture.close();
    disk.crash(CrashPolicy::LoseUnsynced);
    for index in 3..7 {
        assert!(
            fixture.bytes(&fixture.location(index, Part::IndexRecord)).iter().all(|byte| *byte == 0),
            "index record {index}"
        );
    }
    assert!(fixture.bytes(&fixture.location(3, Part::Head)).iter().all(|byte| *byte == 0), "the end is marked");
    assert_eq!(open(&disk).unwrap().0.read(0..9, usize::MAX).unwrap(), run_of(0, 3, 20));
}

#[test]
fn files_of_purged_entries_are_removed_later_or_at_the_next_start() {
    let disk = FaultyDisk::new(1);
    let log = voted(&disk);
    log.append(&run_of(0, 30, 20)).unwrap();
    log.sync().unwrap();
    let segments = |disk: &FaultyDisk| {
        disk.list(Path::new(DIR)).unwrap().into_iter().filter(|name| name.ends_with(".seg")).count()
    };
    let before = segments(&disk);
    log.purge_entries(LogId { term: 1, index: 19 }).unwrap();
    assert_eq!((log.first().unwrap().index, segments(&disk)), (20, before));

    let crashed = disk.copy(1);
    crashed.crash(CrashPolicy::LoseUnsynced);
    assert_eq!(open(&crashed).unwrap().0.read(20..99, usize::MAX).unwrap(), run_of(20, 30, 20));
    log.reclaim_step().unwrap();
    assert!(segments(&disk) < before);
    assert_eq!(segments(&crashed), segments(&disk));
    assert_eq!(log.read(20..99, usize::MAX).unwrap(), run_of(20, 30, 20));
}

/// Readers never see partial frames, truncated entries or purged segments.
#[test]
#[allow(clippy::disallowed_methods, reason = "the log is plain synchronous code, and so is its test")]
fn readers_run_concurrently_with_the_writer() {
    let disk = FaultyDisk::new(1);
    let log = voted(&disk);
    log.append(&run_of(0, 1, 20)).unwrap();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let first = log.first().map_or(0, |first| first.index);
                    match log.read(first..u64::MAX, 4000) {
                        Ok(entries) => {
                            for entry in entries {
                                assert!(entry.payload.iter().all(|byte| *byte == entry.log_id.index as u8));
                            }
                        }
                        Err(WalReadError::Purged { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
            });
        }
        for round in 0..400_u64 {
            let next = log.last().map_or(0, |last| last.index + 1);
            log.append(&run_of(next, next + 3 + round % 3, 30 + round as usize % 60)).unwrap();
            log.sync().unwrap();
            let last = log.last().unwrap();
            match round % 5 {
                3 => log.truncate_after(log.log_id_at(last.index - 2)).unwrap(),
                4 => log.purge(log.log_id_at(last.index - 4).unwrap()).unwrap(),
                _ => {}
            }
        }
        stop.store(true, Ordering::Relaxed);
    });
    assert!(log.corrupt_entries().is_empty());
}

#[test]
fn log_works_on_a_real_disk() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("member/log");
    let open = || Wal::open(Arc::new(RealDisk), &dir, small(), IDENTITY);
    let (log, _) = open().unwrap();
    log.save_vote(Vote { term: 1, node: 1, committed: true }).unwrap();
    log.append(&run_of(0, 30, 40)).unwrap();
    assert_eq!(log.preallocate_next().unwrap(), PreallocationStep::Done);
    RealDisk.open(&dir.join("0.new"), OpenMode::CreateNew).unwrap();
    log.sync().unwrap();
    log.truncate_after(Some(LogId { term: 1, index: 20 })).unwrap();
    log.purge(LogId { term: 1, index: 9 }).unwrap();
    drop(log);
    let (log, opened) = open().unwrap();
    assert_eq!(opened.repairs, Vec::<String>::new());
    assert_eq!(log.read(10..99, usize::MAX).unwrap(), run_of(10, 21, 40));
    let names = RealDisk.list(&dir).unwrap();
    assert_eq!(names.iter().filter(|name| name.starts_with("meta.")).count(), 2);
    assert!(!names.iter().any(|name| name.ends_with(".new")), "{names:?}");
}

/// Earlier versions wrote both copies at the beginning of their files.
#[test]
fn second_vote_without_a_hole_is_replaced() {
    let disk = FaultyDisk::new(1);
    let vote = Vote { term: 3, node: 2, committed: true };
    open(&disk).unwrap().0.save_vote(vote).unwrap();
    let [first, second] = META_NAMES.map(|name| Path::new(DIR).join(name));
    disk.write_durable(&second, &disk.contents(&first).unwrap());
    let (log, report) = open(&disk).unwrap();
    assert_eq!((log.vote(), report.repairs.len()), (Some(vote), 1));
    drop(log);
    disk.delete(&first);
    assert_eq!(open(&disk).unwrap().0.vote(), Some(vote));
}

/// Each member of a cluster loses other chunks of all its files. One copy of the vote is always left.
#[test]
fn no_pattern_of_lost_chunks_takes_both_votes() {
    let whole = FaultyDisk::new(1);
    let vote = Vote { term: 3, node: 2, committed: true };
    open(&whole).unwrap().0.save_vote(vote).unwrap();
    for (members, chunk_bytes) in [(3, 4096), (3, 65_536), (3, 1 << 20), (5, 4096), (5, 65_536), (5, 1 << 20)] {
        for member in 0..members {
            let disk = whole.copy(1);
            for path in META_NAMES.map(|name| Path::new(DIR).join(name)) {
                let length = disk.contents(&path).unwrap().len() as u64;
                let chunks = (member * chunk_bytes..length).step_by((members * chunk_bytes) as usize);
                chunks.for_each(|start| disk.zero(&path, start..start + chunk_bytes));
            }
            let (log, _) = open(&disk).unwrap_or_else(|error| panic!("{member} of {members}, {chunk_bytes}: {error}"));
            assert_eq!(log.vote(), Some(vote));
        }
    }
}

#[cfg(debug_assertions)]
#[test]
fn sync_does_not_wait_for_entries_that_arrive_meanwhile() {
    use holdfast_base::env::safety_events::{SafetyEvent, set_listener};

    let mut fixture = super::fixture::WalFixture::new();
    fixture.open().unwrap();
    let log = std::rc::Rc::new(fixture.log.take().unwrap());
    log.append(&[entry(1, 0, "first")]).unwrap();
    let appender = std::rc::Rc::clone(&log);
    set_listener(Some(Box::new(move |_member, event| {
        if let SafetyEvent::Appended { log_id: LogId { index: index @ ..5, .. }, .. } = event {
            appender.append(&[entry(1, index + 1, "next")]).unwrap();
        }
    })));
    let durable = [(); 2].map(|()| log.sync().unwrap().map(|last| last.index));
    set_listener(None);
    assert_eq!(durable, [Some(0), Some(1)]);
}

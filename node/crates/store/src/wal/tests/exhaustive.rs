//! All ways to damage four entries, like CTRL's exhaustive check (FAST'18), and random corruption of all files.

use holdfast_base::env::{CrashPolicy, Disk};
use holdfast_base::types::Vote;

use super::fixture::{Corruption, FileRange, Part, WalFixture};
use super::*;
use crate::wal::meta::{META_NAMES, META_OFFSETS};
use crate::wal::{CorruptEntry, WalReadError};

/// The damage to one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    None,
    Payload,
    Head,
    IndexRecord,
    Both,
}

const DAMAGES: [Damage; 5] = [Damage::None, Damage::Payload, Damage::Head, Damage::IndexRecord, Damage::Both];

impl Damage {
    fn keeps_index_record(self) -> bool {
        !matches!(self, Damage::IndexRecord | Damage::Both)
    }

    fn keeps_frame(self) -> bool {
        matches!(self, Damage::None | Damage::IndexRecord)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writing {
    /// Synced one by one: entry `i` proves that earlier ones were durable.
    OneByOne,
    /// Synced together: only an index record proves that.
    OneBatch,
}

/// Length and corrupt entries, or none if opening must fail.
type Outcome = Option<(usize, Vec<usize>)>;

/// The expected result. `zeroed`: the damage looks like unwritten space.
fn model(terms: [u64; 4], damage: [Damage; 4], writing: Writing, zeroed: bool) -> Outcome {
    let frame = |i: usize| damage.get(i).is_some_and(|damage| damage.keeps_frame());
    let index_record = |i: usize| damage.get(i).is_some_and(|damage| damage.keeps_index_record());
    let mut known = [false; 4];
    for i in 0..4 {
        let tied = i == 0 || known[i - 1] || index_record(i + 1) || frame(i + 1);
        known[i] = index_record(i) || (frame(i) && tied);
    }
    let indexed = (0..4).filter(|i| index_record(*i)).max().map_or(0, |last| last + 1);
    let survivors = (0..4).filter(|i| frame(*i) && writing == Writing::OneByOne);
    let durable = survivors.max().unwrap_or(0).max(indexed);
    let end = (durable..4).find(|i| zeroed && !known[*i]).unwrap_or(4);
    for i in (0..end).filter(|i| !known[*i]) {
        let before = (0..i).rev().find(|j| known[*j]);
        let after = (i..end).find(|j| known[*j])?;
        let first_lost = before.map_or(0, |before| before + 1);
        // The next entry knows where its term began. The one before it must be the direct predecessor.
        let began = terms.iter().position(|term| *term == terms[after]).unwrap_or(after);
        let is_adjacent = before.is_some_and(|before| terms[before] + 1 >= terms[after]);
        if began > first_lost && !is_adjacent {
            return None;
        }
    }
    Some((end, (0..end).filter(|i| !frame(*i) || !known[*i]).collect()))
}

fn written(terms: [u64; 4], writing: Writing) -> WalFixture {
    let mut fixture = WalFixture::new();
    fixture.open().unwrap();
    let log = fixture.log();
    log.save_vote(Vote { term: terms[3], node: 1, committed: true }).unwrap();
    for (index, term) in terms.into_iter().enumerate() {
        log.append(&[entry(term, index as u64, format!("entry {index}"))]).unwrap();
        if writing == Writing::OneByOne {
            log.sync().unwrap();
        }
    }
    log.sync().unwrap();
    fixture.close();
    fixture.disk.kill();
    fixture
}

fn apply_damage(fixture: &WalFixture, corruption: Corruption, damage: [Damage; 4]) {
    for (index, damage) in damage.into_iter().enumerate() {
        let parts: &[Part] = match damage {
            Damage::None => &[],
            Damage::Payload => &[Part::Payload],
            Damage::Head => &[Part::Head],
            Damage::IndexRecord => &[Part::IndexRecord],
            Damage::Both => &[Part::IndexRecord, Part::Frame],
        };
        for part in parts {
            fixture.corrupt(corruption, &fixture.location(index as u64, *part));
        }
    }
}

#[test]
fn every_damage_to_four_entries_is_recovered_as_modelled() {
    let mut kinds = [0; 3];
    for terms in [[1, 1, 1, 1], [1, 1, 2, 2], [1, 2, 2, 3], [1, 2, 3, 4]] {
        for writing in [Writing::OneByOne, Writing::OneBatch] {
            let fixture = written(terms, writing);
            let whole = fixture.disk.copy(1);
            let mut fixture = fixture;
            for pattern in 0..625_usize {
                let damage = std::array::from_fn(|i| DAMAGES[pattern / 5_usize.pow(i as u32) % 5]);
                for corruption in [Corruption::Flip, Corruption::Zero] {
                    fixture.disk = whole.copy(1);
                    apply_damage(&fixture, corruption, damage);
                    let expected = model(terms, damage, writing, corruption == Corruption::Zero);
                    let found: Outcome = open(&fixture.disk).ok().map(|(log, opened)| {
                        let corrupt_entries =
                            opened.corrupt_entries.iter().map(|corrupt_entry| corrupt_entry.index as usize).collect();
                        (log.last().map_or(0, |last| last.index as usize + 1), corrupt_entries)
                    });
                    assert_eq!(found, expected, "terms {terms:?}, {writing:?}, {corruption:?}, {damage:?}");
                    kinds[match &found {
                        None => 0,
                        Some((4, corrupt_ids)) if corrupt_ids.is_empty() => 1,
                        Some(_) => 2,
                    }] += 1;
                }
            }
        }
    }
    assert_eq!(kinds.iter().sum::<i32>(), 10_000);
    assert!(kinds.iter().all(|count| *count > 100), "rejected, whole, partly: {kinds:?}");
}

/// A longer log, and its expected entries.
fn long_log() -> (WalFixture, Vec<RawEntry>) {
    let mut fixture = WalFixture::new();
    fixture.open().unwrap();
    let log = fixture.log();
    let mut entries = Vec::new();
    for index in 0..40_u64 {
        let term = 1 + index / 13;
        log.save_vote(Vote { term, node: 1, committed: true }).unwrap();
        entries.push(entry(term, index, vec![index as u8 + 1; 10 + (index as usize * 37) % 120]));
        log.append(&entries[index as usize..]).unwrap();
        if index % 3 == 0 {
            log.sync().unwrap();
        }
    }
    log.sync().unwrap();
    fixture.close();
    fixture.disk.kill();
    (fixture, entries)
}

/// After one fault, no wrong data is read, no acknowledged entry is lost, and peers can repair everything.
fn check_after_fault(disk: &FaultyDisk, entries: &[RawEntry], fault: &str) -> bool {
    let (log, opened) = match open(disk) {
        Ok(opened) => opened,
        Err(open_error) => {
            let text = open_error.to_string();
            assert!(text.contains("/log") && text.contains(": "), "{fault}: {text}");
            println!("{fault}: {text}");
            return false;
        }
    };
    assert_eq!(log.last(), entries.last().map(|entry| entry.log_id), "{fault}: {opened:?}");
    for expected in entries {
        let index = expected.log_id.index;
        match log.read(index..index + 1, usize::MAX) {
            Ok(found) => assert_eq!(found, std::slice::from_ref(expected), "{fault}"),
            Err(WalReadError::CorruptEntry { log_id }) => {
                assert_eq!(log_id, expected.log_id, "{fault}");
                assert!(opened.corrupt_entries.contains(&CorruptEntry { term: log_id.term, index }), "{fault}");
            }
            Err(other) => panic!("{fault}: {other}"),
        }
    }
    for corrupt_entry in log.corrupt_entries() {
        log.restore_entry(&entries[corrupt_entry.index as usize]).unwrap_or_else(|error| panic!("{fault}: {error}"));
    }
    assert_eq!(log.read(0..99, usize::MAX).unwrap(), entries, "{fault}");
    drop(log);
    disk.crash(CrashPolicy::LoseUnsynced);
    let (log, again) = open(disk).unwrap_or_else(|error| panic!("{fault}, filled: {error}"));
    assert_eq!(
        (again.corrupt_entries, log.read(0..99, usize::MAX).unwrap()),
        (vec![], entries.to_vec()),
        "{fault}, filled"
    );
    true
}

/// Before the second copy of the meta record.
fn is_in_hole(name: &str, offset: u64) -> bool {
    name == META_NAMES[1] && offset < META_OFFSETS[1]
}

#[test]
fn any_single_corrupt_sector_loses_nothing() {
    let (fixture, entries) = long_log();
    let (mut recovered, mut rejected) = (0, 0);
    for name in fixture.disk.list(Path::new(DIR)).unwrap() {
        let path = Path::new(DIR).join(&name);
        let sectors = fixture.disk.contents(&path).unwrap().len().div_ceil(512) as u64;
        for sector in (0..sectors).filter(|sector| *sector == 0 || !is_in_hole(&name, sector * 512)) {
            for corruption in [Corruption::Flip, Corruption::Zero, Corruption::Random, Corruption::Unreadable] {
                let disk = fixture.disk.copy(sector);
                let length = fixture.disk.contents(&path).unwrap().len() as u64;
                let range = sector * 512..((sector + 1) * 512).min(length);
                let victim = WalFixture::on(disk.copy(sector));
                victim.corrupt(corruption, &FileRange { path: path.clone(), range });
                if check_after_fault(&victim.disk, &entries, &format!("{name}, sector {sector}, {corruption:?}")) {
                    recovered += 1;
                } else {
                    rejected += 1;
                }
            }
        }
    }
    assert_eq!(rejected, 0, "of {recovered}");
}

/// Missing or resized files are repaired or reported, but never lose entries silently.
#[test]
fn missing_or_truncated_files_never_lose_entries_silently() {
    let (fixture, entries) = long_log();
    let (mut recovered, mut rejected) = (0, 0);
    for name in fixture.disk.list(Path::new(DIR)).unwrap() {
        let path = Path::new(DIR).join(&name);
        let length = fixture.disk.contents(&path).unwrap().len() as u64;
        let lengths = (0..=length + 1024).step_by(61).filter(|bytes| !is_in_hole(&name, *bytes)).map(Some);
        for cut in lengths.chain([None]) {
            let disk = fixture.disk.copy(1);
            match cut {
                Some(bytes) => disk.resize(&path, bytes),
                None => disk.delete(&path),
            }
            if check_after_fault(&disk, &entries, &format!("{name} with {cut:?} bytes")) {
                recovered += 1;
            } else {
                rejected += 1;
            }
        }
    }
    assert!(recovered > 200 && rejected > 20, "{recovered} recovered, {rejected} rejected");
}

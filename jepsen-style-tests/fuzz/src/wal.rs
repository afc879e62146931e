//! Recovery of the Raft log, after any history, a crash, and damage to its files.
//!
//! Recovery may fail or report corrupt entries, but must never return an entry that was not written.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use holdfast_base::env::{CrashPolicy, Disk as _, FaultyDisk};
use holdfast_base::types::{ClusterId, LogId, MemberId, Vote};
use holdfast_store::wal::{RawEntry, Wal, WalIdentity, WalOptions};

use crate::input::Input;

const STEPS_MAX: usize = 48;
const SLOTS: u32 = 8;
const SEGMENT_HEADER_BYTES: usize = 4096;
const INDEX_RECORD_BYTES: usize = 64;

fn open(disk: &FaultyDisk) -> Option<Wal> {
    let options = WalOptions { slots: SLOTS, data_bytes: 1024, cache_bytes_max: 0, ..WalOptions::default() };
    let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
    Wal::open(Arc::new(disk.clone()), Path::new("/log"), options, identity).ok().map(|(log, _)| log)
}

pub fn check(input: &mut Input<'_>) {
    let disk = FaultyDisk::new(input.byte().into());
    let written = write_history(&open(&disk).expect("an empty log"), input);
    disk.crash(input.choose(&CrashPolicy::ALL));
    let mut is_forged = false;
    for _ in 0..input.below(8) {
        let path = Path::new("/log").join(input.choose(&disk.list(Path::new("/log")).expect("the directory")));
        let mut bytes = disk.contents(&path).expect("a file");
        input.damage(&mut bytes);
        if input.byte() > 200 {
            is_forged = true;
            forge_checksums(&mut bytes);
        }
        disk.write_durable(&path, &bytes);
    }
    // Again, because recovery writes its repairs.
    for _ in 0..2 {
        let Some(log) = open(&disk) else { return };
        let (Some(first), Some(last)) = (log.first(), log.last()) else { continue };
        for index in (first.index..=last.index).take(2 * STEPS_MAX) {
            for entry in log.read(index..index.saturating_add(1), usize::MAX).unwrap_or_default() {
                let (LogId { term, index }, payload) = (entry.log_id, entry.payload.to_vec());
                assert!(is_forged || written.contains(&(term, index, payload)), "never written: {entry:?}");
            }
        }
    }
}

/// Returns term, index and payload of every entry that was appended.
fn write_history(log: &Wal, input: &mut Input<'_>) -> BTreeSet<(u64, u64, Vec<u8>)> {
    let (mut written, mut term) = (BTreeSet::new(), 1);
    let vote = |term| log.save_vote(Vote { term, node: 1, committed: true }).expect("a vote");
    vote(term);
    for _ in 0..input.below(STEPS_MAX) {
        let synced = log.first().zip(log.last_synced()).filter(|(first, last)| first.index <= last.index);
        let any_synced = |choice: u8| {
            let (first, last) = synced?;
            log.log_id_at(first.index + u64::from(choice) % (last.index - first.index + 1))
        };
        match input.below(8) {
            0..4 => {
                let index = log.last().or(log.purged()).map_or(0, |last| last.index + 1);
                let payload = vec![input.byte(); input.choose(&[0, 5, 100, 1500])];
                written.insert((term, index, payload.clone()));
                let entry = RawEntry { log_id: LogId { term, index }, kind: 1, payload: payload.into() };
                log.append(&[entry]).expect("an append");
            }
            4 | 5 => drop(log.sync().expect("a sync")),
            6 => {
                term += 1;
                vote(term);
                any_synced(input.byte()).into_iter().for_each(|last| log.truncate_after(Some(last)).expect("a cut"));
            }
            _ => any_synced(input.byte()).into_iter().for_each(|upto| log.purge(upto).expect("a purge")),
        }
    }
    written
}

/// Makes the record at the start of a file and the index records of a segment valid, whatever they contain.
fn forge_checksums(file: &mut [u8]) {
    let payload_bytes = file.get(12..16).map_or(0, |it| u32::from_le_bytes(it.try_into().expect("four bytes")));
    let slot = |slot| (SEGMENT_HEADER_BYTES + slot * INDEX_RECORD_BYTES, INDEX_RECORD_BYTES - 4);
    for (start, length) in (0..SLOTS as usize).map(slot).chain([(0, 16 + payload_bytes as usize)]) {
        if let Some(record) = file.get_mut(start..start + length + 4).filter(|it| it.iter().any(|byte| *byte != 0)) {
            let (content, checksum) = record.split_at_mut(length);
            checksum.copy_from_slice(&crc32fast::hash(content).to_le_bytes());
        }
    }
}

//! Restores corrupt log entries from the logs of other members.
//!
//! Needs no leader, because term and index identify the content of an entry, committed or not. So members whose logs
//! are corrupt in different places repair one another, and can then elect a leader.
//!
//! An entry that no member can restore is dropped only if it was certainly never committed: `inquiry.rs` queries the
//! voters, and `copies.rs` decides. A model checker tests this rule, in `node/tests/log_repair`.

pub(super) mod copies;
pub(super) mod inquiry;
pub(super) mod witness;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::env::{Disk, sometimes};
use holdfast_base::metrics::RepairMetrics;
use holdfast_base::rt;
use holdfast_base::types::{LogId, MemberId};
use holdfast_proto::peer;
use holdfast_store::wal::{self, RawEntry, RestoreEntryError, SalvagedEntries, Wal};
use tonic::Status;

use crate::apply::CorruptEntries;
use crate::raft::{PeerPool, Purpose};

/// Entries in one request.
const ENTRIES_MAX: usize = 256;
/// Terms in one response: more than a segment has entries.
const TERMS_MAX: u64 = 1 << 20;
/// Size at which a response ends. A single larger entry is still sent.
const BYTES_MAX: usize = 1024 * 1024;
/// Time for a peer to read the entries from its disk and send them.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Restores what `member` has of the corrupt entries. Returns their number.
pub async fn restore_from(
    peers: &PeerPool,
    member: u64,
    log: &Arc<Wal>,
    corrupt_entries: &CorruptEntries,
    metrics: &RepairMetrics,
) -> Result<usize, Status> {
    let mut restored = 0;
    let result = restore_counting(peers, member, log, corrupt_entries, metrics, &mut restored).await;
    if restored > 0 {
        let (peer_id, peer_name) = (MemberId(member), peers.name_of(MemberId(member)));
        let doc = "docs/runbooks/corruption.md#raft-log";
        tracing::warn!(event = "repair", entries = restored, %peer_id, peer_name, doc, "raft log repaired");
    }
    result.map(|()| restored)
}

/// `restored` also counts the entries before an error.
async fn restore_counting(
    peers: &PeerPool,
    member: u64,
    log: &Arc<Wal>,
    corrupt_entries: &CorruptEntries,
    metrics: &RepairMetrics,
    restored: &mut usize,
) -> Result<(), Status> {
    for mut wanted in corrupt_entries.list().chunks(ENTRIES_MAX).map(<[LogId]>::to_vec) {
        while !wanted.is_empty() {
            let received = fetch(peers, member, &wanted).await?;
            let all = || received.whole.iter().chain(&received.unlinked);
            metrics.received_bytes.inc_by(all().map(|entry| entry.payload.len() as u64).sum());
            let before = wanted.len();
            wanted.retain(|log_id| all().all(|entry| entry.log_id != *log_id));
            if wanted.len() == before {
                break;
            }
            let (log, corrupt_entries) = (Arc::clone(log), corrupt_entries.clone());
            let written = rt::spawn_blocking(move || restore(&log, &corrupt_entries, &received)).await?;
            metrics.entries.inc_by(written as u64);
            *restored += written;
        }
    }
    Ok(())
}

async fn fetch(peers: &PeerPool, member: u64, wanted: &[LogId]) -> Result<SalvagedEntries, Status> {
    let mut client = peers.repair_client(member, Purpose::Snapshot)?;
    let request = peer::FetchEntriesRequest {
        envelope: Some(peers.envelope(member)),
        wanted: wanted.iter().map(|log_id| peer::LogId { term: log_id.term, index: log_id.index }).collect(),
    };
    let response = rt::timeout(TIMEOUT, Box::pin(client.fetch_entries(request)))
        .await
        .map_err(|_elapsed| Status::deadline_exceeded("log entries timed out"))??;
    response_from_wire(response.into_inner())
}

fn response_from_wire(response: peer::FetchEntriesResponse) -> Result<SalvagedEntries, Status> {
    let convert = |entries: Vec<peer::StoredEntry>| entries.into_iter().map(from_wire).collect::<Result<_, _>>();
    Ok(SalvagedEntries { whole: convert(response.entries)?, unlinked: convert(response.unlinked)? })
}

fn from_wire(entry: peer::StoredEntry) -> Result<RawEntry, Status> {
    if entry.checksum != crc32fast::hash(&entry.payload) {
        return Err(Status::data_loss("log entry damaged in transit"));
    }
    let peer::LogId { term, index } = entry.id.unwrap_or_default();
    let kind = u8::try_from(entry.kind).map_err(|_| Status::internal("log entry of unknown kind"))?;
    Ok(RawEntry { log_id: LogId { term, index }, kind, payload: entry.payload })
}

/// An entry that cannot be restored stays on the list, and another member is tried.
fn restore(log: &Wal, corrupt_entries: &CorruptEntries, received: &SalvagedEntries) -> usize {
    let whole = received.whole.iter().map(|entry| (entry, log.restore_entry(entry)));
    let unlinked = received.unlinked.iter().map(|entry| (entry, log.restore_unlinked_entry(entry)));
    let mut restored = 0;
    for (entry, result) in whole.chain(unlinked) {
        match result {
            Ok(()) => {
                sometimes!(CorruptEntryRestored);
                corrupt_entries.remove(entry.log_id);
                restored += 1;
            }
            // The check of the log's files has written it again from the cache.
            Err(RestoreEntryError::NotCorrupt { .. }) if log.log_id_at(entry.log_id.index) == Some(entry.log_id) => {
                corrupt_entries.remove(entry.log_id);
            }
            Err(error) => tracing::warn!(log_id = %entry.log_id, %error, "log entry restore failed"),
        }
    }
    restored
}

/// Those of the wanted entries that this member's log has.
pub fn read_wanted(log: &Wal, wanted: &[peer::LogId]) -> peer::FetchEntriesResponse {
    let wanted = wanted_from_wire(wanted);
    // An entry that is purged or corrupt here too is left out.
    let read = |id: &LogId| log.read(id.index..id.index + 1, BYTES_MAX).ok()?.pop().filter(|entry| entry.log_id == *id);
    let entries = up_to_limit(wanted.iter().filter_map(read));
    // The search reads a whole segment, so it comes last.
    let unlinked = if entries.is_empty() { log.find_unlinked(&wanted).unwrap_or_default() } else { Vec::new() };
    peer::FetchEntriesResponse { entries, unlinked: up_to_limit(unlinked) }
}

/// The same from the files of a log that cannot be opened.
pub fn salvage_wanted(disk: &dyn Disk, dir: &Path, wanted: &[peer::LogId]) -> io::Result<peer::FetchEntriesResponse> {
    let SalvagedEntries { whole, unlinked } = wal::salvage_entries(disk, dir, &wanted_from_wire(wanted))?;
    Ok(peer::FetchEntriesResponse { entries: up_to_limit(whole), unlinked: up_to_limit(unlinked) })
}

fn wanted_from_wire(wanted: &[peer::LogId]) -> Vec<LogId> {
    wanted.iter().take(ENTRIES_MAX).map(|id| LogId { term: id.term, index: id.index }).collect()
}

fn up_to_limit(found: impl IntoIterator<Item = RawEntry>) -> Vec<peer::StoredEntry> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for RawEntry { log_id, kind, payload } in found {
        bytes += payload.len();
        if bytes > BYTES_MAX && !entries.is_empty() {
            break;
        }
        entries.push(to_wire(peer::LogId { term: log_id.term, index: log_id.index }, kind, payload));
    }
    entries
}

/// The terms of the entries from `first` to before `next`, if this member's log has all of them and `next`.
pub fn read_terms(log: &Wal, first: u64, next: Option<peer::LogId>) -> peer::FetchTermsResponse {
    let next = next.unwrap_or_default();
    let has_next = log.log_id_at(next.index) == Some(LogId { term: next.term, index: next.index });
    let is_limited = next.index.saturating_sub(first) <= TERMS_MAX;
    let terms: Option<Vec<u64>> = (has_next && is_limited)
        .then(|| (first..next.index).map(|index| Some(log.log_id_at(index)?.term)).collect())
        .flatten();
    peer::FetchTermsResponse { terms: terms.unwrap_or_default() }
}

fn to_wire(id: peer::LogId, kind: u8, payload: Bytes) -> peer::StoredEntry {
    peer::StoredEntry { id: Some(id), kind: u32::from(kind), checksum: crc32fast::hash(&payload), payload }
}

/// The terms of the entries `lost`, if the member has the entry `next`, which follows them.
pub async fn fetch_terms(peers: &PeerPool, member: u64, lost: &Range<u64>, next: LogId) -> Option<Vec<u64>> {
    let request = peer::FetchTermsRequest {
        envelope: Some(peers.envelope(member)),
        first: lost.start,
        next: Some(peer::LogId { term: next.term, index: next.index }),
    };
    let mut client = peers.repair_client(member, Purpose::Snapshot).ok()?;
    let answer = rt::timeout(TIMEOUT, Box::pin(client.fetch_terms(request))).await.ok()?.ok()?;
    let terms = answer.into_inner().terms;
    (terms.len() as u64 == lost.end - lost.start).then_some(terms)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use holdfast_base::env::{Disk, FaultyDisk, OpenMode};
    use holdfast_base::types::{ClusterId, Vote};
    use holdfast_store::wal::{WalIdentity, WalOptions};

    use super::*;

    const SLOTS: u32 = 64;

    fn open(disk: &FaultyDisk) -> Arc<Wal> {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let options = WalOptions { slots: SLOTS, data_bytes: 8192, cache_bytes_max: 0, ..WalOptions::default() };
        Arc::new(Wal::open(Arc::new(disk.clone()), Path::new("/log"), options, identity).unwrap().0)
    }

    /// Four entries of term 1.
    fn written(disk: &FaultyDisk) -> Arc<Wal> {
        let log = open(disk);
        log.save_vote(Vote { term: 1, node: 1, committed: true }).unwrap();
        for index in 0..4 {
            let payload = Bytes::from(vec![index as u8; 100]);
            log.append(&[RawEntry { log_id: LogId { term: 1, index }, kind: 1, payload }]).unwrap();
            log.sync().unwrap();
        }
        log
    }

    #[test]
    fn corrupt_entry_is_restored_from_the_log_that_has_it() {
        let (damaged, whole) = (FaultyDisk::new(1), FaultyDisk::new(2));
        drop(written(&damaged));
        let peer = written(&whole);
        let segment = Path::new("/log").join(format!("{:020}.seg", 0));
        let payload_of_2 = 4096 + u64::from(SLOTS) * 64 + 2 * 148 + 48;
        assert_eq!(damaged.open(&segment, OpenMode::Read).map(|file| file.len().is_ok()).ok(), Some(true));
        damaged.flip_bit(&segment, payload_of_2, 3);

        let log = open(&damaged);
        let corrupt = LogId { term: 1, index: 2 };
        let corrupt_entries = CorruptEntries::new(vec![corrupt]);
        assert!(log.read(2..3, 1000).is_err());
        let answered = |term, index| read_wanted(&peer, &[peer::LogId { term, index }]).entries;
        assert!(answered(2, 2).is_empty() && answered(1, 4).is_empty(), "other entries than the wanted one");
        assert!(read_wanted(&log, &[peer::LogId { term: 1, index: 2 }]).entries.is_empty(), "corrupt here");
        let received = response_from_wire(read_wanted(&peer, &[peer::LogId { term: 1, index: 2 }])).unwrap();
        assert_eq!(restore(&log, &corrupt_entries, &received), 1);
        assert!(corrupt_entries.is_empty());
        assert_eq!(log.read(2..3, 1000).unwrap(), peer.read(2..3, 1000).unwrap());
        assert_eq!(open(&damaged).corrupt_entries(), []);
    }

    #[test]
    fn frame_without_record_and_neighbours_restores_a_member_that_has_its_checksum() {
        let segment = Path::new("/log").join(format!("{:020}.seg", 0));
        let damaged = |records: &[u64], frames: &[u64]| {
            let disk = FaultyDisk::new(1);
            let log = written(&disk);
            let last = RawEntry { log_id: LogId { term: 1, index: 4 }, kind: 1, payload: Bytes::new() };
            log.append(&[last]).unwrap();
            log.sync().unwrap();
            drop(log);
            records.iter().for_each(|index| disk.flip_bit(&segment, 4096 + index * 64, 0));
            frames.iter().for_each(|index| disk.flip_bit(&segment, 4096 + u64::from(SLOTS) * 64 + index * 148 + 48, 0));
            disk
        };
        let (source, wanted) = (damaged(&[1, 2, 3], &[1, 3]), [peer::LogId { term: 1, index: 2 }]);
        let of_closed = salvage_wanted(&source, Path::new("/log"), &wanted).unwrap();
        let of_open = read_wanted(&open(&source), &wanted);
        for response in [of_closed, of_open] {
            let received = response_from_wire(response).unwrap();
            assert_eq!((received.whole.len(), received.unlinked.len()), (0, 1));
            let restored = |records: &[u64], received: &SalvagedEntries| {
                let log = open(&damaged(records, &[2]));
                restore(&log, &CorruptEntries::new(vec![LogId { term: 1, index: 2 }]), received)
            };
            assert_eq!(restored(&[], &received), 1);
            assert_eq!(restored(&[2], &received), 0, "the checksum is lost here too");
            let forged = RawEntry { payload: Bytes::from(vec![9; 100]), ..received.unlinked[0].clone() };
            assert_eq!(restored(&[], &SalvagedEntries { whole: Vec::new(), unlinked: vec![forged] }), 0);
        }
    }

    #[test]
    fn terms_are_sent_only_with_the_same_next_entry() {
        let log = written(&FaultyDisk::new(1));
        let terms = |first, term, index| read_terms(&log, first, Some(peer::LogId { term, index })).terms;
        assert_eq!(terms(1, 1, 3), [1, 1]);
        assert!(terms(1, 2, 3).is_empty() && terms(1, 1, 4).is_empty());
    }

    #[test]
    fn entry_damaged_in_transit_is_rejected() {
        let sent = to_wire(peer::LogId { term: 1, index: 2 }, 1, Bytes::from_static(b"payload"));
        assert!(from_wire(sent.clone()).is_ok());
        assert!(from_wire(peer::StoredEntry { payload: Bytes::from_static(b"pay1oad"), ..sent }).is_err());
    }
}

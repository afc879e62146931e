//! The bootstrap record of an initial member: its incarnation, and those of initial members that contacted it before it
//! took part in the cluster.
//!
//! An initial member derives its id from its configuration, so after a disk loss it gets the same id, and could vote
//! twice in a term. Its *incarnation*, a random number stored with the id and sent in the first message to each peer,
//! distinguishes the two disks. Rules: `node/bootstrap/wait.rs`; reasons: decisions/0014.
//!
//! `BOOTSTRAP` in the data directory, integers little-endian:
//!
//! ```text
//! offset  size  what
//!      0     8  "HFFOUND1"; the last character is the version of the format
//!      8     8  this member's incarnation, u64
//!     16     4  number of initial members that follow, u32
//!     20  16 n  member id u64, incarnation u64
//!          4  crc32 (IEEE) of everything before
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use holdfast_base::codec::checksum::{CHECKSUM_BYTES, append_checksum, strip_checksum};
use holdfast_base::env::{Disk, read_either, replace_twice};
use holdfast_base::types::{LogId, MemberId, Vote};
use holdfast_store::wal::Wal;
use parking_lot::Mutex;

const FILE: &str = "BOOTSTRAP";
const MAGIC: &[u8; 8] = b"HFFOUND1";
const HEAD_BYTES: usize = 20;
const PEER_BYTES: usize = 16;
/// Further members are not recorded: no cluster has so many.
const PEERS_MAX: usize = 1024;

/// Identifies one disk of an initial member. Zero for members that joined later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Incarnation(pub u64);

/// The response to another initial member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerIncarnation {
    /// It has not taken part yet: no vote for another member, no entry of a leader.
    pub is_fresh: bool,
    /// The requester's incarnation, if recorded before the responder took part.
    pub incarnation: Incarnation,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Record {
    incarnation: Incarnation,
    peer_incarnations: BTreeMap<u64, u64>,
}

#[derive(Debug)]
pub struct BootstrapRecord {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    member_id: MemberId,
    /// The identity is known, so the member may have a log.
    ran_before: bool,
    record: Mutex<Record>,
    /// None until the log is opened, before which a member cannot take part.
    log: OnceLock<Arc<Wal>>,
}

impl BootstrapRecord {
    /// For a member that ran before, or that joins.
    pub fn load(disk: Arc<dyn Disk>, data_dir: &Path, member_id: MemberId) -> io::Result<Self> {
        let record = read(disk.as_ref(), data_dir)?.unwrap_or_default();
        Ok(Self { ran_before: true, ..Self::new(disk, data_dir, member_id, record) })
    }

    /// For the first start of an initial member, or its retry. Stores `drawn` as the incarnation if there is none.
    pub fn load_or_create(
        disk: Arc<dyn Disk>,
        data_dir: &Path,
        member_id: MemberId,
        drawn: Incarnation,
    ) -> io::Result<Self> {
        let record = match read(disk.as_ref(), data_dir)? {
            Some(record) => record,
            None => {
                let record = Record { incarnation: drawn, peer_incarnations: BTreeMap::new() };
                write(disk.as_ref(), data_dir, &record)?;
                record
            }
        };
        Ok(Self::new(disk, data_dir, member_id, record))
    }

    fn new(disk: Arc<dyn Disk>, data_dir: &Path, member_id: MemberId, record: Record) -> Self {
        let (data_dir, record) = (data_dir.to_owned(), Mutex::new(record));
        Self { disk, data_dir, member_id, ran_before: false, record, log: OnceLock::new() }
    }

    pub fn incarnation(&self) -> Incarnation {
        self.record.lock().incarnation
    }

    /// Writes the record again if neither the file nor its copy has it.
    pub fn verify(&self) -> io::Result<()> {
        let record = self.record.lock();
        if read(self.disk.as_ref(), &self.data_dir).is_ok_and(|stored| stored.unwrap_or_default() == *record) {
            return Ok(());
        }
        write(self.disk.as_ref(), &self.data_dir, &record)?;
        tracing::warn!(event = "repair", file = FILE, "file restored from memory");
        Ok(())
    }

    /// From now on, `log` shows whether this member has taken part.
    pub fn watch_log(&self, log: Arc<Wal>) {
        let first = self.log.set(log);
        debug_assert!(first.is_ok(), "a member has one log");
    }

    /// Whether this member voted for no other member and has no entry of a leader. Every initial member writes the
    /// entry at index 0 itself.
    pub fn is_fresh(&self) -> bool {
        let Some(log) = self.log.get() else { return !self.ran_before };
        has_not_participated(self.member_id, log.last(), log.purged(), log.vote())
    }

    /// Records another initial member's incarnation durably, if this member has not taken part.
    pub fn record_peer(&self, peer: MemberId, incarnation: Incarnation) -> io::Result<PeerIncarnation> {
        let mut record = self.record.lock();
        let known = record.peer_incarnations.get(&peer.0).copied().unwrap_or(0);
        let is_new = known != incarnation.0 && record.peer_incarnations.len() < PEERS_MAX;
        if is_new && record.incarnation != Incarnation::default() && self.is_fresh() {
            let mut next = record.clone();
            next.peer_incarnations.insert(peer.0, incarnation.0);
            write(self.disk.as_ref(), &self.data_dir, &next)?;
            if self.is_fresh() {
                *record = next;
            } else {
                // It took part during the write: restore the old record.
                write(self.disk.as_ref(), &self.data_dir, &record)?;
            }
        }
        let recorded = record.peer_incarnations.get(&peer.0).copied().unwrap_or(0);
        Ok(PeerIncarnation { is_fresh: self.is_fresh(), incarnation: Incarnation(recorded) })
    }
}

fn has_not_participated(member_id: MemberId, last: Option<LogId>, purged: Option<LogId>, vote: Option<Vote>) -> bool {
    // The bootstrap entry is purged if the state was restored with it.
    let holds_only_the_first = purged.is_none_or(|purged| purged.index == 0) && last.is_none_or(|last| last.index == 0);
    // Bootstrap writes a vote of term 0. An uncommitted vote for itself elected no leader.
    let has_no_foreign_vote = vote.is_none_or(|vote| vote.node == member_id.0 && (vote.term == 0 || !vote.committed));
    holds_only_the_first && has_no_foreign_vote
}

fn encode(record: &Record) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEAD_BYTES + record.peer_incarnations.len() * PEER_BYTES + CHECKSUM_BYTES);
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&record.incarnation.0.to_le_bytes());
    bytes.extend_from_slice(&u32::try_from(record.peer_incarnations.len()).unwrap_or(u32::MAX).to_le_bytes());
    for (peer, incarnation) in &record.peer_incarnations {
        bytes.extend_from_slice(&peer.to_le_bytes());
        bytes.extend_from_slice(&incarnation.to_le_bytes());
    }
    append_checksum(&mut bytes);
    bytes
}

fn decode(bytes: &[u8]) -> Option<Record> {
    let body = strip_checksum(bytes).filter(|body| body.starts_with(MAGIC))?;
    let number = |at: usize| Some(u64::from_le_bytes(body.get(at..at + 8)?.try_into().ok()?));
    let count = u32::from_le_bytes(body.get(16..HEAD_BYTES)?.try_into().ok()?) as usize;
    let peers = body.get(HEAD_BYTES..)?;
    if peers.len() != count * PEER_BYTES {
        return None;
    }
    let offsets = (0..count).map(|index| HEAD_BYTES + index * PEER_BYTES);
    let recorded = offsets.map(|at| Some((number(at)?, number(at + 8)?))).collect::<Option<_>>()?;
    Some(Record { incarnation: Incarnation(number(8)?), peer_incarnations: recorded })
}

fn read(disk: &dyn Disk, data_dir: &Path) -> io::Result<Option<Record>> {
    let path = data_dir.join(FILE);
    let length_max = (HEAD_BYTES + PEERS_MAX * PEER_BYTES + CHECKSUM_BYTES) as u64;
    let damaged = || {
        let what = format!("bootstrap record unreadable: {}; corrupt, or written by a newer version", path.display());
        io::Error::new(io::ErrorKind::InvalidData, what)
    };
    read_either(disk, &path, length_max, |bytes| decode(bytes).ok_or_else(damaged))?.transpose()
}

fn write(disk: &dyn Disk, data_dir: &Path, record: &Record) -> io::Result<()> {
    replace_twice(disk, &data_dir.join(FILE), &encode(record))
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::{CrashPolicy, FaultyDisk};

    use super::*;

    const MEMBER: MemberId = MemberId(1);
    const OTHER: MemberId = MemberId(2);

    fn data_dir(disk: &FaultyDisk) -> PathBuf {
        let dir = PathBuf::from("/data");
        disk.create_dir_all(&dir).unwrap();
        dir
    }

    #[test]
    fn incarnation_and_recorded_peers_survive_power_loss() {
        let disk = FaultyDisk::new(1);
        let dir = data_dir(&disk);
        let bootstrap_record =
            BootstrapRecord::load_or_create(Arc::new(disk.clone()), &dir, MEMBER, Incarnation(7)).unwrap();
        let recorded = bootstrap_record.record_peer(OTHER, Incarnation(9)).unwrap();
        assert_eq!(recorded, PeerIncarnation { is_fresh: true, incarnation: Incarnation(9) });
        drop(bootstrap_record);
        disk.crash(CrashPolicy::LoseUnsynced);
        let bootstrap_record =
            BootstrapRecord::load_or_create(Arc::new(disk.clone()), &dir, MEMBER, Incarnation(8)).unwrap();
        assert_eq!(bootstrap_record.incarnation(), Incarnation(7));
        // Before the cluster starts, a later incarnation replaces the earlier one.
        assert_eq!(bootstrap_record.record_peer(OTHER, Incarnation(10)).unwrap().incarnation, Incarnation(10));
        assert_eq!(
            BootstrapRecord::load(Arc::new(disk), &dir, MEMBER).unwrap().record.lock().peer_incarnations,
            BTreeMap::from([(2, 10)])
        );
    }

    #[test]
    fn joined_member_records_no_peers() {
        let disk = FaultyDisk::new(1);
        let dir = data_dir(&disk);
        let joined = BootstrapRecord::load(Arc::new(disk.clone()), &dir, MEMBER).unwrap();
        let recorded = joined.record_peer(OTHER, Incarnation(9)).unwrap();
        assert_eq!(
            recorded,
            PeerIncarnation { is_fresh: false, incarnation: Incarnation::default() },
            "its log is not open yet"
        );
        assert!(!disk.exists(&dir.join(FILE)).unwrap());
    }

    #[test]
    fn corrupt_record_is_detected() {
        let good = encode(&Record { incarnation: Incarnation(5), peer_incarnations: BTreeMap::from([(1, 2), (3, 4)]) });
        assert!(decode(&good).is_some());
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bad), None, "bit {bit}");
        }
    }

    #[test]
    fn vote_for_another_or_leader_entry_counts_as_participation() {
        let at = |term, index| Some(LogId { term, index });
        let vote = |term, node, committed| Some(Vote { term, node, committed });
        assert!(has_not_participated(MEMBER, None, None, None));
        assert!(has_not_participated(MEMBER, at(0, 0), None, vote(0, 1, true)));
        assert!(has_not_participated(MEMBER, None, at(0, 0), None), "it was restored");
        assert!(!has_not_participated(MEMBER, at(1, 1), at(0, 0), None));
        assert!(has_not_participated(MEMBER, at(0, 0), None, vote(3, 1, false)), "it campaigns without success");
        assert!(!has_not_participated(MEMBER, at(0, 0), None, vote(1, 2, false)));
        assert!(!has_not_participated(MEMBER, at(0, 0), None, vote(1, 1, true)), "it was elected");
        assert!(!has_not_participated(MEMBER, at(1, 1), None, vote(0, 1, true)));
        assert!(!has_not_participated(MEMBER, None, at(5, 9), None));
    }
}

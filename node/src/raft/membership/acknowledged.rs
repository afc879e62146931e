//! Detects a member whose data directory was put back to an older copy, such as a virtual machine's old disk.
//!
//! Such a member has lost votes and entries that it acknowledged, so it could vote twice in a term, or elect a leader
//! that lacks committed entries. Only its peers can detect this: each records how far every member has acknowledged,
//! and sends that with every message to it. A member acknowledges only synced data, so if its disk has less, it halts
//! before it answers. Limits of this check: decisions/0016.
//!
//! It also stores the cluster's history id: members that lost their disks may bootstrap a second cluster with the same
//! cluster id (decisions/0014).
//!
//! `ACKNOWLEDGED` in the data directory, integers little-endian:
//!
//! ```text
//! offset  size  what
//!      0     8  "HFACKED2"; the last character is the version of the format
//!      8     8  id of this data directory, u64: random, drawn when the file was first written
//!     16     8  the cluster's history id, u64; 0 while unknown
//!     24     4  number of members that follow, u32
//!     28  40 n  member id, data directory id, term, term and index of the last acknowledged entry, u64 each
//!          4  crc32 (IEEE) of everything before
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use holdfast_base::env::{Disk, Halt, OpenMode, replace_file, sometimes};
use holdfast_base::rt;
use holdfast_base::types::{LogId, MemberId, Vote};
use holdfast_proto::peer;
use holdfast_store::wal::Wal;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tonic::Status;

const FILE: &str = "ACKNOWLEDGED";
const MAGIC: &[u8; 8] = b"HFACKED2";
const HEAD_BYTES: usize = 28;
const MEMBER_BYTES: usize = 40;
const CRC_BYTES: usize = 4;
/// Further members are not recorded: no cluster has so many.
const MEMBERS_MAX: usize = 1024;
/// How often the file is written if it changed. A power loss of all members loses later acknowledgements.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The term of a member's vote or leader, and the last entry it acknowledged in that term.
///
/// A member's own position never decreases: it saves a higher vote before truncating its log for that leader, and no
/// leader truncates acknowledged entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AckPosition {
    pub term: u64,
    pub last: LogId,
}

impl std::fmt::Display for AckPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "term {}, entry {}", self.term, self.last.index)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct AckRecord {
    data_dir_id: u64,
    position: AckPosition,
}

/// A member's disk holds less than the member acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StaleDisk {
    pub on_disk: AckPosition,
    pub acknowledged: AckPosition,
}

impl std::fmt::Display for StaleDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "stale data directory: on disk {}, acknowledged {}", self.on_disk, self.acknowledged)
    }
}

/// Two members whose data comes from different bootstraps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryMismatch {
    pub own: u64,
    pub other: u64,
}

impl std::fmt::Display for HistoryMismatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "cluster bootstrapped twice: history {:016x} here, {:016x} on other members", self.own, self.other)
    }
}

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StoredAcks {
    data_dir_id: u64,
    history_id: u64,
    members: BTreeMap<u64, AckRecord>,
}

/// How far each member has acknowledged.
#[derive(Debug)]
pub struct Acknowledged {
    /// This member's own data directory.
    data_dir_id: u64,
    /// 0 while unknown.
    history_id: AtomicU64,
    /// Notifies the task that writes the file.
    history_learned: Notify,
    members: Mutex<BTreeMap<u64, AckRecord>>,
    /// Members on an older copy of their disk, until their next acknowledgement.
    stale_disks: Mutex<BTreeMap<u64, StaleDisk>>,
    /// Member names, for log lines.
    names: Mutex<BTreeMap<u64, String>>,
    /// None until the log is open.
    own_log: OnceLock<(Arc<Wal>, Halt)>,
}

impl Acknowledged {
    /// Reads the file. If it is missing or damaged, writes a new one with `drawn` as the directory's id, which voids
    /// earlier acknowledgements for this disk.
    pub fn load(disk: &dyn Disk, data_dir: &Path, drawn: u64) -> io::Result<Self> {
        let record = match read(disk, data_dir)? {
            Some(found) => found,
            None => {
                let record = StoredAcks { data_dir_id: drawn, ..StoredAcks::default() };
                write(disk, data_dir, &record)?;
                record
            }
        };
        Ok(Self::new(record))
    }

    fn new(record: StoredAcks) -> Self {
        let StoredAcks { data_dir_id, history_id, members } = record;
        let (stale_disks, own_log, history_learned) = (Mutex::default(), OnceLock::new(), Notify::new());
        let (history_id, members) = (AtomicU64::new(history_id), Mutex::new(members));
        Self { data_dir_id, history_id, history_learned, members, stale_disks, names: Mutex::default(), own_log }
    }

    /// Without a file on disk, for tests.
    pub fn in_memory(data_dir_id: u64) -> Self {
        Self::new(StoredAcks { data_dir_id, ..StoredAcks::default() })
    }

    pub fn data_dir_id(&self) -> u64 {
        self.data_dir_id
    }

    /// The history that this member's data belongs to; 0 while unknown.
    pub fn history_id(&self) -> u64 {
        self.history_id.load(Ordering::Relaxed)
    }

    /// Adopts the cluster's history id, and has it written at once.
    pub fn set_history_id(&self, id: u64) {
        if id != 0 && self.history_id.swap(id, Ordering::Relaxed) != id {
            self.history_learned.notify_one();
        }
    }

    /// Adopts the id in the applied membership if the file has none: the file is written later than the state, and is
    /// replaced if it is corrupt. Otherwise the file is right, because the state may have been flushed earlier.
    pub fn recover_history_id(&self, applied: u64) {
        if self.history_id() == 0 {
            self.set_history_id(applied);
        }
    }

    /// Rejects a member whose data belongs to another history.
    pub fn check_history(&self, other: u64) -> Result<(), HistoryMismatch> {
        let own = self.history_id();
        if own == 0 || other == 0 || own == other { Ok(()) } else { Err(HistoryMismatch { own, other }) }
    }

    /// Halts the node because a majority of the voters belongs to another history.
    pub fn halt_on_mismatch(&self, other: HistoryMismatch) {
        if let Some((_, halt)) = self.own_log.get() {
            halt.trigger(&format!("{other}; see docs/runbooks/wrong-data.md#bootstrapped-twice"));
        }
    }

    fn record_to_save(&self) -> StoredAcks {
        let (data_dir_id, history_id) = (self.data_dir_id, self.history_id());
        StoredAcks { data_dir_id, history_id, members: self.members.lock().clone() }
    }

    /// Compares every later message to this member with `log`.
    pub fn watch_log(&self, log: Arc<Wal>, halt: Halt) {
        let first = self.own_log.set((log, halt));
        debug_assert!(first.is_ok(), "a member has one log");
    }

    // ---- about other members ----

    /// Records an acknowledgement or a granted vote. `data_dir_id` is 0 if the message had none.
    pub fn record(&self, member: u64, data_dir_id: u64, position: AckPosition) {
        if data_dir_id == 0 {
            return;
        }
        self.stale_disks.lock().remove(&member);
        let mut members = self.members.lock();
        let has_space = members.len() < MEMBERS_MAX;
        match members.get_mut(&member) {
            Some(known) if known.data_dir_id == data_dir_id => known.position = known.position.max(position),
            // New, empty disk: older acknowledgements no longer apply.
            Some(known) => *known = AckRecord { data_dir_id, position },
            None if has_space => {
                members.insert(member, AckRecord { data_dir_id, position });
            }
            None => {}
        }
    }

    /// Merges the leader's records.
    pub fn merge(&self, member_id: MemberId, from_leader: &[peer::Acknowledged]) {
        let mut members = self.members.lock();
        for record in from_leader.iter().filter(|reported| reported.member != member_id.0) {
            let position = position_from_wire(record);
            let has_space = members.len() < MEMBERS_MAX;
            match members.get_mut(&record.member) {
                Some(known) if known.position >= position => {}
                Some(known) => *known = AckRecord { data_dir_id: record.data_dir_id, position },
                None if has_space => {
                    members.insert(record.member, AckRecord { data_dir_id: record.data_dir_id, position });
                }
                None => {}
            }
        }
    }

    /// The record that a message to `member` carries.
    pub fn of(&self, member: u64) -> Option<peer::Acknowledged> {
        self.members.lock().get(&member).map(|known| to_wire(member, known))
    }

    /// All records, including this member's own, for the followers of this leader.
    pub fn all(&self, member_id: MemberId) -> Vec<peer::Acknowledged> {
        let mut all: Vec<_> = self.members.lock().iter().map(|(member, known)| to_wire(*member, known)).collect();
        if let Some((log, _)) = self.own_log.get()
            // Only a leader's log is never truncated in its term. Read the vote first: later it may not match.
            && let Some(Vote { term, .. }) = log.vote().filter(|vote| vote.committed && vote.node == member_id.0)
        {
            let last = log.last_synced().max(log.purged()).unwrap_or_default();
            all.push(to_wire(
                member_id.0,
                &AckRecord { data_dir_id: self.data_dir_id, position: AckPosition { term, last } },
            ));
        }
        all
    }

    /// Drops members that left the cluster.
    pub fn retain(&self, is_member: impl Fn(u64) -> bool) {
        self.members.lock().retain(|member, _| is_member(*member));
        self.stale_disks.lock().retain(|member, _| is_member(*member));
    }

    /// Compares a starting member's disk with what it acknowledged. Returns the latter.
    pub fn compare(&self, on_disk: &peer::Acknowledged) -> Option<peer::Acknowledged> {
        let known = self.members.lock().get(&on_disk.member).copied();
        let known = known.filter(|known| known.data_dir_id == on_disk.data_dir_id)?;
        let position = position_from_wire(on_disk);
        if position < known.position {
            self.record_stale_disk(on_disk.member, StaleDisk { on_disk: position, acknowledged: known.position });
        }
        Some(to_wire(on_disk.member, &known))
    }

    /// Whether a follower without the entry at `index` had acknowledged it to the leader of this `term`, from the same
    /// data directory.
    fn has_lost(&self, member: u64, data_dir_id: u64, term: u64, index: u64) -> bool {
        let Some(known) = self.members.lock().get(&member).copied() else { return false };
        let is_same_disk = known.data_dir_id == data_dir_id;
        // The record of a vote has the index 0 too, although the member's log may be empty.
        let had_entry = known.position.last.index >= index.max(1);
        if !is_same_disk || known.position.term != term || !had_entry {
            return false;
        }
        let on_disk = AckPosition { term, last: LogId { term: 0, index: index.saturating_sub(1) } };
        self.record_stale_disk(member, StaleDisk { on_disk, acknowledged: known.position });
        true
    }

    /// Records a follower's response to the leader of `term`, which sent the entries after `prev`. A lost acknowledged
    /// entry becomes an error, because openraft assumes that this cannot happen.
    pub fn record_response(
        &self,
        member: u64,
        term: u64,
        prev: Option<u64>,
        answer: &peer::AppendResponse,
    ) -> Result<(), Status> {
        use peer::append_response::Result as Answer;
        match &answer.result {
            Some(Answer::Success(_) | Answer::PartialSuccess(_)) => {
                if let Some(last) = answer.log_id {
                    let last = LogId { term: last.term, index: last.index };
                    self.record(member, answer.data_dir_id, AckPosition { term, last });
                }
                Ok(())
            }
            Some(Answer::Conflict(_)) => match answer.log_id.map(|at| at.index).or(prev) {
                Some(index) if self.has_lost(member, answer.data_dir_id, term, index) => {
                    Err(Status::data_loss("member lost acknowledged entries"))
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn record_stale_disk(&self, member: u64, what: StaleDisk) {
        sometimes!(StaleDiskDetected);
        if self.stale_disks.lock().insert(member, what).is_none() {
            tracing::error!(
                member_id = %MemberId(member),
                name = self.names.lock().get(&member),
                on_disk = %what.on_disk,
                acknowledged = %what.acknowledged,
                doc = "docs/runbooks/wrong-data.md#stale-directory",
                "stale data directory detected"
            );
        }
    }

    pub(crate) fn set_names(&self, names: BTreeMap<u64, String>) {
        *self.names.lock() = names;
    }

    /// Set if the member runs on an older copy of its disk.
    pub fn stale_disk(&self, member: MemberId) -> Option<StaleDisk> {
        self.stale_disks.lock().get(&member.0).copied()
    }

    // ---- about this member ----

    /// This member's position, sent to peers at startup.
    pub fn on_disk(&self, member_id: MemberId) -> peer::Acknowledged {
        let position = self.own_log.get().map(|(log, _)| own_position(log)).unwrap_or_default();
        to_wire(member_id.0, &AckRecord { data_dir_id: self.data_dir_id, position })
    }

    /// Compares a peer's record of this member with its log.
    pub fn check_own(&self, record: &peer::Acknowledged) -> Result<(), StaleDisk> {
        let Some((log, _)) = self.own_log.get() else { return Ok(()) };
        let acknowledged = position_from_wire(record);
        if record.data_dir_id != self.data_dir_id {
            return Ok(());
        }
        let on_disk = own_position(log);
        if on_disk < acknowledged { Err(StaleDisk { on_disk, acknowledged }) } else { Ok(()) }
    }

    /// Like [`Acknowledged::check_own`], but halts the node if its disk went back.
    pub fn check_or_halt(&self, record: &peer::Acknowledged) -> Result<(), StaleDisk> {
        let checked = self.check_own(record);
        if let (Err(what), Some((_, halt))) = (&checked, self.own_log.get()) {
            halt.trigger(&format!("{what}; replace the member, see docs/runbooks/wrong-data.md#stale-directory"));
        }
        checked
    }
}

/// The position this member has certainly reached. Log before vote: a vote is saved before the log is truncated.
fn own_position(log: &Wal) -> AckPosition {
    let last = log.last().max(log.purged()).unwrap_or_default();
    AckPosition { term: log.vote().map_or(0, |vote| vote.term), last }
}

fn to_wire(member: u64, known: &AckRecord) -> peer::Acknowledged {
    let AckPosition { term, last } = known.position;
    let last = Some(peer::LogId { term: last.term, index: last.index });
    peer::Acknowledged { member, data_dir_id: known.data_dir_id, term, last }
}

fn position_from_wire(wire: &peer::Acknowledged) -> AckPosition {
    let last = wire.last.map(|last| LogId { term: last.term, index: last.index }).unwrap_or_default();
    AckPosition { term: wire.term, last }
}

/// The task that writes the file: every `SAVE_INTERVAL`, when the history id becomes known, and at a shutdown.
pub struct AckSaver {
    stop: mpsc::Sender<()>,
}

impl AckSaver {
    /// The task runs until [`AckSaver::finish`], or until this is dropped.
    pub fn start(acknowledged: &Arc<Acknowledged>, disk: Arc<dyn Disk>, data_dir: PathBuf, halt: &Halt) -> Self {
        let (stop, stop_requests) = mpsc::channel(1);
        let saving = run_saving(Arc::clone(acknowledged), disk, data_dir, stop_requests);
        halt.supervise_job("acknowledged-positions", saving);
        Self { stop }
    }

    /// Saves the last positions, and waits for the end of the task.
    pub async fn finish(&self) {
        let _requested_before = self.stop.try_send(());
        self.stop.closed().await;
    }
}

async fn run_saving(
    acknowledged: Arc<Acknowledged>,
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    mut stop_requests: mpsc::Receiver<()>,
) {
    let (mut saved, mut is_last) = (StoredAcks::default(), false);
    while !is_last {
        is_last = tokio::select! {
            biased;
            // A node that was dropped may have released the lock of its directory.
            request = stop_requests.recv() => if request.is_some() { true } else { return },
            _learned_or_due = rt::timeout(SAVE_INTERVAL, acknowledged.history_learned.notified()) => false,
        };
        let record = acknowledged.record_to_save();
        if record == saved {
            continue;
        }
        let (disk, data_dir, to_write) = (Arc::clone(&disk), data_dir.clone(), record.clone());
        match rt::spawn_blocking(move || write(disk.as_ref(), &data_dir, &to_write)).await.and_then(|written| written) {
            Ok(()) => saved = record,
            Err(error) if is_last => tracing::warn!(%error, file = FILE, "file save failed"),
            // Retried next time. A broken disk halts the node elsewhere.
            Err(error) => tracing::debug!(%error, file = FILE, "file save failed"),
        }
    }
}

fn encode(StoredAcks { data_dir_id, history_id, members }: &StoredAcks) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEAD_BYTES + members.len() * MEMBER_BYTES + CRC_BYTES);
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&data_dir_id.to_le_bytes());
    bytes.extend_from_slice(&history_id.to_le_bytes());
    bytes.extend_from_slice(&u32::try_from(members.len()).unwrap_or(u32::MAX).to_le_bytes());
    for (member, AckRecord { data_dir_id, position: AckPosition { term, last } }) in members {
        for number in [*member, *data_dir_id, *term, last.term, last.index] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
    }
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<StoredAcks> {
    let (body, crc) = bytes.split_last_chunk::<CRC_BYTES>()?;
    if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let (magic, rest) = body.split_first_chunk::<8>()?;
    if magic != MAGIC {
        return None;
    }
    let (data_dir_id, rest) = rest.split_first_chunk::<8>()?;
    let (history_id, rest) = rest.split_first_chunk::<8>()?;
    let (count, rest) = rest.split_first_chunk::<4>()?;
    if rest.len() != u32::from_le_bytes(*count) as usize * MEMBER_BYTES {
        return None;
    }
    let member = |bytes: &[u8]| {
        let number = |at: usize| Some(u64::from_le_bytes(bytes.get(at * 8..at * 8 + 8)?.try_into().ok()?));
        let position = AckPosition { term: number(2)?, last: LogId { term: number(3)?, index: number(4)? } };
        Some((number(0)?, AckRecord { data_dir_id: number(1)?, position }))
    };
    let members = rest.chunks(MEMBER_BYTES).map(member).collect::<Option<_>>()?;
    let (data_dir_id, history_id) = (u64::from_le_bytes(*data_dir_id), u64::from_le_bytes(*history_id));
    Some(StoredAcks { data_dir_id, history_id, members })
}

fn read(disk: &dyn Disk, data_dir: &Path) -> io::Result<Option<StoredAcks>> {
    let path = data_dir.join(FILE);
    if !disk.exists(&path)? {
        return Ok(None);
    }
    let file = disk.open(&path, OpenMode::Read)?;
    let length_max = (HEAD_BYTES + MEMBERS_MAX * MEMBER_BYTES + CRC_BYTES) as u64;
    let mut bytes = vec![0; usize::try_from(file.len()?.min(length_max)).unwrap_or(0)];
    let decoded = file.read_exact_at(&mut bytes, 0).ok().and_then(|()| decode(&bytes));
    if decoded.is_none() {
        tracing::warn!(path = %path.display(), "file corrupt, recreating");
    }
    Ok(decoded)
}

fn write(disk: &dyn Disk, data_dir: &Path, record: &StoredAcks) -> io::Result<()> {
    replace_file(disk, &data_dir.join(FILE), |file| file.write_all_at(&encode(record), 0))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_base::env::{CrashPolicy, FaultyDisk};
    use holdfast_base::types::ClusterId;
    use holdfast_store::wal::{RawEntry, WalIdentity, WalOptions};

    use super::*;

    const MEMBER: MemberId = MemberId(1);
    const OTHER: u64 = 2;
    const DIR: u64 = 70;

    fn at(term: u64, last_term: u64, index: u64) -> AckPosition {
        AckPosition { term, last: LogId { term: last_term, index } }
    }

    fn wire_record(data_dir_id: u64, position: AckPosition) -> peer::Acknowledged {
        to_wire(MEMBER.0, &AckRecord { data_dir_id, position })
    }

    /// A member whose log is in term 3, with the entries 0 to 4 of the terms 1 1 2 2 3.
    fn member() -> (Acknowledged, Arc<Wal>) {
        let disk = FaultyDisk::new(1);
        let identity = WalIdentity { cluster: ClusterId(1), member: MEMBER };
        let log = Wal::open(Arc::new(disk), Path::new("/log"), WalOptions::default(), identity).unwrap().0;
        log.save_vote(Vote { term: 3, node: 2, committed: true }).unwrap();
        for (index, term) in [1, 1, 2, 2, 3].into_iter().enumerate() {
            let log_id = LogId { term, index: index as u64 };
            log.append(&[RawEntry { log_id, kind: 1, payload: Bytes::new() }]).unwrap();
        }
        log.sync().unwrap();
        let (log, member) = (Arc::new(log), Acknowledged::in_memory(DIR));
        member.watch_log(Arc::clone(&log), Halt::new(|_| {}));
        (member, log)
    }

    #[test]
    fn disk_with_less_than_was_acknowledged_is_detected() {
        let (member, _) = member();
        for (acknowledged, is_fine) in [
            (at(3, 3, 4), true),
            (at(3, 3, 3), true),
            // Truncated for the leader of a later term, which is on disk.
            (at(2, 2, 9), true),
            (at(3, 3, 5), false),
            (at(4, 0, 0), false),
            (at(4, 1, 1), false),
        ] {
            assert_eq!(member.check_own(&wire_record(DIR, acknowledged)).is_ok(), is_fine, "{acknowledged}");
        }
        assert_eq!(member.check_own(&wire_record(DIR + 1, at(9, 9, 9))), Ok(()), "of a disk that it had before");
    }

    #[test]
    fn purged_entries_count_as_present() {
        let (member, log) = member();
        log.purge(LogId { term: 3, index: 9 }).unwrap();
        assert_eq!(member.check_own(&wire_record(DIR, at(3, 3, 9))), Ok(()));
    }

    #[test]
    fn older_copy_stops_the_node_once() {
        let (member, log) = member();
        let reasons = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&reasons);
        let stopping = Acknowledged::in_memory(member.data_dir_id());
        stopping.watch_log(log, Halt::new(move |reason| received.lock().push(reason.to_owned())));
        stopping.check_or_halt(&wire_record(DIR, at(3, 3, 5))).unwrap_err();
        assert!(reasons.lock()[0].contains("stale data directory"));
    }

    #[test]
    fn records_never_decrease_and_follow_a_member_to_a_new_disk() {
        let leader = Acknowledged::in_memory(1);
        leader.record(OTHER, DIR, at(3, 3, 9));
        leader.record(OTHER, DIR, at(3, 3, 7));
        assert_eq!(position_from_wire(&leader.of(OTHER).unwrap()), at(3, 3, 9));
        let follower = Acknowledged::in_memory(2);
        follower.merge(MEMBER, &leader.all(MemberId(3)));
        assert_eq!(follower.of(OTHER), leader.of(OTHER));
        leader.record(OTHER, DIR + 1, at(3, 3, 1));
        assert_eq!(leader.of(OTHER).unwrap().data_dir_id, DIR + 1);
        leader.retain(|_| false);
        assert_eq!(leader.of(OTHER), None);
    }

    #[test]
    fn conflict_below_what_was_acknowledged_in_this_term_is_a_loss() {
        let leader = Acknowledged::in_memory(1);
        leader.record(OTHER, DIR, AckPosition { term: 3, ..AckPosition::default() });
        assert!(!leader.has_lost(OTHER, DIR, 3, 0), "it has only voted");
        leader.record(OTHER, DIR, at(3, 3, 9));
        assert!(!leader.has_lost(OTHER, DIR, 3, 10), "it never had that entry");
        assert!(!leader.has_lost(OTHER, DIR, 4, 9), "a new leader searches for the common entry");
        assert!(!leader.has_lost(OTHER, DIR + 1, 3, 9), "it was admitted with an empty disk");
        assert_eq!(leader.stale_disk(MemberId(OTHER)), None);
        assert!(leader.has_lost(OTHER, DIR, 3, 9));
        assert!(leader.stale_disk(MemberId(OTHER)).is_some());
        leader.record(OTHER, DIR + 1, at(3, 3, 1));
        assert_eq!(leader.stale_disk(MemberId(OTHER)), None, "it was replaced");
    }

    #[test]
    fn member_that_starts_is_compared_with_what_it_acknowledged() {
        let peer = Acknowledged::in_memory(1);
        peer.record(MEMBER.0, DIR, at(3, 3, 9));
        assert_eq!(peer.compare(&wire_record(DIR, at(3, 3, 9))), peer.of(MEMBER.0));
        assert_eq!(peer.stale_disk(MEMBER), None);
        assert_eq!(peer.compare(&wire_record(DIR + 1, at(0, 0, 0))), None, "a new disk");
        peer.compare(&wire_record(DIR, at(3, 3, 8)));
        assert!(peer.stale_disk(MEMBER).is_some());
    }

    #[test]
    fn history_is_recovered_from_the_state_only_while_unknown() {
        let member = Acknowledged::in_memory(1);
        member.recover_history_id(0);
        assert_eq!(member.history_id(), 0);
        member.recover_history_id(5);
        member.recover_history_id(6);
        assert_eq!(member.history_id(), 5);
        assert!(member.check_history(6).is_err(), "its data belongs to the first");
    }

    #[test]
    fn file_survives_power_loss_and_a_damaged_one_is_replaced() {
        let disk = FaultyDisk::new(1);
        let dir = Path::new("/data");
        disk.create_dir_all(dir).unwrap();
        assert_eq!(Acknowledged::load(&disk, dir, 5).unwrap().data_dir_id(), 5);
        let members = BTreeMap::from([(OTHER, AckRecord { data_dir_id: DIR, position: at(3, 2, 9) })]);
        let record = StoredAcks { data_dir_id: 5, history_id: 8, members };
        write(&disk, dir, &record).unwrap();
        disk.crash(CrashPolicy::LoseUnsynced);
        assert_eq!(Acknowledged::load(&disk, dir, 6).unwrap().record_to_save(), record);
        let good = encode(&record);
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bad), None, "bit {bit}");
        }
        disk.flip_bit(&dir.join(FILE), 9, 1);
        assert_eq!(Acknowledged::load(&disk, dir, 6).unwrap().data_dir_id(), 6);
    }
}

//! Disk space levels of one member.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::ByteSize;
use holdfast_proto::peer;
use holdfast_store::wal::FREE_BYTES_MIN;
use parking_lot::Mutex;

use crate::health::Health;
use crate::raft::PeerPool;

/// Validity of the leader's permission to pause. A new leader must find the member active.
const PAUSE_PERMISSION_TTL: Duration = Duration::from_secs(5);
const MIB: u64 = 1024 * 1024;
/// Below this, a member gives up leadership. Enough for log segments, a compaction and a checkpoint.
const SHORT_BYTES: u64 = 256 * MIB;
/// At this, it may lead again. Higher than `SHORT_BYTES`, to allow for the next checkpoint.
pub const ENOUGH_BYTES: u64 = SHORT_BYTES / 2 * 3;
/// At this, a critical member becomes short.
const RESUME_BYTES: u64 = FREE_BYTES_MIN / 2 * 3;
/// With fewer free files (inodes) a member is critical. RocksDB creates some for each flush.
const FREE_FILES_MIN: u64 = 32;
/// Each checkpoint has a few small files of its own, which are not worth a mention.
const REPORTED_PINNED_BYTES_MIN: u64 = 16 * MIB;
/// Maximum quota usage at which the alarm is cleared, in percent.
pub const QUOTA_PERCENT_ENOUGH: u64 = 95;

/// As in the alert `HoldfastQuotaNearlyFull`.
const NEARLY_FULL_PERCENT: u128 = 80;

pub fn is_nearly_full(status: &SpaceStatus) -> bool {
    status.quota_bytes > 0
        && u128::from(status.state_bytes) * 100 >= u128::from(status.quota_bytes) * NEARLY_FULL_PERCENT
}

/// Whether so much of the quota is used that the alarm stays.
pub fn is_above_quota(used_bytes: u64, quota: u64) -> bool {
    u128::from(used_bytes) * 100 > u128::from(quota) * u128::from(QUOTA_PERCENT_ENOUGH)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceLevel {
    #[default]
    Enough,
    Short,
    /// Below [`FREE_BYTES_MIN`].
    Critical,
}

impl SpaceLevel {
    /// Between two thresholds the level stays the same.
    fn from_free_bytes(free_bytes: u64, before: Self) -> Self {
        match free_bytes {
            free if free < FREE_BYTES_MIN => Self::Critical,
            free if free < RESUME_BYTES && before == Self::Critical => Self::Critical,
            free if free < SHORT_BYTES => Self::Short,
            free if free < ENOUGH_BYTES && before != Self::Enough => Self::Short,
            _ => Self::Enough,
        }
    }
}

/// The file system with the least free space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceStatus {
    pub level: SpaceLevel,
    pub dir: PathBuf,
    pub free_bytes: u64,
    /// 0 if there is enough.
    pub missing_bytes: u64,
    /// This member cannot store the next entries: the log's reserve is used up too, or a snapshot does not fit.
    pub is_full: bool,
    /// What else is used up, although there are free bytes.
    pub cause: String,
    /// In files that the state has deleted, but that running backups and snapshot transfers keep.
    pub pinned_bytes: u64,
    /// The size of the member's state, and its quota. 0 if unknown.
    pub state_bytes: u64,
    pub quota_bytes: u64,
}

impl SpaceStatus {
    pub fn of(dir: &Path, free_bytes: u64, before: SpaceLevel) -> Self {
        let level = SpaceLevel::from_free_bytes(free_bytes, before);
        let missing_bytes = if level == SpaceLevel::Enough { 0 } else { ENOUGH_BYTES.saturating_sub(free_bytes) };
        Self { level, dir: dir.to_owned(), free_bytes, missing_bytes, ..Self::default() }
    }

    /// The same, but critical if hardly any file can be created. `free_files` is `None` without a limit.
    pub fn with_free_files(self, free_files: Option<u64>, before: SpaceLevel) -> Self {
        let needed = if before == SpaceLevel::Critical { 2 * FREE_FILES_MIN } else { FREE_FILES_MIN };
        match free_files.filter(|free| *free < needed) {
            Some(free) => self.lacking(&format!("{free} free files (inodes)")),
            None => self,
        }
    }

    /// Critical for another reason than free bytes.
    pub fn lacking(self, cause: &str) -> Self {
        if self.level == SpaceLevel::Critical {
            return self;
        }
        Self { level: SpaceLevel::Critical, cause: cause.to_owned(), ..self }
    }

    pub fn to_wire(&self) -> peer::Space {
        peer::Space {
            level: match self.level {
                SpaceLevel::Enough => peer::space::Level::Enough,
                SpaceLevel::Short => peer::space::Level::Short,
                SpaceLevel::Critical => peer::space::Level::Critical,
            } as i32,
            dir: self.dir.to_string_lossy().into_owned(),
            free_bytes: self.free_bytes,
            missing_bytes: self.missing_bytes,
            is_full: self.is_full,
            cause: self.cause.clone(),
            pinned_bytes: self.pinned_bytes,
            state_bytes: self.state_bytes,
            quota_bytes: self.quota_bytes,
        }
    }

    pub fn from_wire(wire: peer::Space) -> Self {
        let level = match wire.level() {
            peer::space::Level::Enough => SpaceLevel::Enough,
            peer::space::Level::Short => SpaceLevel::Short,
            peer::space::Level::Critical => SpaceLevel::Critical,
        };
        Self {
            level,
            dir: wire.dir.into(),
            free_bytes: wire.free_bytes,
            missing_bytes: wire.missing_bytes,
            is_full: wire.is_full,
            cause: wire.cause,
            pinned_bytes: wire.pinned_bytes,
            state_bytes: wire.state_bytes,
            quota_bytes: wire.quota_bytes,
        }
    }
}

impl fmt::Display for SpaceStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { dir, free_bytes, missing_bytes, cause, .. } = self;
        let (free, missing) = (ByteSize(*free_bytes), ByteSize(*missing_bytes));
        match cause.as_str() {
            "" => write!(out, "{free} free in {}, {missing} more needed", dir.display()),
            cause => write!(out, "{cause} in {}, {free} free", dir.display()),
        }?;
        if self.pinned_bytes >= REPORTED_PINNED_BYTES_MIN {
            write!(out, "; running backups and snapshot transfers keep {}", ByteSize(self.pinned_bytes))?;
        }
        Ok(())
    }
}

impl Health {
    /// As of the last check, which `control/space/` makes.
    pub fn space(&self) -> SpaceStatus {
        self.space.lock().clone()
    }

    pub fn update_space(&self, update: impl FnOnce(&mut SpaceStatus)) {
        update(&mut self.space.lock());
    }

    /// Whether the other voters have a quorum without this member, according to the leader.
    pub fn can_pause(&self) -> bool {
        self.pause_permission.is_valid()
    }
}

/// When the leader last permitted to pause.
#[derive(Default)]
pub struct PausePermission(Mutex<Option<rt::Instant>>);

impl PausePermission {
    /// Only the leader of this cluster may permit a pause. Another one may still use an address that is this member's
    /// now.
    pub fn record(&self, peers: &PeerPool, request: &peer::HelloRequest) {
        if let Some(may_pause) = request.may_pause
            && peers.check(request.envelope.as_ref()).is_ok()
        {
            *self.0.lock() = may_pause.then(rt::now);
        }
    }

    fn is_valid(&self) -> bool {
        self.0.lock().is_some_and(|at| rt::elapsed_since(at) < PAUSE_PERMISSION_TTL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_levels_have_hysteresis() {
        use SpaceLevel::{Critical, Enough, Short};
        let levels = |mib: u64| [Enough, Short, Critical].map(|before| SpaceLevel::from_free_bytes(mib * MIB, before));
        assert_eq!(levels(127), [Critical; 3]);
        assert_eq!(levels(128), [Short, Short, Critical]);
        assert_eq!(levels(192), [Short; 3]);
        assert_eq!(levels(255), [Short; 3]);
        assert_eq!(levels(256), [Enough, Short, Short]);
        assert_eq!(levels(384), [Enough; 3]);
    }

    #[test]
    fn full_disk_can_have_free_bytes() {
        let status = |before| SpaceStatus::of(Path::new("/data"), 500 * MIB, before);
        let with_files = |free| status(SpaceLevel::Enough).with_free_files(Some(free), SpaceLevel::Enough);
        assert_eq!(with_files(32), status(SpaceLevel::Enough));
        let full = with_files(3);
        assert_eq!(full.level, SpaceLevel::Critical);
        assert_eq!(full.to_string(), "3 free files (inodes) in /data, 524 MB free");
        assert_eq!(SpaceStatus::from_wire(full.to_wire()), full);
    }

    #[test]
    fn missing_bytes_are_reported() {
        let status = SpaceStatus::of(Path::new("/data"), 100 * MIB, SpaceLevel::Enough);
        let status = SpaceStatus { is_full: true, ..status };
        assert_eq!(status.to_string(), "105 MB free in /data, 298 MB more needed");
        assert_eq!(SpaceStatus::from_wire(status.to_wire()), status);
        assert_eq!(SpaceStatus::of(Path::new("/data"), 384 * MIB, SpaceLevel::Short).missing_bytes, 0);
    }

    #[test]
    fn only_a_member_of_this_cluster_permits_a_pause() {
        let (permission, peers) = (PausePermission::default(), PeerPool::in_memory());
        let permit = |envelope| {
            let request = peer::HelloRequest { may_pause: Some(true), envelope, ..Default::default() };
            permission.record(&peers, &request);
            permission.is_valid()
        };
        let own = peers.envelope(1);
        assert!(!permit(None) && !permit(Some(peer::Envelope { cluster_id: 2, ..own })));
        assert!(permit(Some(own)));
    }
}

//! Decides how much history an automatic compaction keeps: by age, by revisions, or by space.
//!
//! The *capacity* of a state is its quota, or what its disk allows if that is less. By space, all history stays while
//! the state fills at most half of that. Beyond, the newest events stay that fit into half of the remainder: a quarter
//! of the capacity at first, and less when the keys themselves need the space.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_store::mvcc;
use holdfast_store::storage::{EngineError, Usage};

use crate::health::ENOUGH_BYTES;
use crate::member::{AutoCompaction, Member, RequestError};

/// Samples per retention period.
const PERIOD_SAMPLES: u32 = 10;
const PERIOD_BESIDE_ARCHIVE: Duration = Duration::from_secs(3600);
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// As in etcd.
const REVISIONS_INTERVAL: Duration = Duration::from_secs(300);
const SPACE_INTERVAL: Duration = Duration::from_secs(1);
/// This part of the capacity is always left to history, because watchers need it. The state must also grow by as much
/// before its history is measured again.
const CAPACITY_PARTS: u64 = 32;
/// So that an almost full disk, which has its own alarm, does not take the history of a small state.
const DISK_CAPACITY_BYTES_MIN: u64 = 256 * 1024 * 1024;
/// The capacity is the highest of so many samples. Another program may fill the disk for a moment, and a compaction is
/// final, on all members.
const CAPACITY_SAMPLES: usize = 600;

pub(super) enum Retention {
    Revisions(i64),
    Samples {
        period: Duration,
        /// The newest revision at each of the last ticks, oldest first.
        samples: VecDeque<Revision>,
    },
    Space(SpaceRule),
}

impl Retention {
    /// `None` if all history is kept.
    pub fn of(setting: AutoCompaction) -> Option<Self> {
        let by_age = |period| Self::Samples { period, samples: VecDeque::new() };
        match setting {
            AutoCompaction::Off => None,
            AutoCompaction::Revisions { keep } => Some(Self::Revisions(keep)),
            AutoCompaction::Periodic { keep_ms } => Some(by_age(Duration::from_millis(keep_ms))),
            AutoCompaction::BesideArchive => Some(by_age(PERIOD_BESIDE_ARCHIVE)),
            AutoCompaction::WhileItFits => Some(Self::Space(SpaceRule::default())),
        }
    }

    /// See [`AutoCompaction::BesideArchive`].
    pub fn follow_migration(&mut self, setting: AutoCompaction, has_migration: bool) {
        if setting == AutoCompaction::BesideArchive && has_migration && !matches!(self, Self::Space(_)) {
            *self = Self::Space(SpaceRule::default());
        }
    }

    pub fn interval(&self) -> Duration {
        match self {
            Self::Revisions(_) => REVISIONS_INTERVAL,
            Self::Samples { period, .. } => (*period / PERIOD_SAMPLES).max(SAMPLE_INTERVAL_MIN),
            Self::Space(_) => SPACE_INTERVAL,
        }
    }

    /// The revision to compact now. Call it once in each [`Self::interval`].
    pub async fn next_compaction(&mut self, member: &Arc<Member>) -> Result<Option<Revision>, RequestError> {
        let upto = match self {
            Self::Revisions(keep) => Some(Revision(member.revision()?.0 - *keep)),
            Self::Samples { samples, .. } => add_sample(samples, member.revision()?),
            Self::Space(rule) => rule.next_compaction(member).await?,
        };
        Ok(upto.filter(|upto| *upto > Revision::FIRST))
    }
}

/// Returns the sample that is one period old.
fn add_sample(samples: &mut VecDeque<Revision>, newest: Revision) -> Option<Revision> {
    samples.push_back(newest);
    if samples.len() > PERIOD_SAMPLES as usize { samples.pop_front() } else { None }
}

#[derive(Default)]
pub(super) struct SpaceRule {
    /// At the last call.
    state_bytes: u64,
    /// The lowest size since the history last fitted.
    fitted_at_bytes: u64,
    /// One for each [`SPACE_INTERVAL`], the newest last.
    capacities: VecDeque<u64>,
}

impl SpaceRule {
    async fn next_compaction(&mut self, member: &Arc<Member>) -> Result<Option<Revision>, RequestError> {
        let reader = Arc::clone(member);
        let measure = move || Ok::<_, EngineError>((reader.usage()?, reader.disk().free_bytes(reader.data_dir())?));
        let (usage, free_bytes) = rt::spawn_blocking(measure).await.map_err(EngineError::Io)??;
        let capacity_bytes = self.lasting_capacity(capacity_bytes(usage, member.limits().quota_bytes_max, free_bytes));
        let Some(kept_bytes) = self.kept_bytes(usage.live_bytes, capacity_bytes) else { return Ok(None) };
        let engine = member.store().engine();
        let find = move || {
            let mut view = engine.view();
            view.disable_cache_fill();
            mvcc::revision_before_bytes(&*view, kept_bytes)
        };
        let upto = rt::spawn_blocking(find).await.map_err(EngineError::Io)??;
        if upto.is_none() {
            self.record_compaction();
        }
        Ok(upto)
    }

    pub fn record_compaction(&mut self) {
        self.fitted_at_bytes = self.state_bytes;
    }

    fn lasting_capacity(&mut self, newest_bytes: u64) -> u64 {
        if self.capacities.len() == CAPACITY_SAMPLES {
            self.capacities.pop_front();
        }
        self.capacities.push_back(newest_bytes);
        self.capacities.iter().copied().fold(0, u64::max)
    }

    /// How many bytes of events may stay. `None` if no compaction is due.
    fn kept_bytes(&mut self, state_bytes: u64, capacity_bytes: u64) -> Option<u64> {
        self.state_bytes = state_bytes;
        self.fitted_at_bytes = self.fitted_at_bytes.min(state_bytes);
        let part_bytes = capacity_bytes / CAPACITY_PARTS;
        let is_due = state_bytes > capacity_bytes / 2 && state_bytes - self.fitted_at_bytes >= part_bytes;
        is_due.then(|| (capacity_bytes.saturating_sub(state_bytes) / 2).max(part_bytes))
    }
}

fn capacity_bytes(usage: Usage, quota_bytes: u64, free_bytes: u64) -> u64 {
    let on_disk = usage.total_bytes.saturating_add(free_bytes).saturating_sub(ENOUGH_BYTES);
    quota_bytes.min(on_disk.max(DISK_CAPACITY_BYTES_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1024 * 1024 * 1024;

    #[test]
    fn periodic_retention_keeps_newer_revisions() {
        let mut samples = VecDeque::new();
        for i in 1..=10 {
            assert_eq!(add_sample(&mut samples, Revision(i * 10)), None, "the first period is not over");
        }
        assert_eq!(add_sample(&mut samples, Revision(110)), Some(Revision(10)));
        assert_eq!(add_sample(&mut samples, Revision(120)), Some(Revision(20)));
    }

    #[test]
    fn history_stays_until_half_of_the_capacity_and_then_shrinks_with_the_space() {
        let mut rule = SpaceRule::default();
        let mut kept_at = |state_bytes| rule.kept_bytes(state_bytes, 3200).inspect(|_| rule.record_compaction());
        let kept = [1600, 1700, 1750, 1000, 1700, 2800, 3300].map(&mut kept_at);
        assert_eq!(kept, [None, Some(750), None, None, Some(750), Some(200), Some(100)]);
    }

    #[test]
    fn small_disk_limits_the_capacity() {
        let usage = Usage { total_bytes: GIB, live_bytes: GIB };
        assert_eq!(capacity_bytes(usage, 8 * GIB, 100 * GIB), 8 * GIB);
        assert_eq!(capacity_bytes(usage, 8 * GIB, GIB + ENOUGH_BYTES), 2 * GIB);
    }

    #[test]
    fn shortage_of_the_disk_counts_only_if_it_lasts() {
        let mut rule = SpaceRule::default();
        assert_eq!(rule.lasting_capacity(8 * GIB), 8 * GIB);
        assert!((1..CAPACITY_SAMPLES).all(|_| rule.lasting_capacity(GIB) == 8 * GIB));
        assert_eq!(rule.lasting_capacity(GIB), GIB);
    }

    #[test]
    fn migration_replaces_only_the_default_retention() {
        let is_by_space = |setting, has_migration| {
            let mut retention = Retention::of(setting).unwrap();
            retention.follow_migration(setting, has_migration);
            matches!(retention, Retention::Space(_))
        };
        assert!(is_by_space(AutoCompaction::BesideArchive, true));
        assert!(!is_by_space(AutoCompaction::BesideArchive, false));
        assert!(!is_by_space(AutoCompaction::Periodic { keep_ms: 3_600_000 }, true));
    }
}

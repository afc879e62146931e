//! The reports that secondaries put into the timeline of their primary.
//!
//! ```text
//! secondaries/<time of the report>-<id of the secondary's cluster>-<digest>
//! ```
//!
//! Only the newest report of each cluster counts. Retention deletes the others.

use std::collections::BTreeMap;

use holdfast_proto::archive::SecondaryReport;

use crate::archive::error::split_damage;
use crate::archive::objects::{SECONDARIES, numbers_in};
use crate::archive::{Archive, ArchiveError, Catalog, ObjectInfo, is_future};

/// Reports that one listing reads.
const REPORTS_MAX: usize = 64;

/// By the id of the cluster. `objects` are sorted by their keys.
fn newest_of_each(objects: &[ObjectInfo]) -> BTreeMap<u64, &ObjectInfo> {
    let parsed = objects.iter().filter_map(|object| Some((numbers_in::<2>(&object.key, SECONDARIES)?, object)));
    parsed.filter(|([unix_ms, _], _)| !is_future(*unix_ms)).map(|([_, id], object)| (id, object)).collect()
}

impl Archive {
    /// Sets the report's timeline.
    pub async fn put_report(&self, report: SecondaryReport) -> Result<(), ArchiveError> {
        let secondary = report.secondary.clone().unwrap_or_default();
        let numbers = [secondary.reported_unix_ms, secondary.cluster.unwrap_or_default().id];
        let report = SecondaryReport { timeline: self.timeline().to_owned(), ..report };
        self.put_message(SECONDARIES, &numbers, report).await.map(drop)
    }

    /// The newest one of each cluster that has reported since this time. Passes over damaged ones.
    pub async fn reports_since(&self, unix_ms: u64) -> Result<Vec<SecondaryReport>, ArchiveError> {
        let (objects, mut reports) = (self.list_from(SECONDARIES, &[unix_ms]).await?, Vec::new());
        let keys: Vec<String> = newest_of_each(&objects).values().take(REPORTS_MAX).map(|it| it.key.clone()).collect();
        for key in keys {
            reports.extend(split_damage(self.get_message(&key, |it: &SecondaryReport| &it.timeline).await)?.ok());
        }
        Ok(reports)
    }

    /// The timelines of these histories in the same store.
    pub async fn of_histories(&self, history_ids: &[u64]) -> Result<Vec<Self>, ArchiveError> {
        let timelines = Self::timelines(self.keys()).await?;
        let archives = timelines.iter().map(|timeline| Self::new(self.keys(), timeline).without_retries());
        Ok(archives.filter(|archive| history_ids.contains(&archive.ids().1)).collect())
    }
}

impl Catalog {
    pub(in crate::archive) fn outdated_reports(&self) -> impl Iterator<Item = &ObjectInfo> {
        let newest: Vec<&ObjectInfo> = newest_of_each(&self.reports).into_values().collect();
        self.reports.iter().filter(move |object| !newest.contains(object))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::objects::key_of;

    #[test]
    fn retention_keeps_the_newest_report_of_each_cluster() {
        let key = |numbers: [u64; 2]| key_of(SECONDARIES, &numbers, &[0; 32]);
        let object = |numbers| ObjectInfo { key: key(numbers), bytes: 1, modified_unix_ms: 1 };
        let catalog = Catalog::sort([[1, 7], [2, 8], [3, 7], [u64::MAX, 7]].map(object).into());
        let outdated: Vec<_> = catalog.outdated_reports().map(|object| object.key.clone()).collect();
        assert_eq!(outdated, [[1, 7], [u64::MAX, 7]].map(key));
    }
}

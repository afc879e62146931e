//! Damage of a state: the first error that showed it, kept in a file until another state replaces this one.
//!
//! If members were compared, the file's last line has the IDs of those that may repair this state:
//!
//! ```text
//! <error>
//! repair from: 1f2e3d4c5b6a7988,8a9b0c1d2e3f4051
//! ```

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use holdfast_base::env::atomic_file::replace_file;
use holdfast_base::env::{Disk, read_file_if_exists, sometimes};
use holdfast_base::rt;

use crate::storage::engine::{Scan, ScanStep, View};
use crate::storage::{Column, EngineError};

/// Longer descriptions are cut.
const DETAIL_BYTES_MAX: usize = 4096;
/// Details, and the IDs of a hundred members.
const MARKER_BYTES_MAX: u64 = 8192;

/// Begins the line with the members that may repair a state.
const SOURCES: &str = "\nrepair from: ";

/// Whether one generation is damaged.
pub(super) struct Damage {
    found: OnceLock<DamageReport>,
    disk: Arc<dyn Disk>,
    /// Exists if the generation is damaged.
    marker: PathBuf,
}

#[derive(Debug)]
struct DamageReport {
    detail: String,
    /// Members that may repair the state. `None`: any that finds its own state whole.
    sources: Option<Vec<u64>>,
}

impl DamageReport {
    fn parse(text: &str) -> Self {
        let sources = text.rsplit_once(SOURCES).and_then(|(detail, ids)| {
            let ids = ids.split(',').map(|id| u64::from_str_radix(id, 16)).collect::<Result<Vec<_>, _>>();
            Some(Self { detail: detail.to_owned(), sources: Some(ids.ok()?) })
        });
        sources.unwrap_or_else(|| Self { detail: text.to_owned(), sources: None })
    }

    fn to_text(&self) -> String {
        let mut end = self.detail.len().min(DETAIL_BYTES_MAX);
        while !self.detail.is_char_boundary(end) {
            end -= 1;
        }
        let ids = self.sources.iter().flatten().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(",");
        let sources = if ids.is_empty() { String::new() } else { format!("{SOURCES}{ids}") };
        format!("{}{sources}", &self.detail[..end])
    }
}

impl Damage {
    /// Reads what an earlier run found.
    pub fn load(disk: Arc<dyn Disk>, marker: PathBuf) -> Self {
        let earlier = read_file_if_exists(disk.as_ref(), &marker, MARKER_BYTES_MAX);
        let found = match earlier {
            Ok(None) => OnceLock::new(),
            Ok(Some(text)) => OnceLock::from(DamageReport::parse(&String::from_utf8_lossy(&text))),
            Err(error) => OnceLock::from(DamageReport::parse(&format!("{}: {error}", marker.display()))),
        };
        Self { found, disk, marker }
    }

    pub fn detail(&self) -> Option<&str> {
        self.found.get().map(|found| found.detail.as_str())
    }

    pub fn sources(&self) -> Option<&[u64]> {
        self.found.get()?.sources.as_deref()
    }

    /// Records the damage that an error shows, if any.
    pub fn check<T>(&self, result: Result<T, EngineError>) -> Result<T, EngineError> {
        if let Err(EngineError::Corrupt { detail }) = &result {
            self.record(detail);
        }
        result
    }

    /// Waits for the disk, unless damage is known already.
    pub fn record(&self, detail: &str) {
        self.record_difference(detail, Vec::new());
    }

    /// Same, for damage that only the comparison with `sources` shows.
    pub fn record_difference(&self, detail: &str, sources: Vec<u64>) {
        if let Some(save) = self.set(detail, sources) {
            save();
        }
    }

    /// For async threads. A new thread saves the marker, because a damaged disk may hang too.
    pub fn record_without_waiting(&self, detail: &str) {
        if let Some(save) = self.set(detail, Vec::new())
            && let Err(error) = rt::spawn_thread("damage-marker", rt::block_in_place(save))
        {
            log_unsaved(&self.marker, &error);
        }
    }

    /// Returns the write of the marker, unless damage is known already.
    fn set(&self, detail: &str, sources: Vec<u64>) -> Option<impl FnOnce() + use<>> {
        let found = DamageReport { detail: detail.to_owned(), sources: (!sources.is_empty()).then_some(sources) };
        let (text, disk, marker) = (found.to_text(), Arc::clone(&self.disk), self.marker.clone());
        self.found.set(found).ok()?;
        sometimes!(StateDamageFound);
        tracing::error!(event = "damage", detail, doc = "docs/runbooks/corruption.md#state", "state corrupt");
        Some(move || {
            if let Err(error) = replace_file(&*disk, &marker, |file| file.write_all_at(text.as_bytes(), 0)) {
                log_unsaved(&marker, &error);
            }
        })
    }
}

/// After a restart, the next read of the damaged part finds it again.
fn log_unsaved(marker: &Path, error: &std::io::Error) {
    tracing::warn!(path = %marker.display(), %error, "file save failed");
}

impl fmt::Debug for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Damage").field(&self.found).finish()
    }
}

/// A view that records damage when an error shows it.
pub(super) struct CheckedView<'a> {
    pub view: Box<dyn View + 'a>,
    pub damage: &'a Damage,
}

impl View for CheckedView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<bytes::Bytes>, EngineError> {
        self.damage.check(self.view.get(column, key))
    }

    fn multi_get(&self, column: Column, keys: &[&[u8]]) -> Result<Vec<Option<bytes::Bytes>>, EngineError> {
        self.damage.check(self.view.multi_get(column, keys))
    }

    fn disable_cache_fill(&mut self) {
        self.view.disable_cache_fill();
    }

    fn get_cached(&self, column: Column, key: &[u8]) -> Result<Option<bytes::Bytes>, EngineError> {
        self.view.get_cached(column, key).inspect_err(|error| {
            if let EngineError::Corrupt { detail } = error {
                self.damage.record_without_waiting(detail);
            }
        })
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.damage.check(self.view.seek_scan(column, scan, visit))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use holdfast_base::env::FaultyDisk;

    use super::*;

    #[test]
    fn damage_and_possible_sources_survive_a_restart() {
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
        let load = |name: &str| Damage::load(Arc::clone(&disk), PathBuf::from(name));
        load("/different").record_difference("key a differs", vec![0x1f, u64::MAX]);
        let found = load("/different");
        assert_eq!((found.detail(), found.sources()), (Some("key a differs"), Some(&[0x1f, u64::MAX][..])));
        load("/corrupt").record(&"é".repeat(DETAIL_BYTES_MAX));
        let found = load("/corrupt");
        assert_eq!((found.detail().map(str::len), found.sources()), (Some(DETAIL_BYTES_MAX), None));
        assert_eq!(load("/whole").detail(), None);
    }

    #[tokio::test]
    async fn damage_is_known_while_the_disk_hangs_and_saved_afterwards() {
        const LIMIT: Duration = Duration::from_secs(20);
        let disk = Arc::new(FaultyDisk::new(1));
        let load = || Damage::load(disk.clone(), PathBuf::from("/marker"));
        let (damage, hung) = (load(), disk.hang());
        let recording = rt::spawn_blocking(move || {
            damage.record_without_waiting("wrong checksum");
            damage
        });
        let damage = rt::timeout(LIMIT, recording).await.expect("it waits for the disk").unwrap();
        assert_eq!(damage.detail(), Some("wrong checksum"));
        drop(hung);
        let saved = async {
            while load().detail() != damage.detail() {
                rt::sleep(Duration::from_millis(1)).await;
            }
        };
        rt::timeout(LIMIT, saved).await.expect("the marker is not saved");
    }
}

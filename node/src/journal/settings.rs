//! Logs how the version and the settings differ from those of the last run, which `settings.json` has.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use holdfast_base::env::{Disk, read_file_if_exists, replace_file};

const FILE: &str = "settings.json";
const FILE_BYTES_MAX: u64 = 1024 * 1024;
const VERSION: &str = "version";

/// `given` are the settings that do not have their default, as text. Blocks.
pub fn record_changed_settings(disk: &dyn Disk, data_dir: &Path, given: &BTreeMap<String, String>) -> io::Result<()> {
    let (path, mut now) = (data_dir.join(FILE), given.clone());
    now.insert(VERSION.to_owned(), env!("CARGO_PKG_VERSION").to_owned());
    let stored = read_file_if_exists(disk, &path, FILE_BYTES_MAX).ok().flatten();
    let last: Option<BTreeMap<String, String>> = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    if let Some(last) = &last {
        for setting in last.keys().chain(now.keys()).collect::<BTreeSet<_>>() {
            let [before, after] = [last, &now].map(|values| values.get(setting).map_or("(default)", String::as_str));
            if before != after && setting == VERSION {
                tracing::info!(event = "upgrade", before, after, "version changed");
            } else if before != after {
                tracing::info!(event = "configuration", setting, before, after, "setting changed");
            }
        }
    }
    if last.as_ref() == Some(&now) {
        return Ok(());
    }
    let text = serde_json::to_vec_pretty(&now)?;
    replace_file(disk, &path, |file| file.write_all_at(&text, 0))
}

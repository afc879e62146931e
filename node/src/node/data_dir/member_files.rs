//! The files that belong to a member's id. The directories may also have an operator's files.

use std::io;
use std::path::Path;

use holdfast_base::env::Disk;

const NAMES: [&str; 9] =
    ["IDENTITY", "BOOTSTRAP", "ACKNOWLEDGED", "RESTORE", "ORIGIN", "WAL-CREATED", "state", "snapshots", "incoming"];
/// Of copies and temporary files.
const SUFFIXES: [&str; 6] = ["", ".copy", ".tmp", ".copy.tmp", ".damaged", ".unconfirmed"];

/// Calls `take` with the directory and the name of each, and syncs the directories. The log may be on another disk.
pub fn take_all(
    disk: &dyn Disk,
    (data_dir, wal_dir): (&Path, &Path),
    take: impl Fn(&Path, &str) -> io::Result<()>,
) -> io::Result<()> {
    let is_member_file =
        |name: &str| NAMES.iter().filter_map(|own| name.strip_prefix(own)).any(|suffix| SUFFIXES.contains(&suffix));
    let is_log_file: &dyn Fn(&str) -> bool = &holdfast_store::wal::is_log_file;
    for (dir, is_own) in [(wal_dir, is_log_file), (data_dir, &is_member_file)] {
        if disk.exists(dir)? {
            disk.list(dir)?.iter().filter(|name| is_own(name)).try_for_each(|name| take(dir, name))?;
            disk.sync_dir(dir)?;
        }
    }
    Ok(())
}

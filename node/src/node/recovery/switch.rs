//! Takes a member from the old cluster to the recovered one, before it opens any data.
//!
//! ```text
//!   on the host:    recovery.tmp/ --commit--> recovery/ --old files set aside--> first-state/ --> installed
//!   on the others:  REPLACED --old files set aside--> removed --> the member is empty, and joins
//! ```
//!
//! Each step is a rename, so the next start continues after a crash. `recovery/` is a data directory with the first
//! state, and has a file `REPLACED` too.

use std::io;
use std::path::Path;

use holdfast_base::env::Disk;
use holdfast_proto::peer::ClusterReplacement;

use super::set_aside;
use crate::member::replaced;
use crate::node::bootstrap::{FIRST_STATE, install_first_state};

pub const UNFINISHED: &str = "recovery.tmp";
const COMMITTED: &str = "recovery";

fn remove_if_exists(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if disk.exists(dir)? { disk.remove_dir_all(dir) } else { Ok(()) }
}

pub fn remove_unfinished(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    remove_if_exists(disk, &data_dir.join(UNFINISHED))
}

/// From here on the new cluster exists.
pub fn commit(disk: &dyn Disk, data_dir: &Path, notice: &ClusterReplacement) -> io::Result<()> {
    replaced::write(disk, &data_dir.join(UNFINISHED), notice)?;
    disk.rename(&data_dir.join(UNFINISHED), &data_dir.join(COMMITTED))?;
    disk.sync_dir(data_dir)
}

/// For each start. Also installs the first state of an `init`.
pub fn finish(disk: &dyn Disk, data_dir: &Path, wal_dir: &Path) -> io::Result<()> {
    remove_unfinished(disk, data_dir)?;
    let committed = data_dir.join(COMMITTED);
    let of_host = replaced::load(disk, &committed)?;
    let (is_host, received) = (of_host.is_some(), replaced::load(disk, data_dir)?);
    if let Some(notice) = of_host.as_ref().or(received.as_ref()).filter(|notice| notice.is_recovery()) {
        set_aside::take_member_files(disk, data_dir, wal_dir, notice)?;
        if received.is_some() {
            disk.remove_file(&data_dir.join(replaced::FILE))?;
            disk.sync_dir(data_dir)?;
        }
        if is_host {
            disk.rename(&committed, &data_dir.join(FIRST_STATE))?;
            disk.sync_dir(data_dir)?;
        }
    }
    install_first_state(disk, data_dir)
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::{CrashPolicy, FaultyDisk, OpenMode, read_file};

    use super::*;

    const OLD: [&str; 4] = ["IDENTITY", "RESTORE", "state/CURRENT", "wal/meta.a"];

    fn create(disk: &FaultyDisk, path: &Path, content: &str) {
        disk.create_dir_all(path.parent().unwrap()).unwrap();
        let file = disk.open(path, OpenMode::CreateNew).unwrap();
        file.write_all_at(content.as_bytes(), 0).and_then(|()| file.sync()).unwrap();
        disk.sync_dir(path.parent().unwrap()).unwrap();
    }

    #[test]
    fn switch_survives_a_power_loss_at_each_step() {
        let (data, wal) = (Path::new("/data"), Path::new("/data/wal"));
        for (seed, steps) in (0..5).flat_map(|seed| (0..60).map(move |steps| (seed, steps))) {
            let disk = FaultyDisk::new(seed);
            OLD.iter().for_each(|name| create(&disk, &data.join(name), "old"));
            for name in ["RESTORE", "state/CURRENT"] {
                create(&disk, &data.join(UNFINISHED).join(name), "new");
            }
            commit(&disk, data, &ClusterReplacement { recovered_unix_ms: 7, ..Default::default() }).unwrap();
            disk.power_off_after(steps);
            let is_finished = finish(&disk, data, wal).is_ok();
            assert!(is_finished || steps < 59, "the last rounds must reach the end");
            disk.crash(CrashPolicy::KeepSubset);
            finish(&disk, data, wal).unwrap();
            let content = |path: &str| String::from_utf8(read_file(&disk, &data.join(path), 9).unwrap()).unwrap();
            let kept =
                ["set-aside/7/IDENTITY", "set-aside/7/RESTORE", "set-aside/7/state/CURRENT", "wal/set-aside/7/meta.a"];
            assert_eq!(kept.map(content), ["old"; 4], "seed {seed}, {steps} steps");
            assert_eq!(["RESTORE", "state/CURRENT"].map(content), ["new"; 2], "seed {seed}, {steps} steps");
            assert_eq!(disk.list(data).unwrap(), ["RESTORE", "set-aside", "state", "wal"]);
            assert_eq!(disk.list(wal).unwrap(), ["set-aside"]);
        }
    }
}

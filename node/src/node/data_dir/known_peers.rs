//! Stores the peer URLs of the other members. A member whose log or state is unreadable finds its peers with them, also
//! if `--initial-cluster` is outdated or names only itself.
//!
//! `PEER-URLS` has one URL per line, and then a crc32. It only contains hints, so a file that is invalid is ignored.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::codec::checksum::{append_checksum, strip_checksum};
use holdfast_base::env::{Disk, read_either, replace_twice};
use holdfast_base::rt;

use crate::member::Member;

const FILE: &str = "PEER-URLS";
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Interval between checks for changes to save.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

pub fn load(disk: &dyn Disk, data_dir: &Path) -> BTreeSet<String> {
    let decode = |bytes: &[u8]| {
        let text = strip_checksum(bytes).map(String::from_utf8_lossy).ok_or(())?;
        Ok::<_, ()>(text.lines().map(str::to_owned).collect())
    };
    let read = read_either(disk, &data_dir.join(FILE), FILE_BYTES_MAX, decode);
    read.ok().flatten().and_then(Result::ok).unwrap_or_default()
}

/// Runs as long as the node. `saved` is what [`load`] has returned.
pub async fn run_saving(member: Arc<Member>, mut saved: BTreeSet<String>) {
    let (disk, data_dir) = (Arc::clone(member.disk()), member.data_dir().to_owned());
    loop {
        let members = member.members();
        let others = members.members.iter().filter(|entry| entry.id != member.member_id());
        let urls: BTreeSet<String> = others.flat_map(|entry| entry.member.peer_urls.clone()).collect();
        // The list is empty while a new member has no entries, or the membership entry is corrupt.
        if urls != saved && !members.members.is_empty() {
            let mut bytes = urls.iter().flat_map(|url| [url, "\n"]).collect::<String>().into_bytes();
            append_checksum(&mut bytes);
            let (disk, path) = (Arc::clone(&disk), data_dir.join(FILE));
            match rt::spawn_blocking(move || replace_twice(disk.as_ref(), &path, &bytes)).await.and_then(|done| done) {
                Ok(()) => saved = urls,
                // A broken or full disk is reported elsewhere.
                Err(error) => tracing::debug!(%error, file = FILE, "peer address save failed"),
            }
        }
        rt::sleep(SAVE_INTERVAL).await;
    }
}

//! Stops a member whose cluster was replaced by a restore (decisions/0040).
//!
//! The member stores the fact in the file `REPLACED`, a `holdfast.peer.v1.ClusterReplacement`, and restarts. A start
//! that finds the file serves nothing, also if the archive and the restored cluster are out of reach by then. After a
//! recovery, that start sets the data aside (`node/recovery/switch.rs`).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{Disk, read_file_if_exists, replace_file};
use holdfast_base::rt;
use holdfast_proto::peer::ClusterReplacement;
use holdfast_store::state;
use prost::Message as _;

use super::Member;

const DOC: &str = "docs/runbooks/wrong-data.md#cluster-replaced";
pub const FILE: &str = "REPLACED";
const FILE_BYTES_MAX: u64 = 64 * 1024;
/// A member stops also if its disk hangs.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// The file counts also if its content is damaged.
pub fn load(disk: &dyn Disk, data_dir: &Path) -> std::io::Result<Option<ClusterReplacement>> {
    let bytes = read_file_if_exists(disk, &data_dir.join(FILE), FILE_BYTES_MAX)?;
    Ok(bytes.map(|bytes| ClusterReplacement::decode(&*bytes).unwrap_or_default()))
}

pub fn write(disk: &dyn Disk, dir: &Path, replacement: &ClusterReplacement) -> std::io::Result<()> {
    replace_file(disk, &dir.join(FILE), |file| file.write_all_at(&replacement.encode_to_vec(), 0))
}

/// Only logs a failure, because the next start can find the evidence again.
pub async fn store(disk: &Arc<dyn Disk>, data_dir: &Path, replacement: &ClusterReplacement) {
    let (disk, dir, replacement) = (Arc::clone(disk), data_dir.to_owned(), replacement.clone());
    let storing = rt::spawn_blocking(move || write(&*disk, &dir, &replacement));
    if !matches!(rt::timeout(STORE_TIMEOUT, storing).await, Ok(Ok(Ok(())))) {
        tracing::warn!(file = FILE, doc = "docs/runbooks/wrong-data.md#cluster-replaced", "file write failed");
    }
}

impl Member {
    /// For the members of the clusters that this one has replaced, which may still call its addresses.
    pub fn replacement(&self) -> Option<ClusterReplacement> {
        state::replacement(&*self.store().engine().view(), self.peers().cluster(), self.cluster_name()).ok()?
    }

    pub async fn stop_as_replaced(&self, replacement: &ClusterReplacement) -> ! {
        store(self.disk(), self.data_dir(), replacement).await;
        let doc = if replacement.is_recovery() { "docs/runbooks/recover.md" } else { DOC };
        self.halt().restart(&format!("cluster replaced by {replacement}"), doc);
        std::future::pending().await
    }
}

//! Stops a member whose cluster was replaced by a restore (decisions/0040).
//!
//! The member stores the fact in the file `REPLACED`, a `holdfast.peer.v1.ClusterReplacement`, and restarts. A start
//! that finds the file serves nothing, also if the archive and the restored cluster are out of reach by then.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{Disk, read_file_if_exists, replace_file};
use holdfast_base::rt;
use holdfast_proto::peer::ClusterReplacement;
use prost::Message as _;

use super::Member;

const DOC: &str = "docs/runbooks/wrong-data.md#cluster-replaced";
const FILE: &str = "REPLACED";
const FILE_BYTES_MAX: u64 = 64 * 1024;
/// A member stops also if its disk hangs.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// The file counts also if its content is damaged.
pub fn load(disk: &dyn Disk, data_dir: &Path) -> std::io::Result<Option<ClusterReplacement>> {
    let bytes = read_file_if_exists(disk, &data_dir.join(FILE), FILE_BYTES_MAX)?;
    Ok(bytes.map(|bytes| ClusterReplacement::decode(&*bytes).unwrap_or_default()))
}

/// Only logs a failure, because the next start can find the evidence again.
pub async fn store(disk: &Arc<dyn Disk>, data_dir: &Path, replacement: &ClusterReplacement) {
    let (disk, path) = (Arc::clone(disk), data_dir.join(FILE));
    let bytes = replacement.encode_to_vec();
    let storing = rt::spawn_blocking(move || replace_file(&*disk, &path, |file| file.write_all_at(&bytes, 0)));
    if !matches!(rt::timeout(STORE_TIMEOUT, storing).await, Ok(Ok(Ok(())))) {
        tracing::warn!(file = FILE, doc = "docs/runbooks/wrong-data.md#cluster-replaced", "file write failed");
    }
}

impl Member {
    pub async fn stop_as_replaced(&self, replacement: &ClusterReplacement) -> ! {
        store(self.disk(), self.data_dir(), replacement).await;
        self.halt().restart(&format!("cluster replaced by {replacement}"), DOC);
        std::future::pending().await
    }
}

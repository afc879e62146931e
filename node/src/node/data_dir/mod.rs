//! The directories of a node, and the small files that it keeps beside its log and its state.
//!
//! ```text
//!   directories.rs      checks and locks the directories, before any data is opened
//!   identity.rs         the ids of the cluster and the member: determined once, checked at every start
//!   member_files.rs     all files that belong to that identity
//!   known_peers.rs      the peer URLs of the other members
//!   peer_addresses.rs   the last IP addresses of their host names
//! ```
//!
//! The last two are only hints, so invalid content is ignored.

pub(super) mod directories;
pub(crate) mod identity;
pub(crate) mod known_peers;
pub(super) mod member_files;
pub(super) mod peer_addresses;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use holdfast_base::env::Disk;

use self::identity::NodeIdentity;

/// Restores the small files that are damaged or missing. Loading restores a file from its copy.
pub fn verify_files(disk: &dyn Disk, data_dir: &Path, identity: &NodeIdentity) -> io::Result<()> {
    if NodeIdentity::load(disk, data_dir).ok().flatten().as_ref() != Some(identity) {
        identity.store(disk, data_dir).map_err(io::Error::other)?;
        tracing::warn!(event = "repair", file = "IDENTITY", "file restored from memory");
    }
    known_peers::load(disk, data_dir);
    NodeIdentity::mark_log_created(disk, data_dir).map_err(io::Error::other)
}

//! Makes a command that root runs work as the user who owns its directory.
//!
//! That user can put a link anywhere below the directory, at any time, and root would write wherever it leads. The
//! files also get the owner that the member needs.
#![allow(clippy::disallowed_methods, reason = "owners and links exist only on the real disk")]

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags, openat};

use super::LOST_AND_FOUND;

const ROOT_UID: u32 = 0;
/// As in Linux.
const LINKS_MAX: usize = 40;

/// Gives up root's rights for good if another user owns one of these directories or a directory above it. Returns that
/// user's id. The directories need not exist.
#[expect(unsafe_code, reason = "std cannot change the user of a running process")]
pub fn become_owner_of(dirs: &[&Path]) -> io::Result<Option<u32>> {
    // SAFETY: the call has no arguments, and cannot fail.
    if unsafe { libc::geteuid() } != ROOT_UID {
        return Ok(None);
    }
    let owners = dirs.iter().map(|dir| owner_of(dir)).collect::<io::Result<Vec<_>>>()?;
    let Some(owner) = owners.into_iter().flatten().next() else { return Ok(None) };
    for dir in dirs {
        // A directory that is missing or unusable is reported when it is written.
        let _unchanged = give_mount_point(dir, &owner);
    }
    // SAFETY: `setgroups` reads no memory for an empty list, and the other calls take only numbers.
    let has_failed = unsafe {
        libc::setgroups(0, std::ptr::null()) != 0 || libc::setgid(owner.gid()) != 0 || libc::setuid(owner.uid()) != 0
    };
    if has_failed { Err(io::Error::last_os_error()) } else { Ok(Some(owner.uid())) }
}

/// The last part of the path that a user other than root owns. Follows only root's links.
fn owner_of(path: &Path) -> io::Result<Option<Metadata>> {
    let mut path = std::path::absolute(path)?;
    let mut owner = None;
    'path: for _ in 0..LINKS_MAX {
        let mut walked = PathBuf::new();
        let mut parts = path.components();
        while let Some(part) = parts.next() {
            let next = walked.join(part);
            let Ok(about) = fs::symlink_metadata(&next) else { break };
            match (about.uid(), about.is_symlink()) {
                (ROOT_UID, true) => {
                    path = walked.join(fs::read_link(&next)?).join(parts.as_path());
                    continue 'path;
                }
                (ROOT_UID, false) => {}
                (_, true) => return Ok(Some(about)),
                (_, false) => owner = Some(about),
            }
            walked = next;
        }
        return Ok(owner);
    }
    Err(rustix::io::Errno::LOOP.into())
}

/// A new file system belongs to root. Gives it to `owner` if it is empty, and mounted in a directory of that user.
fn give_mount_point(path: &Path, owner: &Metadata) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let dir = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let parent = File::from(openat(&dir, c"..", flags, Mode::empty())?);
    let entries = Dir::read_from(&dir)?.collect::<Result<Vec<_>, _>>()?;
    let is_standard = |name: &[u8]| [".", "..", LOST_AND_FOUND].iter().any(|standard| standard.as_bytes() == name);
    let is_empty = entries.iter().all(|entry| is_standard(entry.file_name().to_bytes()));
    if is_empty && dir.metadata()?.uid() == ROOT_UID && parent.metadata()?.uid() == owner.uid() {
        fchown(&dir, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(())
}

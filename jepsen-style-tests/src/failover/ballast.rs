//! Makes a member large. Linux closes the sockets of a killed process only after it has freed the memory.
//!
//! Holdfast limits its caches, so stored data does not make a member large. Instead, the unused part of the main
//! thread's stack is filled through `/proc/<pid>/mem`. That gives either server anonymous memory in small pages.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt as _;

use rlimit::Resource;

pub const BALLAST_BYTES: u64 = 2 << 30;
/// Stays free for the member's own use of its stack.
const MARGIN_BYTES: u64 = 16 << 20;
const CHUNK_BYTES: usize = 1 << 20;

/// Raises the stack limit, which processes inherit that are started from now on.
pub fn allow() -> io::Result<()> {
    Resource::STACK.set(BALLAST_BYTES + 4 * MARGIN_BYTES, Resource::STACK.get_hard()?)
}

/// `pid` is a child of this process. Blocks for some seconds.
pub fn add(pid: u32) -> io::Result<()> {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let stack = maps.lines().find(|line| line.ends_with("[stack]"));
    let lowest = stack.and_then(|line| u64::from_str_radix(line.split_once('-')?.0, 16).ok());
    let end = lowest.ok_or_else(|| io::Error::other("no stack in the memory map"))? - MARGIN_BYTES;
    let memory = OpenOptions::new().write(true).open(format!("/proc/{pid}/mem"))?;
    let chunk = vec![1; CHUNK_BYTES];
    (end - BALLAST_BYTES..end).step_by(CHUNK_BYTES).try_for_each(|address| memory.write_all_at(&chunk, address))
}

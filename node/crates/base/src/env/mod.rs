//! The environment of a node: disk, fail-stop ([`Halt`]), and the process's output ([`Output`]). Time, tasks and
//! randomness are in [`crate::rt`].
//!
//! All durable data except RocksDB's goes through [`Disk`]. [`FaultyDisk`] replaces [`RealDisk`] in tests, and loses,
//! tears or rejects data on command.
//!
//! Only for tests, and without effect in release builds: mutants ([`mutants`]), markers of rare paths ([`probe`]) and
//! safety events ([`safety_events`]).

pub mod atomic_file;
#[cfg(test)]
mod conformance;
mod descriptors;
mod disk;
mod faulty;
mod halt;
pub mod mutants;
mod output;
mod owner;
pub mod probe;
mod real;
pub mod safety_events;
mod scratch;
pub mod stored_twice;

pub use atomic_file::replace_file;
pub use descriptors::{DescriptorBudget, raise_open_files_limit};
pub use disk::{Disk, DiskFile, DiskLock, LOST_AND_FOUND, OpenMode, read_file, read_file_if_exists};
pub use faulty::{CrashPolicy, DiskCounters, FaultyDisk};
pub use halt::Halt;
pub use output::{Output, Priority, flush_outputs, lines_lost, reopen_outputs};
pub use owner::become_owner_of;
pub use real::{RealDisk, exit_now, ignore_hangup, make_files_private, restart_now};
pub use scratch::ScratchDisk;
pub use stored_twice::{exists_either, peek_either, read_either, replace_twice};

pub use crate::{mutant_active, sometimes};

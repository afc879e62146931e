//! Hashes and checks that show a damaged history, and reads of what is left of one.
//!
//! A hash at an agreed revision and compaction is equal on all members, however far their GC has come.

pub(super) mod check_current;
pub(super) mod chunk_hash;
pub(super) mod hash;
pub(super) mod salvage;

//! Hashes and checks that show a damaged history, and reads of what is left of one.

pub(super) mod check_current;
pub(super) mod chunk_hash;
pub(super) mod hash;
pub(super) mod salvage;

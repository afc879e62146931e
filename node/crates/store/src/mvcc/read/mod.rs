//! Reads of ranges, at the newest revision or at an older one.

pub(super) mod counts;
pub(super) mod pages;
pub(super) mod past;
pub(super) mod range;
pub(super) mod range_chunks;
pub(super) mod scan;
mod select;

//! Keys and values: reads, writes, transactions and watches.
//!
//! `kv` and `txn` build requests, `range` encodes their key ranges, and `read` chooses the member for a read that may
//! be stale. `past` reads an earlier state, also from the archive. A builder sends nothing until it is awaited. Reads
//! and writes go through `call`, which decides about retries. `watch` keeps a stream of its own, and resumes it without
//! gaps or duplicates. `entry`, `counter`, `update` and `live_copy` are built on these.

pub(crate) mod archive;
pub(crate) mod counter;
pub(crate) mod entry;
pub(crate) mod expiring;
pub(crate) mod kv;
pub(crate) mod live_copy;
pub(crate) mod past;
pub(crate) mod range;
pub(crate) mod read;
pub(crate) mod txn;
mod update;
pub(crate) mod watch;

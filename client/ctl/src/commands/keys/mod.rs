//! Commands on keys: `put`, `get`, `del`, `txn` and `watch`.
//!
//! The operations of `txn` are parsed with the arguments of `put`, `get` and `del`, so they have the same syntax.

pub(crate) mod del;
pub(crate) mod get;
pub(crate) mod put;
pub(crate) mod txn;
pub(crate) mod watch;

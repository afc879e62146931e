//! Commands on keys: `put`, `add`, `get`, `del`, `txn` and `watch`.
//!
//! The operations of `txn` are parsed with the arguments of the first four, so they have the same syntax.

pub(crate) mod add;
mod condition;
pub(crate) mod del;
pub(crate) mod get;
pub(crate) mod put;
pub(crate) mod txn;
pub(crate) mod watch;

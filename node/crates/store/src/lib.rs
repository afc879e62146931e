//! A member's data and its rules: the Raft log, the state, and what each command does to it.
//!
//! ```text
//!   state watch                   commands become effects; effects become events
//!   mvcc lease lock auth policy   keys with their history; leases; lock queues; users and roles; tenants' limits
//!   storage wal                   the storage engines; the Raft log
//! ```
//!
//! The code is synchronous, uses no network, and gets the time from its caller. So the same entries give the same state
//! on every member and in every restore, and tests need no running member.
//! Only the counts of keys, the flush of the write buffer and the marker of damage run in the background.

pub mod auth;
pub mod inspect;
pub mod lease;
pub mod lock;
pub mod mvcc;
pub mod policy;
pub mod state;
pub mod storage;
pub mod wal;
pub mod watch;

//! What the connections of a port may use: file descriptors, memory and processor time.
//!
//! No client can take what a member needs to live. At a limit, the connection that uses the most gives way, so that
//! new clients and operators still get in.

pub(super) mod run_queue;

pub(super) mod pace;

pub(super) mod partial;

pub(super) mod connections;

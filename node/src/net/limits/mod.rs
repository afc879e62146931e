//! What the connections of a port may use: file descriptors, memory and processor time.
//!
//! ```text
//!   connections/   the number of connections, and the memory of each
//!   partial.rs     the memory of messages that have not arrived completely
//!   pace.rs        how fast requests are read from a connection
//!   run_queue.rs   keeps the tasks of clients from delaying those of Raft
//! ```
//!
//! No client can take what a member needs to live. At a limit, the connection that uses the most gives way, so that
//! new clients and operators still get in.

pub(super) mod run_queue;

pub(super) mod pace;

pub(super) mod partial;

pub(super) mod connections;

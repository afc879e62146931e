//! Decides which writes start, wait or are rejected, and meters the rates of tenants. See docs/OVERLOAD.md.
//!
//! ```text
//!   P0  queue --- fixed share ------------------.
//!   P1  queue --- adaptive limit ----------------+--> proposal queue --> log --> apply
//!   P2  queue --- a quarter of that limit ------'                                  |
//!                       ^------------------ how busy the apply thread is ----------'
//! ```
//!
//! All writes share one log and one apply thread, where none can pass another. So a lock is fast under overload only if
//! the surplus waits before the log. Reads of many rows have queues of their own (`rt/client_pool/`).

mod adaptive_limit;
mod busy_time;
mod token_bucket;
mod write_gate;

pub use busy_time::BusyTime;
pub use token_bucket::TokenBucket;
pub use write_gate::{NotAdmitted, WriteGate};

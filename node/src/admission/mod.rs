//! Decides which writes start, wait or are rejected, and meters the rates of tenants. See docs/operate/overload.md.
//!
//! ```text
//!   P0  queue --- fixed share ------------------.
//!   P1  queue --- adaptive limit ----------------+--> proposal queue --> log --> apply
//!   P2  queue --- a quarter of that limit ------'                                  |
//!                       ^------------------ the cost of a write in apply ----------'
//! ```
//!
//! All writes share one log and one apply thread, where none can pass another. So a lock is fast under overload only if
//! the surplus waits before the log. Reads of many rows have queues of their own (`rt/client_pool/`).

mod pacer;
mod release_allowance;
mod tenants;
mod write_gate;

pub use pacer::Pacer;
pub use release_allowance::{Hold, ReleaseAllowance};
pub use tenants::{OverRate, Rates, Tenants};
pub use write_gate::{NotAdmitted, WriteGate, WriteSize};

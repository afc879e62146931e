//! What every part of the server builds on. Nothing here knows of keys, Raft or clients.
//!
//! ```text
//!   types    identifiers, key ranges, limits, conditions
//!   memory   one budget for all memory that load can fill
//!   codec    encodings of keys, records and messages
//!   rt       tasks, clocks and random numbers, real or simulated
//!   env      the disk, fail-stop, and the process's output
//!   metrics  all metrics
//!   tls      certificates, and which ones are trusted
//! ```
//!
//! Other code uses time, chance, threads and files only through [`rt`] and [`env`](mod@env), so the simulator can
//! replace them. `node/clippy.toml` enforces this.
//!
//! This crate and `holdfast-store` are apart from the server so that their tests need only a third of it compiled.

pub mod codec;
pub mod env;
pub mod memory;
pub mod metrics;
pub mod rt;
pub mod tls;
pub mod types;

//! TLS with real processes: accepted and rejected certificates, and reloading under load.

mod access_table;
pub mod authority;
mod clients;
mod expiry;
pub mod fixture;
mod forms;
mod invalid_start;
mod peer_port;
mod peers;
mod raw_grpc;
mod recovery;
mod reload;
mod spiffe;
mod tools;
mod users;
mod wire;

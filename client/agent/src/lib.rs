//! The services of `holdfast agent`: etcd's gRPC API, served through a [`Client`](holdfast_client::Client).
//!
//! ```text
//!   call -> service.rs: limits -> methods.rs -+-> unary.rs      reads and writes; replay.rs restores a lost response
//!                                             +-> renewals.rs   each renewal is one read at the leader
//!                                             +-> watch/        one stream upstream, opened again where it broke
//!                                             +-> locks.rs      Lock and Election, as keyed writes and a wait
//!                                             `-> streams.rs    other streams, and all other methods, sent once
//! ```
//!
//! The client selects members, repeats and hedges (`holdfast_client::relay`). Messages stay bytes unless the agent
//! needs their content.
//!
//! - A write that may have been executed is repeated only under an idempotency key that the cluster honours.
//! - The agent renews a lease only for a request of the application.
//! - A watch gets each event once and in order, and no progress notification before an event that it covers.
//! - Time and tasks come from the client's `rt`, so the simulator runs this code.
//!
//! docs/decisions/0041-agent.md has the reasons.

#![warn(missing_docs)]

mod bodies;
mod enqueue_order;
mod limits;
mod locks;
mod methods;
pub mod mutants;
mod options;
mod orphans;
mod range_position;
mod renewals;
mod replay;
mod service;
mod streams;
mod unary;
mod watch;

pub use limits::AgentStats;
pub use options::{AgentOptions, client_options};
pub use service::Agent;

/// The messages of a response.
type Messages = futures::stream::BoxStream<'static, Result<bytes::Bytes, tonic::Status>>;

fn encode(message: &impl prost::Message) -> bytes::Bytes {
    message.encode_to_vec().into()
}

fn decode<M: prost::Message + Default>(message: bytes::Bytes) -> Result<M, tonic::Status> {
    M::decode(message).map_err(|error| tonic::Status::internal(format!("holdfast: malformed message: {error}")))
}

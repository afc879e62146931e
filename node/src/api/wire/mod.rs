//! Requests and responses as bytes: what is checked before a request is decoded, and how responses are encoded and
//! sent without blocking an async thread.
//!
//! ```text
//!   requests    txn_shape.rs bounds a transaction; direct.rs calls the most frequent methods
//!   responses   large_response.rs, in pieces.rs, counted by response_memory.rs; response_stream.rs for streams
//!   both        transport.rs makes the gRPC library behave like grpc-go; batch.rs unpacks calls that came together
//! ```

pub(super) mod batch;
pub(super) mod direct;
pub(super) mod large_response;
pub(super) mod pieces;
pub(super) mod response_memory;
pub(super) mod response_stream;
pub(super) mod transport;
pub(super) mod txn_shape;

//! Requests and responses as bytes: what is checked before a request is decoded, and how responses are encoded and
//! sent without blocking an async thread.

pub(super) mod direct;
pub(super) mod large_response;
pub(super) mod pieces;
pub(super) mod response_memory;
pub(super) mod response_stream;
pub(super) mod transport;
pub(super) mod txn_shape;

//! Connections to members: how one is made, and which member gets the next attempt.
//!
//! ```text
//! endpoints      selects the endpoint of an attempt, and remembers the leader
//! breaker        skips an endpoint for a while after it has failed
//! silence        pings an endpoint that is late or carries streams, and leaves it if it is frozen or cut off
//! discovery      finds the zone of each endpoint, and whether the cluster accepts idempotency keys
//! primary_search follows a switch of the primary, with the endpoints of several clusters
//! conflict       fails requests while the endpoints belong to unrelated primaries
//! leader_search  why no leader was found, for the error of a request that times out
//! connect        turns an address into a channel; a simulator replaces the transport here
//! batch          sends calls that wait together in one message
//! dial           the socket below a channel
//! tls, trust     the settings of TLS, and the verification of server certificates
//! ```
//!
//! Connections are made when first needed, and count as established only once the server has answered. A failure to
//! connect is marked as such, so `call` knows that the request was not sent and may be repeated.

pub(crate) mod batch;
pub(crate) mod breaker;
pub(crate) mod conflict;
pub(crate) mod connect;
mod dial;
pub(crate) mod discovery;
pub(crate) mod endpoints;
pub(crate) mod leader_search;
mod primary_search;
pub(crate) mod silence;
#[cfg(feature = "tls")]
pub(crate) mod tls;
#[cfg(feature = "tls")]
mod trust;

//! How a member that cannot serve gets out of the way of etcd's Go client.
//!
//! That client sends its calls to all endpoints in turn, and never avoids one that rejects them. It repeats a read or
//! a stream after any `Unavailable`, but a write only after the text of its own library for a missing connection. It
//! makes up to 100 attempts, each at the next endpoint.

use std::time::Duration;

use holdfast_proto::metadata::{CLIENT_API_VERSION, DETAIL, MIGRATION_API_VERSION, REASON};
use http::{HeaderMap, HeaderValue};
use tonic::Status;

/// `there is no connection available`, as a header.
const NO_CONNECTION: HeaderValue = HeaderValue::from_static("there%20is%20no%20connection%20available");
/// Without any wait, a client that has no better endpoint would use up its attempts within an election.
const GO_HOLD_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    Go,
    /// May have only this endpoint, or repeat nothing. So its calls wait for the member to recover.
    Other,
    /// The same for another cluster that takes over keys of this one. It reads them behind its own fence too.
    Migration,
}

impl ClientKind {
    pub fn of(request: &HeaderMap) -> Self {
        if request.get(CLIENT_API_VERSION).is_some_and(|version| version == MIGRATION_API_VERSION) {
            return Self::Migration;
        }
        // An application may put its own name in front.
        let agent = request.get(http::header::USER_AGENT).and_then(|agent| agent.to_str().ok());
        if agent.is_some_and(|agent| agent.contains("grpc-go/")) { Self::Go } else { Self::Other }
    }

    /// How long a call may wait for a member that cannot serve it yet.
    pub fn hold_max(self) -> Duration {
        match self {
            Self::Go => GO_HOLD_MAX,
            Self::Other | Self::Migration => Duration::MAX,
        }
    }

    /// Changes a response with `Unavailable` so that the client repeats its write, which must not have been executed.
    pub fn make_repeatable(self, response: &mut HeaderMap) {
        if self == Self::Go
            && let Some(status) = Status::from_header_map(response)
            && status.code() == tonic::Code::Unavailable
        {
            response.insert(Status::GRPC_MESSAGE, NO_CONNECTION);
            // A reason always fits the text beside it.
            response.remove(REASON);
            if let Ok(reason) = HeaderValue::from_str(status.message()) {
                response.entry(DETAIL).or_insert(reason);
            }
        }
    }
}

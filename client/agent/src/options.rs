//! The settings of an agent and of its client.

use holdfast_client::{Concurrency, Error, Options};

/// The settings of an [`Agent`](crate::Agent).
#[derive(Clone, Debug)]
pub struct AgentOptions {
    /// Where applications reach this agent. A list of members has them as the client URLs of every member, so that a
    /// client that discovers members stays with the agent. Required.
    pub advertise_client_urls: Vec<String>,
    /// Calls in progress, without streams. Urgent ones, such as the revocation of a lease, may be as many again.
    pub calls_max: usize,
    /// Open streams, and calls that wait for a lock or an election. Keep-alive streams may be as many again.
    pub streams_max: usize,
    /// Watches on all streams together.
    pub watches_max: usize,
    /// The largest request. Members have their own limit.
    pub request_bytes_max: usize,
    /// For the requests and responses of calls. A request that does not fit is rejected, and a read is repeated later.
    /// Watches may take as much again.
    pub memory_bytes_max: usize,
}

impl Default for AgentOptions {
    fn default() -> Self {
        Self {
            advertise_client_urls: Vec::new(),
            calls_max: 10_000,
            streams_max: 10_000,
            watches_max: 100_000,
            request_bytes_max: 16 * 1024 * 1024,
            memory_bytes_max: 256 * 1024 * 1024,
        }
    }
}

impl AgentOptions {
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.advertise_client_urls.is_empty() {
            return Err(Error::InvalidArgument("no advertised client URL; give the URL of this agent".into()));
        }
        let limits =
            [self.calls_max, self.streams_max, self.watches_max, self.request_bytes_max, self.memory_bytes_max];
        if limits.contains(&0) {
            return Err(Error::InvalidArgument("a limit of the agent is zero: every call would fail".into()));
        }
        Ok(())
    }
}

/// The options for an agent's client. It has no limits by priority, because it sends the calls of many applications:
/// the agent's limits and the members' admission apply instead.
#[must_use]
pub fn client_options() -> Options {
    Options { concurrency: Concurrency { p0: usize::MAX, p1: usize::MAX, p2: usize::MAX }, ..Options::default() }
}

//! Timeouts and size limits of a client. All are finite.

use std::time::Duration;

use crate::{Concurrency, Error, Idempotency, Login};

/// etcd servers close the connection of a client that pings more often than this.
pub const KEEP_ALIVE_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// Configuration of a [`Client`](crate::Client). `Options::default()` suits a cluster within one region.
#[derive(Clone, Debug)]
pub struct Options {
    /// Timeout for one connection.
    pub connect_timeout: Duration,
    /// Timeout for one request over all attempts. Sent with the request, so that a server drops expired work.
    pub request_timeout: Duration,
    /// Wait for a read, or a write with an idempotency key, before it is also sent to another endpoint, although the
    /// first one answers pings. Doubles with each attempt. A write without a key gets all time that is left, because it
    /// could not be repeated anyway.
    pub read_attempt_timeout: Duration,
    /// Interval of HTTP/2 pings on an idle connection. At least [`KEEP_ALIVE_INTERVAL_MIN`].
    pub keep_alive_interval: Duration,
    /// How long a ping may stay unanswered before the connection is closed.
    pub keep_alive_timeout: Duration,
    /// How often to replace the endpoints by the client URLs of the cluster's members. `None`: never.
    pub endpoint_sync_interval: Option<Duration>,
    /// TLS settings. `None`: `https` endpoints are verified with the system's authorities.
    #[cfg(feature = "tls")]
    pub tls: Option<crate::Tls>,
    /// User and password, for a cluster with authentication.
    pub login: Option<Login>,
    /// Largest response accepted, in bytes.
    pub response_bytes_max: usize,
    /// Whether writes carry idempotency keys by themselves.
    pub idempotency: Idempotency,
    /// The zone of this client, as the members name theirs. Reads with a
    /// [`max_staleness`](crate::Get::max_staleness) prefer members in it.
    pub zone: Option<String>,
    /// Limits for the requests in flight, by priority.
    pub concurrency: Concurrency,
    /// Whether a linearizable read of one key is also sent to a second member if it takes longer than 95 % of the
    /// recent ones. Reads with [`Priority::P2`](crate::Priority::P2) never are.
    /// Either way, reads leave a silent member.
    pub hedge_reads: bool,
    /// Its type cannot be named outside this crate. So a program must write `..Options::default()`, and a new option
    /// breaks none. `#[non_exhaustive]` would forbid that syntax.
    #[doc(hidden)]
    pub _more: MoreOptions,
}

#[derive(Clone, Copy, Debug)]
pub struct MoreOptions(());

impl Default for Options {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            read_attempt_timeout: Duration::from_secs(2),
            keep_alive_interval: Duration::from_secs(10),
            keep_alive_timeout: Duration::from_secs(5),
            endpoint_sync_interval: None,
            #[cfg(feature = "tls")]
            tls: None,
            login: None,
            response_bytes_max: 256 * 1024 * 1024,
            idempotency: Idempotency::Automatic,
            zone: None,
            concurrency: Concurrency::default(),
            hedge_reads: true,
            _more: MoreOptions(()),
        }
    }
}

impl Options {
    pub(crate) fn check(&self) -> Result<(), Error> {
        let zero = Duration::ZERO;
        if [self.connect_timeout, self.request_timeout, self.read_attempt_timeout, self.keep_alive_timeout]
            .contains(&zero)
        {
            return Err(Error::InvalidArgument("timeout is zero: every request would fail".into()));
        }
        if self.keep_alive_interval < KEEP_ALIVE_INTERVAL_MIN {
            return Err(Error::InvalidArgument(format!(
                "keep_alive_interval too short: {:?}; use at least {:?}",
                self.keep_alive_interval, KEEP_ALIVE_INTERVAL_MIN
            )));
        }
        if self.endpoint_sync_interval == Some(zero) {
            return Err(Error::InvalidArgument("endpoint_sync_interval is zero; use None to switch it off".into()));
        }
        #[cfg(feature = "tls")]
        self.tls.as_ref().map_or(Ok(()), crate::Tls::check)?;
        self.concurrency.check()
    }

    pub(crate) fn has_tls(&self) -> bool {
        cfg_select! {
            feature = "tls" => self.tls.is_some(),
            _ => false,
        }
    }
}

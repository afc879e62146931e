//! Connections of gRPC clients and servers.
//!
//! ```text
//!   server/   accepts connections, and passes their calls to a handler
//!   limits/   what the connections of a port may use: their number, memory and processor time
//!   http2/    corrects frames that the HTTP/2 library would reject
//!   dial/     connects to other members
//!   sim/      replaces all of these in the simulator
//! ```
//!
//! `peer_proofs.rs` shows a member from which peer URL a call comes.
//!
//! Simulated and real nodes use the same tonic clients and servers. Only the transport differs: HTTP frames on a
//! simulated link, or HTTP/2 over TCP.

#[cfg(not(madsim))]
mod dial;
mod handler;
#[cfg(not(madsim))]
mod http2;
#[cfg(not(madsim))]
mod injected_faults;
#[cfg(not(madsim))]
mod limits;
mod peer_proofs;
#[cfg(not(madsim))]
mod server;
#[cfg(madsim)]
mod sim;

use std::error::Error;
use std::time::Duration;
use std::{fmt, io};

use holdfast_base::memory::{MemoryBudget, Share};
use holdfast_base::rt::KeyedLogLimit;
use holdfast_base::tls::PeerTls;
use holdfast_base::types::MemberId;
use tonic::Status;
use tonic::body::Body;

pub use self::handler::{Handler, is_grpc};
pub use self::peer_proofs::{PeerProofs, PresentedProof, ProofDigest};
#[cfg(madsim)]
pub use self::sim::{
    BoundListener, ClosedWindow, Connections, Resolver, bind, bind_unix, call_memory, connect, connect_for,
    count_until_sent, get_page,
    link_faults::{LinkFaults, set_link_faults},
    serve, set_call_under_way, spawn_for_call,
};
#[cfg(not(madsim))]
pub use self::{
    dial::{connect, connect_for, page::get_page, resolve::Resolver},
    http2::rewrite_authority::AuthorityRewriter,
    limits::connections::Connections,
    server::calls::{call_memory, count_until_sent, set_call_under_way, spawn_for_call},
    server::listener::{BoundListener, bind, bind_unix},
    server::serve,
};
pub use holdfast_proto::grpc_timeout::{TIMEOUT_HEADER, deadline_exceeded, parse_timeout, timeout_of};

/// The transport of a gRPC client.
pub type Channel = tower::util::BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

/// What all connections to other members share. The default has no TLS. Cheap to clone.
#[derive(Clone, Default)]
#[cfg_attr(madsim, expect(dead_code, reason = "simulated links have no TLS handshakes that fail"))]
pub struct Dialer {
    tls: PeerTls,
    resolver: Resolver,
    /// Limits log lines by the member's address.
    failures: KeyedLogLimit<String>,
    proofs: PeerProofs,
}

impl Dialer {
    pub fn new(tls: PeerTls) -> Self {
        Self { tls, proofs: PeerProofs::generate(), ..Self::default() }
    }

    pub fn with_tls(self, tls: PeerTls) -> Self {
        Self { tls, ..self }
    }

    pub fn has_tls(&self) -> bool {
        self.tls.config().is_some()
    }

    pub fn proofs(&self) -> &PeerProofs {
        &self.proofs
    }

    /// Like [`connect`], for calls that only members may make.
    pub fn connect_to_member(&self, member: MemberId, url: &str) -> Result<Channel, Status> {
        Ok(self.proofs.prove_to(member, connect(url, self)?))
    }

    pub fn resolver(&self) -> &Resolver {
        &self.resolver
    }
}

/// From the client's verified certificate. An extension of each request; absent without TLS or certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// Its common name or its URI, by `--client-cert-user`. Empty if it has none.
    pub user_name: String,
}

/// Settings of a served port.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// Listeners with the same value share the limit.
    pub connections: Connections,
    /// Concurrent calls per connection; others wait.
    pub streams_max: Option<u32>,
    /// Ping HTTP/2 clients after this time without data. `None`: never.
    pub ping_interval: Option<Duration>,
    /// Close the connection if a ping is not answered in this time.
    pub ping_timeout: Duration,
    pub windows: Windows,
    /// The faults of a game day apply to its connections.
    pub is_peer_port: bool,
}

/// The shares that the connections of a port use.
#[derive(Clone, Debug)]
pub struct PortMemory {
    pub budget: MemoryBudget,
    pub partial: Share,
    pub calls: Share,
    pub unsent: Share,
}

impl PortMemory {
    pub fn of_clients(budget: &MemoryBudget) -> Self {
        Self { budget: budget.clone(), partial: Share::PartialRequests, calls: Share::Calls, unsent: Share::Unsent }
    }

    pub fn of_metrics(budget: &MemoryBudget) -> Self {
        let share = Share::MetricsPort;
        Self { budget: budget.clone(), partial: share, calls: share, unsent: share }
    }
}

/// HTTP/2 flow control windows: how much a peer may send before it is read.
#[derive(Clone, Copy, Debug)]
pub struct Windows {
    pub stream_bytes: u32,
    pub connection_bytes: u32,
}

impl Windows {
    /// Large enough for entries and snapshots over the round trip between zones.
    pub const MEMBERS: Self = Self { stream_bytes: 4 * 1024 * 1024, connection_bytes: 16 * 1024 * 1024 };
    /// The connection's window is the memory that a client can fill with data that is never read. There may be
    /// thousands of clients, so it is small: 1000 of them fill 2 GiB at most. One stream gets a quarter of it, so that
    /// a stream that is not read, such as that of a busy watch, leaves space for the others. That is enough for 10 MB/s
    /// over a round trip of 50 ms.
    pub const CLIENTS: Self = Self { stream_bytes: 512 * 1024, connection_bytes: 2 * 1024 * 1024 };
    /// Many clients share the connection, so its window is the largest that HTTP/2 allows: clients that do not read
    /// must not block the others. The number of streams limits the memory.
    pub const PROXIED: Self = Self { stream_bytes: 128 * 1024, connection_bytes: u32::MAX / 2 };
}

/// Metadata key of a client's call that another member has passed on. The client port ignores it.
pub const PROXIED_CALL: &str = "holdfast-proxy-bin";

/// Whether connections outlive calls. In the simulator, they do not.
pub const KEEPS_CONNECTIONS: bool = cfg!(not(madsim));

/// Determines the timeouts of a connection to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Short messages, never queued behind long ones.
    Prompt,
    /// Entries and snapshots: on slow links, megabytes are in transit for many seconds.
    Bulk,
    /// Responses for clients, which may stop reading at any time.
    Proxied,
    /// Calls of the source of a migration. etcd closes a connection that is probed often, or while it is idle.
    Source,
}

/// No connection, so nothing was sent.
#[derive(Debug)]
pub struct NotConnected {
    cause: Box<dyn Error + Send + Sync>,
}

impl NotConnected {
    pub fn new(cause: impl Error + Send + Sync + 'static) -> Self {
        Self { cause: Box::new(cause) }
    }

    /// Whether a call failed for this reason.
    pub fn is_cause_of(status: &Status) -> bool {
        Self::in_causes_of(status).is_some()
    }

    pub fn in_causes_of(status: &Status) -> Option<&Self> {
        std::iter::successors(status.source(), |&error| error.source()).find_map(|error| error.downcast_ref())
    }

    /// Whether the machine has answered, and nothing listens at the port.
    pub fn is_port_closed(&self) -> bool {
        let cause: &(dyn Error + 'static) = &*self.cause;
        let mut causes = std::iter::successors(Some(cause), |&error| error.source());
        causes.any(|error| error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::ConnectionRefused))
    }
}

impl fmt::Display for NotConnected {
    /// All causes on one line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no connection")?;
        let cause: &(dyn Error + 'static) = &*self.cause;
        std::iter::successors(Some(cause), |&error| error.source()).try_for_each(|error| write!(f, ": {error}"))
    }
}

impl Error for NotConnected {}

/// Whether a call failed before any of it was sent: without a connection, or in the queue of one that closed.
pub fn was_never_sent(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |&error| error.source());
    causes.any(|error| error.is::<NotConnected>() || error.downcast_ref().is_some_and(hyper::Error::is_canceled))
}

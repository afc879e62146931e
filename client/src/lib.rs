//! A client for Holdfast, and for any server that speaks the etcd v3 API.
//!
//! ```no_run
//! use holdfast_client::{Client, Options};
//!
//! # async fn example() -> Result<(), holdfast_client::Error> {
//! let client = Client::connect(["10.0.1.1:2379", "10.0.2.1:2379", "10.0.3.1:2379"], Options::default())?;
//!
//! client.put("greeting", "hello").await?;
//! if let Some(entry) = client.get("greeting").entry().await? {
//!     println!("{}, since revision {}", entry.text()?, entry.revision);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Values
//!
//! ```no_run
//! # use holdfast_client::{Client, Error, json};
//! # async fn example(client: Client) -> Result<(), Error> {
//! client.put("tags", json(&["red", "large"])?).await?; // any type of serde
//! let tags: Option<Vec<String>> = client.get("tags").json().await?;
//! let jobs = client.get("jobs/").prefix().entries().await?;
//!
//! // Repeated if another client writes the key in between.
//! client.update_json("limit", |limit: Option<u32>| limit.unwrap_or(1) * 2).await?;
//! // Never in conflict: the server adds.
//! let visits = client.add("visits", 1).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Awaiting a [`Get`] itself returns the protocol's whole response, with its header and its count.
//!
//! # Was the write executed?
//!
//! A client that loses its connection during a write cannot know whether the write was executed. So every put,
//! deletion, transaction, and grant or revocation of a lease carries an idempotency key, and the client repeats it
//! until it knows: the cluster executes it once and returns the first response. etcd has no such keys, nor has
//! Holdfast below feature level 3 or before the cut-over of a migration. There the client never repeats a write that
//! may have been executed.
//!
//! | result | the write | what to do |
//! |---|---|---|
//! | `Ok` | is on disk on a quorum, once | continue |
//! | [`Error::ResponseLost`] | was executed; its large response is missing | do not repeat it; read the keys |
//! | [`Error::OutcomeUnknown`] | may have been executed, or may still be | read the key, then decide |
//! | any other error | was not executed, and will not be | repeat it, or give up |
//!
//! ```no_run
//! # use holdfast_client::{Client, Error, ExecutionStatus};
//! # async fn example(client: Client) -> Result<(), Error> {
//! match client.put("balance", "100").await {
//!     Ok(answer) => println!("written at revision {}", answer.header.unwrap_or_default().revision),
//!     Err(error) => match error.execution_status() {
//!         ExecutionStatus::Executed => println!("written: {error}"),
//!         ExecutionStatus::Unknown => println!("read the key first: {error}"),
//!         ExecutionStatus::NotExecuted => println!("not written: {error}"),
//!     },
//! }
//! # Ok(())
//! # }
//! ```
//!
//! An automatic key lasts for one call. With [`Client::with_idempotency_key`], a write can also be repeated after its
//! deadline, or by another process.
//!
//! To act on one particular failure, match on [`Error::kind`] or [`Error::reason`], not on the text.
//!
//! # Deadlines, priorities and retries
//!
//! ```no_run
//! # use std::time::Duration;
//! # use holdfast_client::{Client, Error, Priority};
//! # async fn example(client: Client) -> Result<(), Error> {
//! let background = client.with_priority(Priority::P2).with_timeout(Duration::from_secs(30));
//! let jobs = background.get("jobs/").prefix().await?;
//! # Ok(())
//! # }
//! ```
//!
//! An overloaded server rejects [`Priority::P2`] first. The client has a separate limit for the requests in flight of
//! each priority: [`Options::concurrency`].
//!
//! A failed request is repeated until its deadline, with exponential backoff and full jitter; [`retry`] has the rules.
//! Retries and the [second copies of late calls](#failover) add at most 10 % to the requests of a client and its
//! clones, plus a reserve of 200. A client with fewer than 100 requests a second may still retry 10 times a second.
//! [`Client::stats`] has the counters.
//!
//! # Reads that may be stale
//!
//! ```no_run
//! # use std::time::Duration;
//! # use holdfast_client::{Client, Error};
//! # async fn example(client: Client) -> Result<(), Error> {
//! // From a member in `Options::zone`, without a round trip to the leader.
//! let recent = client.get("config").max_staleness(Duration::from_secs(2)).await?;
//!
//! // Linearizable if there is a quorum, else from any member.
//! let read = client.get("config").or_stale().await?;
//! println!("{} keys, possibly stale: {}", read.response.count, read.is_possibly_stale);
//! # Ok(())
//! # }
//! ```
//!
//! # Transactions
//!
//! ```no_run
//! # use holdfast_client::{Client, Compare, Error, Get, Put};
//! # async fn example(client: Client) -> Result<(), Error> {
//! let answer = client
//!     .txn()
//!     .when(Compare::missing("lock"))
//!     .then(Put::new("lock", "mine"))
//!     .otherwise(Get::new("lock"))
//!     .await?;
//! println!("{}", if answer.succeeded { "lock acquired" } else { "lock is taken" });
//! # Ok(())
//! # }
//! ```
//!
//! # Watching
//!
//! A [`LiveCopy`] keeps the keys of a prefix in memory:
//!
//! ```no_run
//! # use holdfast_client::{Client, Error};
//! # async fn example(client: Client) -> Result<(), Error> {
//! let mut config = client.live_copy("config/").await?;
//! loop {
//!     let state = config.changed().await?; // the first call returns at once
//!     println!("{:?} workers", state.json::<u32>("config/workers")?);
//! }
//! # }
//! ```
//!
//! For each single change, use a [`Watch`]. It is a stream that survives the loss of its server: it resumes on another
//! endpoint at the first revision not yet delivered. Every change is delivered exactly once, in order. To follow a
//! range from a known state, read it and watch from the next revision:
//!
//! ```no_run
//! # use futures::StreamExt;
//! # use holdfast_client::{Client, Error, Update};
//! # async fn example(client: Client) -> Result<(), Error> {
//! let state = client.get("config/").prefix().await?;
//! let revision = state.header.unwrap_or_default().revision;
//!
//! let mut watch = client.watch("config/").prefix().start_revision(revision + 1).await?;
//! while let Some(update) = watch.next().await {
//!     match update {
//!         Ok(Update::Events { events, .. }) => println!("{} changes", events.len()),
//!         Ok(Update::Progress { header }) => println!("nothing new up to {}", header.revision),
//!         Err(Error::Compacted { compact_revision }) => {
//!             println!("too slow: read the range again (history begins at {compact_revision})");
//!         }
//!         Err(error) => return Err(error),
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Leases
//!
//! ```no_run
//! # use std::time::Duration;
//! # async fn example(client: holdfast_client::Client) -> Result<(), holdfast_client::Error> {
//! client.put("codes/ann", "4711").ttl(Duration::from_secs(30)).await?;
//!
//! // Exists while this process lives, and returns after an outage that outlasts its TTL.
//! let registration = client.register("workers/7", "up", Duration::from_secs(10)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! For several keys that end together, use a [`Session`], or [`Client::lease_grant`] and [`Client::lease_keep_alive`].
//!
//! # Locks and elections
//!
//! ```no_run
//! # use std::time::Duration;
//! # use holdfast_client::{Client, Error};
//! # async fn send_report() {}
//! # async fn example(client: Client) -> Result<(), Error> {
//! // Canceled if the lock may be lost, also if this process is cut off: before the next holder starts.
//! client
//!     .under_lock("report", Duration::from_secs(10), async |lock| {
//!         send_report().await;
//!         // Rejected if this process was paused so long that another client holds the lock by now.
//!         lock.guarded().put("report-status", "sent").await
//!     })
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`Client::lock`] and [`Client::try_lock`] return the [`Lock`] itself.
//! [`Lock::token`] is the fencing token, for other resources that the lock protects. [`Client::as_leader`],
//! [`Client::campaign`], [`Client::leader`] and [`Client::observe`] do the same for elections.
//!
//! # TLS
//!
//! Endpoints with an `https` URL use TLS. [`Tls`] sets the trusted authorities and the client certificate; without it,
//! the client trusts the system's authorities and sends no certificate. Without the Cargo feature `tls`, which is on by
//! default, such an endpoint is an error.
//!
//! # Authentication
//!
//! In a cluster with authentication, set [`Options::login`]. The client fetches a token when it connects, and a new one
//! when a server rejects the old one.
//!
//! # Endpoints and connections
//!
//! Connections are made when first needed. Reads stay on one endpoint, chosen at random, as long as it works. Writes go
//! to the leader if it is known, else to any member. Each endpoint has a circuit breaker: after a failure it is skipped
//! for a while, and then tested by one request. See [`Options`] for the timeouts, all finite, and
//! [`Client::sync_endpoints`] to follow membership changes. A [`Connector`] replaces TCP by another transport.
//!
//! # Failover
//!
//! Give the client the endpoints of all members. It needs no tuning: what counts as late follows the latencies that it
//! measures. It learns of a new leader from the next answer.
//!
//! - A late read of one key, and a late write of up to 64 KiB with an idempotency key, also go to a second member. The
//!   first answer counts. A write is late after twice the usual time, and at least 25 ms.
//! - When any answer is late, the client pings the member. A member is *silent* if it does not answer in time, or has
//!   lost touch with the others, while another member does better. Its reads, writes with a key, watches, renewals and
//!   waits for locks then move, and it gets no new calls until it answers again.
//! - A write that needs a key and has none is sent once. If its member freezes, it ends with [`Error::OutcomeUnknown`].
//! - While a watch waits, its member is pinged four times a second. So a client that only watches leaves a frozen
//!   member, or one that is cut off, within a second. A client that waits for nothing sends no such pings.
//!   Late calls cause up to 40 a second, and each second copy of a write one more. The retry budget counts no pings.
//!
//! A serializable read that moves may see an older state than the one before it. With etcd, all of this applies except
//! to writes, which have no keys there. If etcd demands a login, pings find only a member that is frozen.
//!
//! # A primary and its secondaries
//!
//! Give the client the endpoints of all clusters. It sends every request to the primary, also serializable reads,
//! watches and administration, and follows a switch:
//!
//! - **Planned**: requests wait within their deadline, so allow more than the few seconds that it takes. Watches,
//!   leases and locks go on, and no write is executed twice.
//! - **Forced**: the newest writes may be lost, also a lease or a lock, and watches end with [`Error::Compacted`]. The
//!   client leaves an old primary that lives on within 5 s, if it reaches the new one.
//!
//! While the primary is down, only [`Get::or_stale`] reads from a secondary, unless the client has never reached the
//! primary.
//!
//! With only a secondary's endpoints, serializable reads, watches and the administration of that cluster work. Other
//! requests fail with a text that names the primary. The client never connects to the URLs in that text.
//!
//! While the endpoints belong to primaries that are unrelated, requests fail with [`Error::Unavailable`] and a text
//! that names them. A cluster that takes over the addresses of a lost one is used like its predecessor.
//!
//! # OpenTelemetry
//!
//! With the cargo feature `opentelemetry`, each request is a span in the current context, and its W3C trace context
//! goes to the server. The metrics are the histogram `holdfast.client.request.duration`, and the counters of
//! [`ClientStats`] with the prefix `holdfast.client.`. Set the global providers before the client is created. Streams,
//! such as watches, are not traced.

#![warn(missing_docs)]

mod auth;
mod call;
mod client;
mod client_core;
mod connection;
mod coordination;
mod error;
mod error_kind;
#[doc(hidden)]
pub mod internal;
mod keys;
mod options;
#[cfg(feature = "outbox")]
pub mod outbox;
#[doc(hidden)]
pub mod relay;
mod rt;
mod stats;
mod telemetry;
#[cfg(test)]
mod tests;
mod types;

pub use auth::Login;
pub use call::idempotency::Idempotency;
pub use call::priority::{Concurrency, Priority};
pub use call::retry;
pub use client::Client;
pub use connection::breaker::BreakerState;
pub use connection::connect::{Channel, Connector, NO_CONNECTION, TcpConnector, not_connected};
#[cfg(feature = "tls")]
pub use connection::tls::Tls;
pub use coordination::election::Leadership;
pub use coordination::fencing::{Guard, GuardedClient};
pub use coordination::lease::{AttachedKeys, KeepAlive};
pub use coordination::lock::Lock;
pub use coordination::registration::Registration;
pub use coordination::session::Session;
pub use error::{Error, ExecutionStatus};
pub use error_kind::ErrorKind;
/// The generated protobuf messages.
pub use holdfast_proto as proto;
pub use holdfast_proto::reason::Reason;
pub use keys::counter::Add;
pub use keys::entry::{Entry, json};
pub use keys::expiring::{ExpiringPut, ExpiringPutResponse};
pub use keys::kv::{Compact, Delete, Get, Order, Put, SortBy};
pub use keys::live_copy::{LiveCopy, PrefixState};
pub use keys::past::PastRange;
pub use keys::range::prefix_end;
pub use keys::read::MaybeStale;
pub use keys::txn::{Compare, CompareBuilder, Number, Op, Txn, Value};
pub use keys::watch::{Update, Watch, WatchBuilder};
pub use options::{KEEP_ALIVE_INTERVAL_MIN, Options};
pub use stats::{ClientStats, EndpointStats};
pub use tonic::Code;
pub use types::{LeaseId, Revision, Ttl};

/// Compiles the program in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

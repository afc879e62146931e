//! A client for Holdfast, and for any server that speaks the etcd v3 API.
//!
//! ```no_run
//! use holdfast_client::{Client, Options};
//!
//! # async fn example() -> Result<(), holdfast_client::Error> {
//! let client = Client::connect(["10.0.1.1:2379", "10.0.2.1:2379", "10.0.3.1:2379"], Options::default())?;
//!
//! client.put("greeting", "hello").await?;
//! let answer = client.get("greeting").await?;
//! assert_eq!(answer.kvs[0].value, "hello");
//! # Ok(())
//! # }
//! ```
//!
//! # Was the write executed?
//!
//! A client that loses its connection during a write cannot know whether the write was executed. This client never
//! repeats such a write. The result distinguishes three cases:
//!
//! | result | the write | what to do |
//! |---|---|---|
//! | `Ok` | is on disk on a quorum | continue |
//! | [`Error::OutcomeUnknown`] | may have been executed, or may still be | read the key, then decide |
//! | any other error | was not executed, and will not be | repeat it, or give up |
//!
//! The client itself repeats reads, and writes that certainly never reached the log: on another endpoint, with
//! exponential backoff and jitter, until [`Options::request_timeout`]. The rules are in [`retry`].
//!
//! ```no_run
//! # use holdfast_client::{Client, Error, ExecutionStatus};
//! # async fn example(client: Client) -> Result<(), Error> {
//! match client.put("balance", "100").await {
//!     Ok(answer) => println!("written at revision {}", answer.header.unwrap_or_default().revision),
//!     Err(error) if error.execution_status() == ExecutionStatus::Unknown => println!("read the key first: {error}"),
//!     Err(error) => println!("not written: {error}"),
//! }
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
//! A [`Watch`] is a stream that survives the loss of its server: it resumes on another endpoint at the first revision
//! not yet delivered. Every change is delivered exactly once, in order. To follow a range from a known state, read it
//! and watch from the next revision:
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
//! # use holdfast_client::{Client, Error};
//! # async fn example(client: Client) -> Result<(), Error> {
//! let lease = client.lease_grant(10).await?;
//! client.put("workers/7", "up").lease(lease.id).await?;
//!
//! let keeper = client.lease_keep_alive(lease.id).await?; // renews until it is dropped
//! let why = keeper.lost().await; // returns only when the lease is gone
//! println!("no longer registered: {why}");
//! # Ok(())
//! # }
//! ```
//!
//! # Locks and elections
//!
//! ```no_run
//! # use holdfast_client::{Client, Code, Error};
//! # async fn example(client: Client) -> Result<(), Error> {
//! let lock = client.lock("jobs", 10).await?; // kept alive; its lease ends 10 s after the last renewal
//! // Rejected if this process was paused so long that another client holds the lock by now.
//! match lock.guarded().put("config", "new").await {
//!     Ok(_) => lock.unlock().await?,
//!     Err(Error::Rejected { code: Code::FailedPrecondition, message }) => println!("too late: {message}"),
//!     Err(error) => return Err(error),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! [`Lock::token`] is the fencing token, for other resources that the lock protects. [`Client::campaign`],
//! [`Client::leader`] and [`Client::observe`] do the same for elections.
//!
//! # TLS
//!
//! Endpoints with an `https` URL use TLS. [`Tls`] sets the trusted authorities and the client certificate; without it,
//! the client trusts the system's authorities and sends no certificate.
//!
//! # Authentication
//!
//! In a cluster with authentication, set [`Options::login`]. The client fetches a token when it connects, and a new one
//! when a server rejects the old one.
//!
//! # Endpoints and connections
//!
//! Connections are made when first needed. Reads stay on one endpoint, chosen at random, as long as it works. Writes go
//! to the leader if it is known, else to any member. An endpoint that fails is skipped for a while. See [`Options`] for
//! the timeouts, all finite, and [`Client::sync_endpoints`] to follow membership changes. A [`Connector`] replaces TCP
//! by another transport.

mod audit;
mod auth;
mod backup;
mod call;
mod client;
mod cluster;
mod connect;
mod dial;
mod election;
mod endpoints;
mod error;
mod fencing;
mod kv;
mod leader_search;
mod lease;
mod lock;
mod lock_queue;
mod maintenance;
mod options;
mod range;
mod restore;
pub mod retry;
mod rt;
mod session;
mod snapshot;
mod tls;
mod topology;
mod trust;
mod txn;
mod upgrade;
mod watch;

pub use audit::AuditPace;
pub use auth::{Access, Login, PermittedKeys};
pub use client::Client;
pub use cluster::JoinAs;
pub use connect::{Channel, Connector, NO_CONNECTION, TcpConnector, not_connected};
pub use election::Leadership;
pub use error::{Error, ExecutionStatus};
pub use fencing::{Guard, GuardedClient};
/// The generated protobuf messages.
pub use holdfast_proto as proto;
pub use kv::{Compact, Delete, Get, Order, Put, SortBy};
pub use lease::{AttachedKeys, KeepAlive};
pub use lock::Lock;
pub use options::{KEEP_ALIVE_INTERVAL_MIN, Options};
pub use range::prefix_end;
pub use restore::{KeyDifference, KeyOutcome, PrefixRestore, RestoreEvent, RestoreSummary};
pub use session::Session;
pub use snapshot::{SavedSnapshot, SnapshotDownload};
pub use tls::Tls;
pub use tonic::Code;
pub use txn::{Compare, CompareBuilder, Number, Op, Txn, Value};
pub use watch::{Update, Watch, WatchBuilder};

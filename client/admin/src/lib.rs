//! The calls of operators and their tools, as further methods of [`Client`](holdfast_client::Client).
//!
//! ```no_run
//! use holdfast_admin::prelude::*;
//!
//! # async fn example(client: holdfast_client::Client) -> Result<(), holdfast_client::Error> {
//! client.user_add("ann", Some("secret")).await?;
//! for problem in client.diagnose().await?.problems {
//!     println!("{}", problem.text);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! | purpose | traits |
//! |---|---|
//! | observe a cluster | `Diagnose`, `Topology`, `Operations`, `Inspect`, `Scrub` |
//! | change members or settings | `Bootstrap`, `Members`, `Maintenance`, `Upgrade`, `Policy`, `Users`, `Tokens` |
//! | save and load data | `Backups`, `Archive`, `Snapshots`, `Restore`, `Copying`, `SyncPrefix` |
//! | switch to another cluster | `Replication`, `Migration`, `Recovery` |
//!
//! `Members`, `Maintenance`, `Users`, `Snapshots`, `Copying` and `SyncPrefix` also work with etcd. `Bootstrap` needs
//! the Cargo feature `init`. Operations that report their progress have a timeout for each message, and no other.

#![warn(missing_docs)]
#![expect(async_fn_in_trait, reason = "only `Client` implements the traits, and its futures are known to be `Send`")]

mod advice;
mod archive;
#[cfg(feature = "init")]
mod bootstrap;
mod cluster;
mod diagnosis;
mod gatherer;
mod inspect;
mod maintenance;
mod migration;
mod operations;
mod policy;
mod recovery;
mod replication;
mod restore;
mod scrub;
mod snapshot;
mod topology;
mod upgrade;
mod users;

#[doc(hidden)]
pub use advice::operator_hint;
pub use archive::{Archive, Backups};
#[cfg(feature = "init")]
pub use bootstrap::Bootstrap;
pub use cluster::{JoinAs, Members};
pub use diagnosis::{Diagnose, Diagnosis};
pub use inspect::Inspect;
pub use maintenance::Maintenance;
pub use migration::Migration;
pub use operations::Operations;
pub use policy::{Limit, Policy, Switch, Tenant};
pub use recovery::Recovery;
pub use replication::switchover::{Switched, Switchover, SwitchoverError};
pub use replication::{LostWritesEvent, Replication};
pub use restore::copy::{Copying, ImportOptions, ImportOutcome, PrefixExport};
pub use restore::sync::{OtherKeys, SyncPlan, SyncPrefix};
pub use restore::{KeyDifference, KeyOutcome, PrefixRestore, Restore, RestoreEvent, RestoreSummary};
pub use scrub::{Scrub, ScrubPace};
pub use snapshot::{SavedSnapshot, SnapshotDownload, Snapshots};
pub use topology::Topology;
pub use upgrade::Upgrade;
pub use users::{Access, PermittedKeys, Tokens, Users};

/// All traits that add methods. Without their names, which a type of the program could hide.
pub mod prelude {
    #[cfg(feature = "init")]
    pub use crate::Bootstrap as _;
    pub use crate::{
        Archive as _, Backups as _, Copying as _, Diagnose as _, Inspect as _, Maintenance as _, Members as _,
        Migration as _, Operations as _, Policy as _, Recovery as _, Replication as _, Restore as _, Scrub as _,
        Snapshots as _, SyncPrefix as _, Tokens as _, Topology as _, Upgrade as _, Users as _,
    };
}

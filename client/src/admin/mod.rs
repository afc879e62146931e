//! Administration: the calls of operators and their tools.
//!
//! | purpose | modules |
//! |---|---|
//! | observe a cluster | `diagnosis`, `topology`, their `gatherer`, `operations`, `inspect`, `scrub` |
//! | change members or settings | `bootstrap`, `cluster`, `maintenance`, `upgrade`, `policy` |
//! | save and restore data | `archive`, `snapshot`, `restore` |
//! | switch to another cluster | `replication`, `migration` |
//!
//! Each module adds methods to [`Client`](crate::Client), and states whether they need Holdfast. Operations that stream
//! their progress (`long_operation`) have a timeout for each message, and none for the whole. Users and roles are in
//! `crate::auth`, with the login. `advice` has the words for what to do after a failed request.

pub(crate) mod advice;
pub(crate) mod archive;
#[cfg(feature = "init")]
mod bootstrap;
pub(crate) mod cluster;
pub(crate) mod diagnosis;
mod gatherer;
mod inspect;
pub(crate) mod long_operation;
mod maintenance;
mod migration;
mod operations;
pub(crate) mod policy;
pub(crate) mod replication;
pub(crate) mod restore;
pub(crate) mod scrub;
pub(crate) mod snapshot;
mod topology;
mod upgrade;

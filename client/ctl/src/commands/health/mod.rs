//! Commands that show the health of a cluster: `status`, `topology`, `endpoint`, `events`, `incident`, `probe`, `scrub`
//! and `alarm`.
//!
//! Monitoring reads their exit codes, which `failure` defines.

pub(crate) mod alarm;
pub(crate) mod endpoint;
pub(crate) mod events;
pub(crate) mod probe;
pub(crate) mod scrub;
pub(crate) mod status;
pub(crate) mod topology;

//! Commands about the health of a cluster: `status`, `topology`, `endpoint`, `events`, `incident`, `probe`, `scrub`,
//! `alarm` and `config`.
//!
//! Monitoring reads their exit codes, which `failure` defines.

pub(crate) mod alarm;
pub(crate) mod config;
pub(crate) mod endpoint;
pub(crate) mod events;
pub(crate) mod probe;
pub(crate) mod scrub;
pub(crate) mod status;
pub(crate) mod topology;

//! Commands that change or disturb members: `init`, `member`, `move-leader`, `upgrade` and `gameday`; `wait`, for
//! scripts that do; and `kubernetes`, for the Helm chart.
//!
//! `upgrade run` and `gameday` observe the cluster through `canary`, which also lets only one of them run at a time.

mod canary;
pub(crate) mod gameday;
pub(crate) mod init;
pub(crate) mod kubernetes;
pub(crate) mod member;
pub(crate) mod move_leader;
mod peer_port;
pub(crate) mod recover;
pub(crate) mod upgrade;
pub(crate) mod wait;

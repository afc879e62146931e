//! Reads through members other than the leader.

pub mod follower;
pub mod proxied;

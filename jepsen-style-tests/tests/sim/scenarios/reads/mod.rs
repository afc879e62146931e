//! Reads through members other than the leader, and counts of ranges.

pub mod counts;
pub mod follower;
pub mod proxied;

//! Reads through members other than the leader, counts of ranges, and requests on long links.

pub mod counts;
pub mod follower;
mod long_links;
pub mod proxied;

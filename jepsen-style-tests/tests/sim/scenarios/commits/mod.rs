//! How followers learn of commits.

pub mod early;
mod piggyback;

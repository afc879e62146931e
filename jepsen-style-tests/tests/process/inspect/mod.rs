//! Seeing inside: an operator's questions about a cluster, each answered by one command of holdfastctl.
//!
//! A puzzle is a function that causes a situation among the filler keys of a [`fixture::Scene`], and checks the answer.
//! Each has a test with some thousand keys. `million` runs them all on one large store.

mod changes;
mod fixture;
mod holders;
mod load;
mod million;
mod permissions;
mod sizes;

//! Secondary clusters and switches of the primary, through `holdfastctl`. `make regions` runs those of `rounds.rs`.

mod clients;
pub(crate) mod extended_puts;
pub(crate) mod fixture;
mod following;
mod forced;
mod go_client;
mod keys;
mod recovery;
mod rounds;
mod switchover;

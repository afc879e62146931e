//! The move from a real etcd, through `holdfastctl`. `HOLDFAST_ETCD_BIN` selects another version of etcd.

mod cutover;
mod faults;
mod fixture;
mod following;
mod login;
mod prefix;
mod source_history;
mod way_back;

//! Tests that start real processes, one module for each subject. They share one binary, because each binary would link
//! the server's library again. `.config/nextest.toml` selects those of `make test`.

#![cfg(not(madsim))]

mod agent;
mod archive;
mod bench;
mod connections;
mod differential;
mod dropin;
mod etcdctl;
mod histories;
mod inspect;
mod jepsen;
mod kill;
mod locks;
mod membership;
mod migration;
mod operator;
mod overload;
mod regions;
mod scans;
mod tls;

//! The differential test: sends the same random requests, valid and invalid, to a real etcd and to Holdfast, one node
//! each, and compares every response and error field by field.
//!
//! ```text
//!   generate   seed and the reference's responses so far  ->  the next step
//!   request    the calls of the API
//!   watching   watch streams
//!   side       one of the two servers
//!   normal     removes what must differ: ids, terms, sizes, times
//!   run        a round: two fresh servers, a number of steps, the first unknown difference
//!   known      intended differences
//!   reference  selects the etcd binary
//!   report     numbers of requests, rejections and known differences
//! ```
//!
//! Seed and number of requests reproduce a run, as long as the reference responds in the same way. Revisions must be
//! equal throughout, so one missed write shows in everything after it.

mod command;
mod generate;
mod known;
mod normal;
pub mod reference;
mod report;
mod request;
pub mod run;
mod show;
mod test_server;
mod ties;
mod watching;

use generate::{CallerIdentity, DiffStep};

pub use command::main;
pub use reference::reference;
pub use report::DiffReport;
pub use run::{DiffFound, Options, run};

#[derive(Clone, Debug)]
pub struct Difference {
    pub who: CallerIdentity,
    pub step: DiffStep,
    pub etcd: DiffOutcome,
    pub holdfast: DiffOutcome,
}

#[derive(Clone, Debug, PartialEq)]
pub enum DiffOutcome {
    Answer(request::DiffAnswer),
    WatchReply(Option<Box<holdfast_proto::etcdserverpb::WatchResponse>>),
    /// By stream and watcher.
    WatchMessages(Vec<(usize, i64, Vec<watching::WatcherMessage>)>),
    /// Closed by the server.
    Ended(Vec<(usize, Option<(tonic::Code, String)>)>),
}

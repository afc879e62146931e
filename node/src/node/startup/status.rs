//! What a starting member waits for, as clients and probes see it.

use std::fmt::Display;
use std::sync::Arc;

use parking_lot::RwLock;
use tonic::Status;

use crate::api;

/// Cheap to clone; clones share it.
#[derive(Clone, Debug)]
pub struct StartupStatus {
    step: Arc<RwLock<String>>,
}

impl Default for StartupStatus {
    fn default() -> Self {
        let status = Self { step: Arc::default() };
        status.clear();
        status
    }
}

impl StartupStatus {
    pub fn set(&self, step: String) {
        *self.step.write() = format!("no leader: {step}");
    }

    /// `cause` is one of [`WAITING_STARTS`](holdfast_proto::status_text::WAITING_STARTS), for which clients have hints.
    pub fn set_waiting(&self, cause: &'static str, detail: impl Display) {
        *self.step.write() = format!("{cause}: {detail}");
    }

    /// The member no longer waits.
    pub fn clear(&self) {
        self.set("member is starting; see its log".to_owned());
    }

    pub fn step(&self) -> String {
        self.step.read().trim_start_matches("no leader: ").to_owned()
    }

    /// etcd's error, so that clients repeat the request on another member.
    pub fn rejection(&self) -> Status {
        api::starting(&self.step())
    }

    /// The same with its detail, for probes and for other members.
    pub fn message(&self) -> String {
        format!("etcdserver: {}", self.step.read())
    }
}

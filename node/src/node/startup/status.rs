//! What a starting member waits for, as clients and probes see it.

use std::fmt::Display;
use std::sync::Arc;

use holdfast_proto::metadata::{CLUSTER_ID, MEMBERS};
use holdfast_proto::peer::HelloResponse;
use parking_lot::RwLock;
use tonic::Status;
use tonic::metadata::AsciiMetadataValue;

use crate::api;

/// Cheap to clone; clones share it.
#[derive(Clone, Debug)]
pub struct StartupStatus {
    step: Arc<RwLock<String>>,
    /// The metadata that leads a client to the cluster which this member has found.
    cluster: Arc<RwLock<Vec<(&'static str, AsciiMetadataValue)>>>,
}

impl Default for StartupStatus {
    fn default() -> Self {
        let status = Self { step: Arc::default(), cluster: Arc::default() };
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

    /// For the answer of a peer. An operator may know only this member's address.
    pub fn set_cluster(&self, found: Option<&HelloResponse>) {
        let metadata = found.into_iter().flat_map(|hello| {
            let urls = hello.members.iter().filter_map(|member| member.client_urls.first().map(String::as_str));
            [(CLUSTER_ID, format!("{:x}", hello.cluster_id)), (MEMBERS, urls.collect::<Vec<_>>().join(","))]
        });
        *self.cluster.write() = metadata.filter_map(|(name, value)| Some((name, value.parse().ok()?))).collect();
    }

    /// The member no longer waits.
    pub fn clear(&self) {
        self.set("member is starting; see its log".to_owned());
        self.set_cluster(None);
    }

    pub fn step(&self) -> String {
        self.step.read().trim_start_matches("no leader: ").to_owned()
    }

    /// etcd's error, so that clients repeat the request on another member.
    pub fn rejection(&self) -> Status {
        let mut rejection = api::starting(&self.step());
        for (name, value) in self.cluster.read().iter() {
            rejection.metadata_mut().insert(*name, value.clone());
        }
        rejection
    }

    /// The same with its detail, for probes and for other members.
    pub fn message(&self) -> String {
        format!("etcdserver: {}", self.step.read())
    }
}

//! The migration from one simulated cluster into another: the operator's calls, and a view of both states.

mod contents;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join;
use holdfast_admin::prelude::*;
use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_client::Login;
use holdfast_node::net::Channel;
use holdfast_node::node::settings::ClusterState;
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::log;
use holdfast_proto::v1::migration_client::MigrationClient;
use holdfast_proto::v1::{
    AbortMigrationRequest, CutoverRequest, FinishMigrationRequest, MigrationPhase, MigrationSource, MigrationStatus,
    MigrationStatusRequest, SourceLogin, StartMigrationRequest, VerifyMigrationRequest,
};
use madsim::net::NetSim;
use madsim::rand::seq::SliceRandom as _;
use madsim::rand::thread_rng;
use parking_lot::Mutex;
use tonic::{Response, Status};

pub use self::contents::Events;
use super::{ClusterOptions, Region, Regions, SimTestbed, eventually};
use crate::testbed::{NodeIndex, Testbed as _};

/// The cluster in etcd's place.
pub const SOURCE: Region = Region(0);
/// The new cluster.
pub const TARGET: Region = Region(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Cheap to clone.
#[derive(Clone)]
pub struct Migration {
    /// By region.
    testbeds: [Arc<SimTestbed>; 2],
    /// For [`Self::start`].
    pub source: MigrationSource,
    login: Option<Login>,
    /// The latest that was seen, because the members that have it may be down.
    row: Arc<Mutex<log::Migration>>,
}

impl Migration {
    /// Like an etcd, it has no archive. `joins` lets it survive the loss of a disk.
    pub fn source_options(options: ClusterOptions, joins: bool) -> ClusterOptions {
        ClusterOptions { archive: None, joins, ..Regions::options(SOURCE, options) }
    }

    /// Creates both clusters. With an empty prefix, all keys move.
    pub async fn prepare(regions: &Regions, prefix: &str) -> Self {
        let source = regions.cluster(SOURCE);
        if source.joins() {
            super::members::keep_initializing(source, &Default::default());
        }
        let is_ready = async || regions.testbed(SOURCE).is_membership_stable().await.then_some(()).ok_or(String::new());
        join(eventually(is_ready), regions.init_primary(TARGET)).await.0.expect("the source is created");
        let endpoints = (0..source.len()).map(|node| SOURCE.client_url(node)).collect();
        Self {
            testbeds: [SOURCE, TARGET].map(|region| Arc::clone(&regions.testbeds[region.0])),
            source: MigrationSource { endpoints, prefix: prefix.to_owned().into(), bytes_per_s_max: 0 },
            login: None,
            row: Arc::default(),
        }
    }

    /// On the source. From now on the members of the target and all channels of the testbeds log in as root.
    pub async fn enable_auth(&mut self, regions: &Regions) -> Result<(), holdfast_client::Error> {
        let (client, login) =
            (regions.client(&[SOURCE], None), Login { user: "root".into(), password: "secret".into() });
        client.role_add("root").await?;
        client.user_add(&login.user, Some(&login.password)).await?;
        client.user_grant_role(&login.user, "root").await?;
        client.auth_enable().await?;
        self.testbeds.iter().for_each(|testbed| testbed.cluster().set_login(login.clone()));
        self.login = Some(login);
        Ok(())
    }

    /// Replaces the source by an empty cluster at the same addresses. The token determines its id, as in etcd.
    pub async fn recreate_source(&self, token: &str) {
        let cluster = self.testbeds[SOURCE.0].cluster();
        (0..cluster.len()).for_each(|node| cluster.kill(node));
        self.testbeds[SOURCE.0].forget_safety_events();
        for node in 0..cluster.len() {
            cluster.wipe(node);
            cluster.change_settings(node, |settings| {
                (settings.initial_cluster_state, settings.initial_cluster_token) =
                    (ClusterState::New, token.to_owned());
            });
            cluster.restart(node);
        }
        let level = |node| cluster.server(node)?.member().feature_level().ok();
        let is_ready = || (0..cluster.len()).all(|node| level(node) == Some(FeatureLevel::SUPPORTED));
        eventually(async || is_ready().then_some(()).ok_or(String::new())).await.expect("the source is created");
    }

    /// Cuts the links between the two clusters for which `is_cut(source node, target node)` holds, and restores the
    /// others.
    pub fn set_links(&self, is_cut: impl Fn(NodeIndex, NodeIndex) -> bool) {
        let ([source, target], net) = (self.testbeds.each_ref().map(|it| it.cluster()), NetSim::current());
        for (of_source, of_target) in (0..source.len()).flat_map(|one| (0..target.len()).map(move |other| (one, other)))
        {
            let (one, other) = (source.machine_id(of_source), target.machine_id(of_target));
            for (from, to) in [(one, other), (other, one)] {
                if is_cut(of_source, of_target) { net.clog_link(from, to) } else { net.unclog_link(from, to) }
            }
        }
    }

    /// To a random data member.
    pub fn channel(&self, region: Region) -> Channel {
        let testbed = &self.testbeds[region.0];
        testbed.channel(*testbed.data_members().choose(&mut thread_rng()).expect("a cluster has members"))
    }

    /// A key that moves, and that no workload has.
    pub fn key(&self, name: &str) -> Bytes {
        [&self.source.prefix, &b"-"[..], name.as_bytes()].concat().into()
    }

    /// One attempt. Returns the revision.
    pub async fn put(&self, region: Region, key: Bytes) -> Result<i64, Status> {
        let request = PutRequest { key, ..PutRequest::default() };
        let response = call(KvClient::new(self.channel(region)).put(request)).await?;
        Ok(response.header.map_or(0, |header| header.revision))
    }

    fn client(&self) -> MigrationClient<Channel> {
        MigrationClient::new(self.channel(TARGET))
    }

    pub async fn start(&self) -> Result<MigrationStatus, Status> {
        let login =
            self.login.clone().map(|it| SourceLogin { user: it.user, password: it.password, ..Default::default() });
        call(self.client().start(StartMigrationRequest { source: Some(self.source.clone()), login })).await
    }

    pub async fn status(&self) -> Result<MigrationStatus, Status> {
        call(self.client().status(MigrationStatusRequest { linearizable: true, with_clients: false })).await
    }

    pub async fn verify(&self) -> Result<(), Status> {
        call(async {
            let mut updates = self.client().verify(VerifyMigrationRequest {}).await?.into_inner();
            while updates.message().await?.is_some() {}
            Ok(Response::new(()))
        })
        .await
    }

    pub async fn cut_over(&self) -> Result<MigrationStatus, Status> {
        call(self.client().cutover(CutoverRequest::default())).await
    }

    pub async fn abort(&self) -> Result<MigrationStatus, Status> {
        call(self.client().abort(AbortMigrationRequest {})).await
    }

    pub async fn finish(&self) -> Result<MigrationStatus, Status> {
        call(self.client().finish(FinishMigrationRequest {})).await
    }

    /// Takes the steps that remain until the target decides, and repeats those that fail.
    pub async fn complete(&self) -> Result<(), String> {
        let step = async || match self.phase() {
            MigrationPhase::None | MigrationPhase::Aborted => self.start().await.map(drop),
            MigrationPhase::Following => {
                self.verify().await?;
                self.cut_over().await.map(drop)
            }
            _ => Ok(()),
        };
        eventually(async || {
            let result = step().await;
            if self.has_moved() { Ok(()) } else { Err(format!("no cut-over: {result:?}; {:?}", self.row())) }
        })
        .await
    }

    pub fn phase(&self) -> MigrationPhase {
        self.row().phase()
    }

    pub fn has_moved(&self) -> bool {
        matches!(self.phase(), MigrationPhase::Moved | MigrationPhase::Finished)
    }
}

async fn call<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let response = rt::timeout(CALL_TIMEOUT, call).await.map_err(|_| Status::deadline_exceeded("no answer"))?;
    response.map(Response::into_inner)
}

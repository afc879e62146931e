//! A cluster of members with `--join`, and its own archive.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use holdfast_client::proto::mvccpb::KeyValue;
use holdfast_client::proto::v1::replication_client::ReplicationClient;
use holdfast_client::proto::v1::replication_status::Role;
use holdfast_client::proto::v1::{ReplicationStatus, ReplicationStatusRequest};
use holdfast_client::{Client, Options};
use holdfast_jepsen::testbed::process::{
    CommandOutput, Load, NodeIndex, ProcessCluster, WAIT_TIMEOUT, http_get, metric_value, until,
};
use serde_json::Value;
use tonic::transport::{Channel, Endpoint};

use crate::archive::fixture::{Store, archived, ctl, expect};

pub struct Region {
    pub cluster: ProcessCluster,
    /// Dropped after the members have ended.
    pub store: Store,
}

/// The primary `east` and its secondary `west`.
pub async fn pair(members: usize) -> (Region, Region) {
    let east = Region::primary(Store::new(), members).await;
    let west = Region::secondary("west", members, &east).await;
    (east, west)
}

impl Region {
    pub fn empty(name: &str, store: Store, members: usize) -> Self {
        let spec = store.spec(members).flag("--initial-cluster-token", name).flag("--bcrypt-cost", 4);
        let mut cluster = ProcessCluster::prepare(&spec);
        (0..members).for_each(|node| cluster.use_join(node));
        let mut region = Self { cluster, store };
        region.spawn();
        region
    }

    pub async fn primary(store: Store, members: usize) -> Self {
        let region = Self::empty("east", store, members);
        expect(&region.ctl("init --timeout=60s"), 0, &["created"]);
        archived(&region.cluster).await;
        region
    }

    pub async fn secondary(name: &str, members: usize, primary: &Self) -> Self {
        let region = Self::empty(name, Store::new(), members);
        region.follow(primary).await;
        region
    }

    /// Makes the empty members a secondary that can be a successor.
    pub async fn follow(&self, primary: &Self) {
        let source = primary.wait_role(Role::Primary).await.cluster.unwrap();
        let words = format!("init --timeout=60s --follow {} --timeline {}", source.archive_url, source.timeline);
        expect(&self.ctl(&words), 0, &[]);
        self.wait_for("possible successor", |status| status.obstacle.is_empty()).await;
    }

    pub fn spawn(&mut self) {
        (0..self.cluster.len()).for_each(|node| self.cluster.spawn(node));
    }

    pub fn kill(&mut self) {
        (0..self.cluster.len()).for_each(|node| self.cluster.kill9(node));
    }

    /// The members start again without their data.
    pub fn wipe(&mut self) {
        self.kill();
        (0..self.cluster.len()).for_each(|node| self.cluster.wipe(node));
        self.spawn();
    }

    /// A file takes the place of the directory, which an upload that is under way would otherwise create again.
    pub fn hide_archive(&self) {
        std::fs::rename(self.store.dir(), self.store.folder.path().join("away")).unwrap();
        std::fs::write(self.store.dir(), "").unwrap();
    }

    pub fn return_archive(&self) {
        std::fs::remove_file(self.store.dir()).unwrap();
        std::fs::rename(self.store.folder.path().join("away"), self.store.dir()).unwrap();
    }

    pub fn urls(&self) -> String {
        self.cluster.endpoints().join(",")
    }

    pub fn ctl(&self, words: &str) -> CommandOutput {
        ctl(&self.cluster, words)
    }

    /// The exit code depends on the time since the last change of roles.
    #[track_caller]
    pub fn expect_rejection(&self, words: &str, primary: &Self) {
        let ran = self.ctl(words);
        expect(&ran, if ran.code == Some(2) { 2 } else { 1 }, &["not the primary", &primary.urls()]);
    }

    /// Repeats a command until it has this exit code and prints `text`. Returns its standard output.
    pub async fn wait_ctl(&self, words: &str, code: i32, text: &str) -> String {
        until(WAIT_TIMEOUT, &format!("{text:?} from {words}"), || async {
            let ran = self.ctl(words);
            let output = ran.combined_output();
            if ran.code == Some(code) && output.contains(text) { Ok(ran.out()) } else { Err(output) }
        })
        .await
    }

    pub fn switch_to(&self, successor: &Self) -> CommandOutput {
        self.ctl(&format!("replication switchover --to {}", successor.urls()))
    }

    pub fn channel(&self, node: NodeIndex) -> Channel {
        Endpoint::from_shared(self.cluster.endpoint(node)).unwrap().connect_lazy()
    }

    /// Waits until the status of each member is as expected, and returns the last one.
    pub async fn wait_for(&self, what: &str, is_expected: impl Fn(&ReplicationStatus) -> bool) -> ReplicationStatus {
        let mut last = ReplicationStatus::default();
        for node in 0..self.cluster.len() {
            let client = ReplicationClient::new(self.channel(node));
            last = until(WAIT_TIMEOUT, what, || async {
                let status = client.clone().status(ReplicationStatusRequest { linearizable: true }).await;
                let status = status.map_err(|error| error.to_string())?.into_inner();
                if is_expected(&status) { Ok(status) } else { Err(format!("{status:?}")) }
            })
            .await;
        }
        last
    }

    /// A demoted primary has no role until it follows its successor.
    pub async fn wait_role(&self, role: Role) -> ReplicationStatus {
        self.wait_for(role.as_str_name(), |status| status.role() == role && status.successor.is_none()).await
    }

    /// Waits until each member answers `GET /primary` with this code.
    pub async fn wait_probes(&self, code: u16) {
        for endpoint in self.cluster.endpoints() {
            until(WAIT_TIMEOUT, &format!("{code} from /primary"), || async {
                let answer = http_get(&endpoint, "/primary");
                if answer.0 == code { Ok(()) } else { Err(format!("{answer:?}")) }
            })
            .await;
        }
    }

    pub async fn wait_metric(&self, series: &str, value: f64) {
        until(WAIT_TIMEOUT, &format!("{series} {value}"), || async {
            let found = metric_value(&http_get(&self.cluster.endpoint(0), "/metrics").1, series);
            if found == Some(value) { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    }

    /// Returns the revision.
    pub async fn put(&self, key: &str, value: &str) -> i64 {
        self.cluster.client().with_timeout(WAIT_TIMEOUT).put(key, value).await.unwrap().header.unwrap().revision
    }

    /// On a primary.
    pub async fn keys(&self, prefix: &str) -> Vec<KeyValue> {
        self.cluster.client().with_timeout(WAIT_TIMEOUT).get(prefix).prefix().await.unwrap().kvs
    }

    /// Waits until each member has the keys of `primary`, with their revisions and leases. Writes must have ended.
    pub async fn wait_equal(&self, primary: &Self) {
        let expected = primary.keys("").await;
        for node in 0..self.cluster.len() {
            let client = self.cluster.client_of(node, WAIT_TIMEOUT);
            until(WAIT_TIMEOUT, "keys of the primary", || async {
                let found = client.get("").prefix().serializable().await.map_err(|error| error.to_string())?.kvs;
                if found == expected { Ok(()) } else { Err(format!("{} keys for {}", found.len(), expected.len())) }
            })
            .await;
        }
    }

    /// The writes that `lost-writes` lists, once the list is complete. Keys and values are decoded.
    pub async fn lost_writes(&self, flags: &str) -> Vec<Value> {
        let words = format!("replication lost-writes -w json {flags}");
        let output = self.wait_ctl(words.trim_end(), 0, "\"is_complete\":true").await;
        let mut writes: Vec<Value> = output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(writes.pop().unwrap()["kind"], "SUMMARY");
        for (name, field) in writes.iter_mut().flat_map(|write| write.as_object_mut().unwrap()) {
            if name == "key" || name == "value" {
                *field = String::from_utf8(STANDARD.decode(field.as_str().unwrap()).unwrap()).unwrap().into();
            }
        }
        writes
    }
}

fn client_of_both(regions: [&Region; 2]) -> Client {
    Client::connect(regions.iter().flat_map(|region| region.cluster.endpoints()), Options::default()).unwrap()
}

/// One writer with the endpoints of both regions. Its keys begin with `rust/`.
pub fn load_on_both(regions: [&Region; 2]) -> Load {
    Load::start_with_clients(vec![client_of_both(regions)], client_of_both(regions), "rust/", 16)
}

//! A cluster of processes, with operations on its nodes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use holdfast_client::{Client, Options, Tls};
use tempfile::TempDir;

use super::address::Net;
use super::cluster_spec::{PeerHosts, ProcessClusterSpec, ProxyMode, Scheme, Server};
use super::links::{Links, Port};
use super::node_process::{JoinMode, NodeProcess};
use super::wait::{WAIT_TIMEOUT, until};
use crate::testbed::NodeIndex;

const START_ATTEMPTS: usize = 3;
/// A node's proxies have its address number plus this.
const PROXIES_FROM: usize = 100;
const LOG_LINES_SHOWN: usize = 25;
const PORT_TAKEN: [&str; 2] = ["address already in use", "Address already in use"];

pub struct ProcessCluster {
    pub(super) nodes: Vec<NodeProcess>,
    pub(super) server: Server,
    net: Net,
    flags: Vec<String>,
    program: Option<PathBuf>,
    client_scheme: Scheme,
    peer_scheme: Scheme,
    peer_hosts: PeerHosts,
    tls: Option<Tls>,
    links: Option<Links>,
    proxies_clients: bool,
    folder: PathBuf,
    /// Removes `folder`. Dropped after the nodes, so that the processes end before their files are removed.
    temporary: Option<TempDir>,
}

impl ProcessCluster {
    /// Waits until each node has the leader, all members and all features.
    ///
    /// # Panics
    /// If they do not start.
    pub async fn start(spec: &ProcessClusterSpec) -> Self {
        Self::start_with(spec, |_| {}).await
    }

    /// Like [`Self::start`]. Before the nodes start, `configure` can set flags that depend on their addresses or on the
    /// folder. It is called again for a new cluster if a port was taken.
    pub async fn start_with(spec: &ProcessClusterSpec, configure: impl Fn(&mut Self)) -> Self {
        let mut cluster = Self::spawn_all(spec, &configure);
        for _ in 1..START_ATTEMPTS {
            if !cluster.has_port_conflict().await {
                break;
            }
            cluster = Self::spawn_all(spec, &configure);
        }
        cluster.wait_formed().await;
        if cluster.server == Server::Holdfast {
            cluster.wait_feature_level().await;
        }
        cluster
    }

    fn spawn_all(spec: &ProcessClusterSpec, configure: impl Fn(&mut Self)) -> Self {
        let mut cluster = Self::prepare(spec);
        configure(&mut cluster);
        (0..cluster.len()).for_each(|index| cluster.spawn(index));
        cluster
    }

    pub async fn start_etcd(nodes: usize) -> Self {
        Self::start(&ProcessClusterSpec::etcd(nodes)).await
    }

    /// Assigns addresses and folders, but starts nothing.
    pub fn prepare(spec: &ProcessClusterSpec) -> Self {
        let (folder, temporary) = match &spec.folder {
            Some(given) => (given.clone(), None),
            None => {
                let created = TempDir::with_prefix("holdfast-process-").expect("a temporary folder");
                (created.path().to_owned(), Some(created))
            }
        };
        let net = Net::draw();
        let mut cluster = Self {
            nodes: Vec::new(),
            server: spec.server,
            net,
            flags: spec.flags.clone(),
            program: spec.program.clone(),
            client_scheme: spec.client_scheme,
            peer_scheme: spec.peer_scheme,
            peer_hosts: spec.peer_hosts,
            tls: spec.tls.clone(),
            links: match spec.proxy_mode {
                ProxyMode::Direct => None,
                ProxyMode::ProxiedPeers { seed } | ProxyMode::Proxied { seed } => Some(Links::new(seed)),
            },
            proxies_clients: matches!(spec.proxy_mode, ProxyMode::Proxied { .. }),
            folder,
            temporary,
        };
        for zone in &spec.zones {
            cluster.add_machine(zone);
        }
        cluster.list_initial_members();
        cluster
    }

    fn list_initial_members(&mut self) {
        let all: Vec<String> = self.nodes.iter().map(|node| format!("{}={}", node.name, node.peer_url())).collect();
        self.nodes.iter_mut().for_each(|node| node.initial_cluster = all.join(","));
    }

    /// It is not a member yet.
    pub fn add_machine(&mut self, zone: &str) -> NodeIndex {
        let index = self.nodes.len();
        let name = format!("n{}", index + 1);
        let mut node = NodeProcess::new(self.server, &name, zone, self.net.take(index), &self.folder);
        node.flags.clone_from(&self.flags);
        node.program.clone_from(&self.program);
        (node.client_scheme, node.peer_scheme) = (self.client_scheme, self.peer_scheme);
        node.peer_hosts = self.peer_hosts;
        if let Some(links) = &self.links {
            let fronts = self.net.take(PROXIES_FROM + index);
            node.advertised.peer = fronts.peer;
            links.add(index, Port::Peer, fronts.peer, node.addresses.peer);
            if self.proxies_clients {
                node.advertised.client = fronts.client;
                links.add(index, Port::Client, fronts.client, node.addresses.client);
            }
        }
        self.nodes.push(node);
        index
    }

    /// Removes the nodes from this index on.
    pub fn forget_machines(&mut self, from: NodeIndex) {
        self.nodes.truncate(from);
    }

    /// Waits until every node listens or one has exited.
    async fn has_port_conflict(&mut self) -> bool {
        let begun = std::time::Instant::now();
        while begun.elapsed() < WAIT_TIMEOUT {
            if let Some(logged) = self.nodes.iter_mut().find_map(|node| node.ended().map(|_| node.log_since_start())) {
                return PORT_TAKEN.iter().any(|words| logged.contains(words));
            }
            let listens = |node: &NodeProcess| std::net::TcpStream::connect(node.addresses.client).is_ok();
            if self.nodes.iter().all(listens) {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        false
    }

    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    pub fn server(&self) -> Server {
        self.server
    }

    pub fn name(&self, index: NodeIndex) -> &str {
        &self.nodes[index].name
    }

    pub fn zone(&self, index: NodeIndex) -> &str {
        &self.nodes[index].zone
    }

    /// # Panics
    /// If the cluster has no proxies ([`ProcessClusterSpec::proxied`]).
    pub fn links(&self) -> &Links {
        self.links.as_ref().expect("a cluster has links to cut if its shape is proxied")
    }

    pub fn endpoint(&self, index: NodeIndex) -> String {
        self.nodes[index].client_url()
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(NodeProcess::client_url).collect()
    }

    pub fn peer_url(&self, index: NodeIndex) -> String {
        self.nodes[index].peer_url()
    }

    /// Lines of a hosts file.
    pub fn peer_hosts(&self) -> String {
        self.nodes.iter().map(|node| format!("{} {}\n", node.advertised.peer.ip(), node.peer_host())).collect()
    }

    pub fn data_dir(&self, index: NodeIndex) -> &Path {
        &self.nodes[index].data_dir
    }

    /// Gives the node another peer port from its next start on, and returns its URL. Not for proxied clusters.
    pub fn change_peer_port(&mut self, index: NodeIndex) -> String {
        assert!(self.links.is_none(), "the proxies would still connect to the old port");
        let peer = self.net.take(index).peer;
        let node = &mut self.nodes[index];
        let old_url = node.peer_url();
        (node.addresses.peer, node.advertised.peer) = (peer, peer);
        node.initial_cluster = node.initial_cluster.replace(&old_url, &node.peer_url());
        node.peer_url()
    }

    /// Where the node listens for its peers, behind any proxy.
    pub fn peer_address(&self, index: NodeIndex) -> SocketAddr {
        self.nodes[index].addresses.peer
    }

    /// Makes the other nodes connect to the caller's proxy for this node. Call it before the first start.
    pub fn set_peer_proxy(&mut self, index: NodeIndex, proxy: SocketAddr) {
        self.nodes[index].advertised.peer = proxy;
        self.list_initial_members();
    }

    /// For a separate disk. Call it before the first start.
    pub fn set_data_dir(&mut self, index: NodeIndex, data_dir: PathBuf) {
        self.nodes[index].data_dir = data_dir;
    }

    /// From the next start on.
    pub fn set_program(&mut self, index: NodeIndex, program: PathBuf) {
        self.nodes[index].program = Some(program);
    }

    /// Has all data and logs. A temporary one is removed when the cluster is dropped.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Ends the nodes, and keeps their data and logs.
    pub fn keep(mut self) {
        eprintln!("data and logs are in {}", self.keep_folder().display());
    }

    fn keep_folder(&mut self) -> &Path {
        if let Some(temporary) = &mut self.temporary {
            temporary.disable_cleanup(true);
        }
        &self.folder
    }

    /// Without the program.
    pub fn args(&self, index: NodeIndex) -> Vec<String> {
        self.nodes[index].args()
    }

    /// With the library's default timeouts.
    pub fn client(&self) -> Client {
        let options = Options { tls: self.tls.clone(), ..Options::default() };
        Client::connect(self.endpoints(), options).expect("endpoints are well-formed")
    }

    pub fn client_of(&self, index: NodeIndex, timeout: Duration) -> Client {
        self.connect([self.endpoint(index)], timeout)
    }

    /// For the test's own checks: bypasses the proxies, so a cut link does not affect it.
    pub(super) fn watcher_of(&self, index: NodeIndex, timeout: Duration) -> (Client, String) {
        let endpoint = self.nodes[index].own_client_url();
        (self.connect([endpoint.clone()], timeout), endpoint)
    }

    pub(super) fn watcher(&self, timeout: Duration) -> Client {
        self.connect(self.nodes.iter().map(NodeProcess::own_client_url), timeout)
    }

    fn connect(&self, endpoints: impl IntoIterator<Item = String>, timeout: Duration) -> Client {
        let connect_timeout = timeout.min(Duration::from_secs(1));
        let options = Options {
            connect_timeout,
            request_timeout: timeout,
            read_attempt_timeout: timeout,
            tls: self.tls.clone(),
            ..Options::default()
        };
        Client::connect(endpoints, options).expect("endpoints are well-formed")
    }

    // ---- operations on a node ----

    /// Does not wait until the node is ready.
    pub fn spawn(&mut self, index: NodeIndex) {
        self.nodes[index].spawn();
        if let (Some(links), Some(pid)) = (&self.links, self.nodes[index].pid()) {
            links.node_runs(index, pid);
        }
    }

    /// Waits until the node has a leader and has caught up.
    pub async fn restart(&mut self, index: NodeIndex) {
        self.spawn(index);
        self.wait_caught_up(index).await;
    }

    pub fn kill9(&mut self, index: NodeIndex) {
        self.nodes[index].kill9();
        self.links.iter().for_each(|links| links.node_ended(index));
    }

    /// SIGTERM: a graceful stop. Waits for the exit.
    pub async fn terminate(&mut self, index: NodeIndex) -> ExitStatus {
        self.nodes[index].signal("TERM");
        self.wait_exit(index).await
    }

    /// SIGSTOP: connections stay open.
    pub fn pause(&mut self, index: NodeIndex) {
        self.nodes[index].signal("STOP");
    }

    /// SIGHUP.
    pub fn reload(&mut self, index: NodeIndex) {
        self.nodes[index].signal("HUP");
    }

    /// SIGCONT.
    pub fn resume(&mut self, index: NodeIndex) {
        self.nodes[index].signal("CONT");
    }

    /// The node must not run.
    pub fn wipe(&mut self, index: NodeIndex) {
        assert!(!self.is_running(index), "{} runs; kill it first", self.name(index));
        std::fs::remove_dir_all(&self.nodes[index].data_dir).expect("the data directory can be removed");
    }

    pub fn is_running(&mut self, index: NodeIndex) -> bool {
        self.nodes[index].is_running()
    }

    /// `None` before the start, and after [`Self::kill9`].
    pub fn pid(&self, index: NodeIndex) -> Option<u32> {
        self.nodes[index].pid()
    }

    /// `None` unless the process has ended by itself.
    pub fn exit_status(&mut self, index: NodeIndex) -> Option<ExitStatus> {
        self.nodes[index].ended()
    }

    /// # Panics
    /// If it still runs after [`WAIT_TIMEOUT`].
    pub async fn wait_exit(&mut self, index: NodeIndex) -> ExitStatus {
        let what = format!("end of {}", self.name(index));
        let status = {
            let node = parking_lot::Mutex::new(&mut self.nodes[index]);
            let query = || async { node.lock().ended().ok_or_else(|| "it runs".to_owned()) };
            until(WAIT_TIMEOUT, &what, query).await
        };
        self.kill9(index);
        status
    }

    /// The last lines of the log.
    pub fn logs(&self, index: NodeIndex) -> String {
        self.nodes[index].tail(LOG_LINES_SHOWN)
    }

    /// The log since the last start.
    pub fn log_text(&self, index: NodeIndex) -> String {
        self.nodes[index].log_since_start()
    }

    /// Waits for `words` in the log since the last start. A running member writes its log in the background, so a line
    /// may be missing from `log_text` for a moment.
    pub async fn wait_for_log(&self, index: NodeIndex, words: &str) {
        let what = format!("{words:?} in the log of {}", self.name(index));
        let query = || async {
            let logged = self.log_text(index);
            if logged.contains(words) { Ok(()) } else { Err("it is not there".to_owned()) }
        };
        until(WAIT_TIMEOUT, &what, query).await;
    }

    /// For the next start.
    pub fn set_role(&mut self, index: NodeIndex, role: JoinMode, initial_cluster: &str) {
        self.nodes[index].role = role;
        initial_cluster.clone_into(&mut self.nodes[index].initial_cluster);
    }

    /// For the next start: `--join` with the initial members, in place of etcd's flags.
    pub fn use_join(&mut self, index: NodeIndex) {
        let initial_cluster = self.nodes[0].initial_cluster.clone();
        self.set_role(index, JoinMode::ByItself, &initial_cluster);
    }

    /// Starts the node with `--join` and no data, as on a new disk.
    pub fn spawn_empty(&mut self, index: NodeIndex) {
        self.kill9(index);
        if self.data_dir(index).exists() {
            self.wipe(index);
        }
        self.use_join(index);
        self.spawn(index);
    }

    /// For the next start, instead of the log.
    pub fn set_stderr(&mut self, index: NodeIndex, stderr: impl Into<Stdio>) {
        self.nodes[index].stderr = Some(stderr.into());
    }

    /// From the next start on.
    pub fn add_flag(&mut self, index: NodeIndex, flag: &str) {
        self.nodes[index].flags.push(flag.to_owned());
    }

    /// Describes the panics and crashes of Holdfast since the last call.
    pub fn take_crashes(&mut self) -> Option<String> {
        let describe = |node: &mut NodeProcess| node.take_crash().map(|how| format!("{} crashed: {how}", node.name));
        let crashes: Vec<String> = self.nodes.iter_mut().filter_map(describe).collect();
        (!crashes.is_empty()).then(|| crashes.join("; "))
    }
}

impl Drop for ProcessCluster {
    /// Panics after an unreported crash, which a restart or a client's retry would otherwise hide from the test.
    fn drop(&mut self) {
        let panics = std::thread::panicking();
        for node in &mut self.nodes {
            if panics {
                let state = match (node.is_running(), node.is_paused()) {
                    (true, true) => "paused".to_owned(),
                    (true, false) => "running".to_owned(),
                    (false, _) => node.ended().map_or("not started, or killed".to_owned(), |how| format!("{how}")),
                };
                eprintln!("---- {} ({state}), the end of its log:\n{}", node.name, node.tail(LOG_LINES_SHOWN));
            }
            node.kill9();
        }
        if std::env::var_os("HOLDFAST_KEEP").is_some() {
            eprintln!("data and logs are in {}", self.keep_folder().display());
        }
        if !panics && let Some(crashes) = self.take_crashes() {
            panic!("{crashes}; data and logs are in {}", self.keep_folder().display());
        }
    }
}

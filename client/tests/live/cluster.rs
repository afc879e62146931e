//! Clusters of real servers, one process per member.

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use holdfast_client::{Client, Options, Tls};

use crate::command::command;

/// How long a cluster may take to serve its first request.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const CERTIFICATE_FILE: &str = "server.pem";

pub struct Member {
    pub endpoint: String,
    process: Option<Child>,
}

/// Killed when dropped.
pub struct Cluster {
    pub members: Vec<Member>,
    /// False for a server named by `HOLDFAST_TEST_SERVER`, whose kind is unknown.
    pub is_holdfast: bool,
    has_tls: bool,
    folder: tempfile::TempDir,
}

/// The start of the command line of the server to test against: the program in `HOLDFAST_TEST_SERVER`, which must take
/// etcd's flags, else the built Holdfast.
fn server() -> Vec<PathBuf> {
    match std::env::var_os("HOLDFAST_TEST_SERVER") {
        Some(named) => vec![named.into()],
        None => vec![built("holdfast").expect("run `cargo build --workspace --bins` first"), "serve".into()],
    }
}

/// A binary of the workspace, if it was built: target/debug/build/<package>/<hash>/out/live -> target/debug/holdfast
pub fn built(program: &str) -> Option<PathBuf> {
    let this_test = std::env::current_exe().expect("a running test has a file");
    this_test.ancestors().nth(5).map(|folder| folder.join(program)).filter(|file| file.is_file())
}

/// On a loopback address of this process, so that parallel tests do not take the port before the server binds it.
fn bind_free_port() -> TcpListener {
    let [_, a, b, c] = std::process::id().to_be_bytes();
    // Other systems than Linux only have 127.0.0.1.
    let own = TcpListener::bind((Ipv4Addr::new(127, a + 1, b, c), 0));
    own.or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).expect("a free port")
}

/// Writes a self-signed certificate for the hosts of `urls`, and returns the server's flags for it.
fn tls_flags(folder: &Path, urls: &[String]) -> Vec<PathBuf> {
    let host = |url: &String| url.parse::<http::Uri>().expect("a URL").host().expect("a host").to_owned();
    let signed = rcgen::generate_simple_self_signed(urls.iter().map(host).collect::<Vec<_>>()).expect("a certificate");
    let (certificate, key) = (folder.join(CERTIFICATE_FILE), folder.join("server-key.pem"));
    std::fs::write(&certificate, signed.cert.pem()).expect("written");
    std::fs::write(&key, signed.signing_key.serialize_pem()).expect("written");
    vec!["--cert-file".into(), certificate, "--key-file".into(), key]
}

impl Cluster {
    /// Starts `size` members and waits until they serve.
    pub async fn start(size: usize) -> Self {
        Self::start_with_scheme(size, "http").await
    }

    /// Like `start`, with TLS for clients.
    pub async fn start_with_tls(size: usize) -> Self {
        Self::start_with_scheme(size, "https").await
    }

    /// Like `start`, but skips other servers than Holdfast, and waits until idempotency keys and limits are enabled.
    pub async fn start_holdfast(size: usize) -> Option<Self> {
        let cluster = Self::start(size).await;
        if !cluster.is_holdfast {
            crate::skip::skip("HOLDFAST_TEST_SERVER is not Holdfast");
            return None;
        }
        let begun = Instant::now();
        for member in &cluster.members {
            let client = || Client::connect([&member.endpoint], Options::default()).expect("options");
            while !client().supports_idempotency_keys().await.expect("the cluster serves") {
                assert!(begun.elapsed() < START_TIMEOUT, "no idempotency keys");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Some(cluster)
    }

    async fn start_with_scheme(size: usize, scheme: &str) -> Self {
        let server = server();
        let folder = tempfile::tempdir().expect("a folder");
        let archive = folder.path().join("archive");
        std::fs::create_dir(&archive).expect("a folder");
        // All ports stay bound until the last is chosen, so that they differ.
        let held: Vec<TcpListener> = (0..size * 2).map(|_| bind_free_port()).collect();
        let urls: Vec<String> =
            held.iter().map(|port| format!("http://{}", port.local_addr().expect("bound"))).collect();
        drop(held);
        let (clients, peers) = urls.split_at(size);
        let clients: Vec<String> = clients.iter().map(|url| url.replacen("http", scheme, 1)).collect();
        let has_tls = scheme == "https";
        let tls_flags = if has_tls { tls_flags(folder.path(), &clients) } else { Vec::new() };
        let everyone: Vec<String> = peers.iter().enumerate().map(|(n, peer)| format!("m{n}={peer}")).collect();
        let everyone = everyone.join(",");
        let members = (0..size)
            .map(|n| {
                let log = std::fs::File::create(folder.path().join(format!("m{n}.out"))).expect("a log");
                let process = command(&server[0])
                    .args(&server[1..])
                    .args(["--name", &format!("m{n}"), "--initial-cluster", &everyone])
                    .args(["--listen-client-urls", &clients[n], "--advertise-client-urls", &clients[n]])
                    .args(["--listen-peer-urls", &peers[n], "--initial-advertise-peer-urls", &peers[n]])
                    .arg("--data-dir")
                    .arg(folder.path().join(format!("m{n}")))
                    .args(["--heartbeat-interval", "50", "--election-timeout", "500", "--bcrypt-cost", "4"])
                    .args(&tls_flags)
                    // Not a flag, which etcd would reject.
                    .env("HOLDFAST_ARCHIVE_URL", &archive)
                    .stdin(Stdio::null())
                    .stdout(log.try_clone().expect("a log"))
                    .stderr(log)
                    .spawn()
                    .expect("the server starts");
                Member { endpoint: clients[n].trim_start_matches("http://").to_owned(), process: Some(process) }
            })
            .collect();
        let cluster = Self { members, is_holdfast: server.len() > 1, has_tls, folder };
        cluster.wait_until_serving().await;
        cluster
    }

    async fn wait_until_serving(&self) {
        let begun = Instant::now();
        for member in &self.members {
            let client = Client::connect([&member.endpoint], self.with_tls(Options::default())).expect("options");
            while let Err(error) = client.get("is anybody there").await {
                assert!(begun.elapsed() < START_TIMEOUT, "{} does not serve: {error}", member.endpoint);
            }
        }
        // Each member publishes its client URLs some time after its start.
        let client = self.client(Options::default());
        let reported = || async {
            let members = client.member_list().await.expect("a cluster that serves lists its members").members;
            members.iter().filter(|member| !member.client_ur_ls.is_empty()).count()
        };
        while reported().await < self.members.len() {
            assert!(begun.elapsed() < START_TIMEOUT, "not all members are known");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.endpoint.clone()).collect()
    }

    pub fn client(&self, options: Options) -> Client {
        Client::connect(self.endpoints(), self.with_tls(options)).expect("options")
    }

    /// The file that clients of a cluster with TLS must trust.
    pub fn certificate(&self) -> PathBuf {
        self.folder.path().join(CERTIFICATE_FILE)
    }

    fn with_tls(&self, options: Options) -> Options {
        Options { tls: self.has_tls.then(|| Tls::new().ca_file(self.certificate())), ..options }
    }

    /// Index of the leader.
    pub async fn leader(&self, client: &Client) -> usize {
        client.find_leader().await.expect("a leader");
        let endpoint = client.leader_endpoint().expect("a leader's endpoint");
        self.members.iter().position(|member| member.endpoint == endpoint).expect("one of ours")
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self, member: usize) {
        let mut process = self.members[member].process.take().expect("still running");
        process.kill().expect("killed");
        process.wait().expect("reaped");
    }

    /// Stops a member with SIGSTOP: its connections stay open, but it does not answer.
    pub fn freeze(&self, member: usize) {
        self.signal(member, "STOP");
    }

    #[allow(dead_code, reason = "for the tests of holdfastctl")]
    pub fn resume(&self, member: usize) {
        self.signal(member, "CONT");
    }

    fn signal(&self, member: usize, signal: &str) {
        let id = self.members[member].process.as_ref().expect("still running").id();
        let status = Command::new("sh").args(["-c", &format!("kill -s {signal} {id}")]).status().expect("sh runs");
        assert!(status.success());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            if let Some(mut process) = member.process.take() {
                // Also ends a stopped process. Errors mean that the process is gone.
                let _ = process.kill();
                let _ = process.wait();
            }
        }
    }
}

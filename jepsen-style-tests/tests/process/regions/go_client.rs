//! etcd's Go client (`compat/go/etcd/regions`), and HAProxy with the configuration of `deploy/haproxy`.

use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use holdfast_jepsen::testbed::process::{WAIT_TIMEOUT, command, named_by, until};
use parking_lot::Mutex;
use tempfile::NamedTempFile;

use super::fixture::Region;

/// Killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _has_ended = self.0.kill();
        self.0.wait().expect("a killed child ends");
    }
}

pub struct Balancer {
    address: String,
    _process: Process,
    _config: NamedTempFile,
}

impl Balancer {
    pub async fn start(east: &Region, west: &Region) -> Self {
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let mut text = include_str!("../../../../deploy/haproxy/haproxy.cfg").replace(" :2379", &format!(" {address}"));
        for (name, region) in [("east", east), ("west", west)] {
            for (url, number) in region.cluster.endpoints().iter().zip(1..) {
                text = text.replace(&format!("{name}-{number}.example.com:2379"), url.trim_start_matches("http://"));
            }
        }
        let config = NamedTempFile::new().unwrap();
        std::fs::write(&config, text).unwrap();
        let started = command("haproxy".as_ref()).args(["-q", "-db", "-n", "1000", "-f"]).arg(config.path()).spawn();
        let process = Process(started.expect("HAProxy is installed"));
        let connect = || async { TcpStream::connect(&address).map_err(|error| error.to_string()) };
        until(WAIT_TIMEOUT, "port of HAProxy", connect).await;
        Self { address, _process: process, _config: config }
    }
}

#[derive(Clone, Debug)]
pub struct Write {
    pub key: String,
    pub revision: i64,
    pub acknowledged: Instant,
}

#[derive(Default)]
pub struct Report {
    pub writes: Vec<Write>,
    /// Keys and revisions.
    pub events: Vec<(String, i64)>,
}

pub struct GoClient {
    process: Mutex<Process>,
    report: Arc<Mutex<Report>>,
    reader: JoinHandle<()>,
}

impl GoClient {
    pub fn start(balancer: &Balancer, flags: &[&str], prefix: &str) -> Self {
        let mut program = command(&named_by("HOLDFAST_GO_CLIENT_BIN").expect("`make regions` builds the client"));
        program.args(flags).args([&balancer.address, prefix]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process(program.spawn().unwrap());
        let (output, report) = (BufReader::new(process.0.stdout.take().unwrap()), Arc::<Mutex<Report>>::default());
        let shared = Arc::clone(&report);
        let reader = std::thread::spawn(move || {
            for line in output.lines().map(Result::unwrap) {
                let [kind, key, revision] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
                let (key, revision) = (key.to_owned(), revision.parse().unwrap());
                match kind {
                    "written" => shared.lock().writes.push(Write { key, revision, acknowledged: Instant::now() }),
                    _ => shared.lock().events.push((key, revision)),
                }
            }
        });
        Self { process: Mutex::new(process), report, reader }
    }

    pub fn writes_since(&self, since: Instant) -> Vec<Write> {
        let writes = &self.report.lock().writes;
        writes[writes.partition_point(|write| write.acknowledged < since)..].to_vec()
    }

    /// Returns when the first write above `revision` was acknowledged.
    pub async fn wait_write_above(&self, revision: i64) -> Instant {
        until(WAIT_TIMEOUT, "write of the Go client", || async {
            assert_eq!(self.process.lock().0.try_wait().unwrap(), None, "the Go client has failed");
            let first = self.report.lock().writes.iter().find(|it| it.revision > revision).map(|it| it.acknowledged);
            first.ok_or_else(|| format!("none above revision {revision}"))
        })
        .await
    }

    /// The longest time without an acknowledged write.
    pub fn longest_gap(&self, since: Instant) -> Duration {
        let times = self.writes_since(since).into_iter().map(|write| write.acknowledged);
        let times: Vec<Instant> = std::iter::once(since).chain(times).collect();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().expect("a write")
    }

    /// The program limits the time until its end.
    pub fn stop(self) -> Report {
        let status = tokio::task::block_in_place(|| self.process.lock().0.wait()).unwrap();
        assert!(status.success(), "the Go client has failed");
        self.reader.join().unwrap();
        std::mem::take(&mut self.report.lock())
    }
}

//! A process of the binary named `etcd`.

use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use holdfast_jepsen::testbed::process::send_signal;

/// Generous, for a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Ports {
    pub client: u16,
    pub peer: u16,
}

impl Ports {
    pub fn take() -> Self {
        Self { client: reserve_port(), peer: reserve_port() }
    }

    pub fn client_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client)
    }

    pub fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer)
    }
}

/// Leaves the port in TIME_WAIT: a server can bind it, but the kernel does not hand it out again.
fn reserve_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("a bound listener has an address");
    let _client = TcpStream::connect(address).expect("the port takes connections");
    drop(listener.accept().expect("a connection"));
    address.port()
}

pub fn words(args: &[&str]) -> Vec<String> {
    args.iter().map(|arg| (*arg).to_owned()).collect()
}

/// Killed on drop.
pub struct EtcdProcess {
    child: Child,
    output: Arc<Mutex<Vec<String>>>,
}

impl EtcdProcess {
    /// Starts the link in `folder`.
    pub fn start(folder: &Path, args: &[String], environment: &[(&str, String)]) -> Self {
        let mut child = Command::new(super::link(folder))
            .args(args)
            .current_dir(folder)
            .env_clear()
            .envs(environment.iter().map(|(name, value)| (*name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the built binary starts");
        let printed = Arc::new(Mutex::new(Vec::new()));
        let stdout: Box<dyn Read + Send> = Box::new(child.stdout.take().expect("stdout is piped"));
        let stderr: Box<dyn Read + Send> = Box::new(child.stderr.take().expect("stderr is piped"));
        for stream in [stdout, stderr] {
            let printed = Arc::clone(&printed);
            std::thread::spawn(move || {
                for line in BufReader::new(stream).lines().map_while(Result::ok) {
                    printed.lock().expect("no reader panics").push(line);
                }
            });
        }
        Self { child, output: printed }
    }

    pub fn start_one(folder: &Path, ports: &Ports, environment: &[(&str, String)]) -> Self {
        let data_dir = folder.join("data").display().to_string();
        let (client, peer) = (ports.client_url(), ports.peer_url());
        let args = [
            ["--data-dir", &data_dir],
            ["--listen-client-urls", &client],
            ["--advertise-client-urls", &client],
            ["--listen-peer-urls", &peer],
        ];
        Self::start(folder, &words(&args.concat()), environment)
    }

    /// As pifpaf and etcd's own tests do.
    pub fn wait_line(&mut self, text: &str) -> String {
        let begun = Instant::now();
        loop {
            let found = self.lines().into_iter().find(|line| line.contains(text));
            if let Some(line) = found {
                return line;
            }
            let ended = self.child.try_wait().expect("a child can be waited for");
            assert!(ended.is_none(), "it ended ({ended:?}) without {text:?}:\n{}", self.output());
            assert!(begun.elapsed() < WAIT_TIMEOUT, "after {WAIT_TIMEOUT:?} there is no {text:?}:\n{}", self.output());
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// SIGTERM. Returns the exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        send_signal(&self.child, "TERM");
        let begun = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("a child can be waited for") {
                return status.code();
            }
            assert!(begun.elapsed() < WAIT_TIMEOUT, "it does not end:\n{}", self.output());
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn lines(&self) -> Vec<String> {
        self.output.lock().expect("no reader panics").clone()
    }

    pub fn output(&self) -> String {
        self.lines().join("\n")
    }
}

impl Drop for EtcdProcess {
    fn drop(&mut self) {
        // It may have exited by itself.
        let _already_gone = self.child.kill();
        let _reaped = self.child.wait();
    }
}

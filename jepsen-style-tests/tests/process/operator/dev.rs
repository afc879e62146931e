//! `holdfast dev`: what its banner, the tutorial and its own page promise.

use std::io::Write as _;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};

use holdfast_jepsen::testbed::process::{WAIT_TIMEOUT, command, holdfast_bin, holdfastctl_bin, run, until};
use serde_json::Value;

/// Its members stop when it ends.
struct Dev(Child);

impl Drop for Dev {
    fn drop(&mut self) {
        let _ended_already = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn signal(name: &str, pid: impl std::fmt::Display) {
    assert!(command("sh".as_ref()).args(["-c", &format!("kill -s {name} {pid}")]).status().unwrap().success());
}

/// All six ports are below those of outgoing connections.
fn free_client_port() -> u16 {
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let mut ports = (5000 + std::process::id() as u16 % 5000)..12_000;
    ports.find(|port| [0, 1, 10_000, 10_001, 20_000, 20_001].iter().all(|step| is_free(port + step))).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_cluster_restores_keys_and_survives_a_kill() {
    let (folder, port) = (tempfile::tempdir().unwrap(), free_client_port());
    let output = folder.path().join("output");
    let mut dev = command(&holdfast_bin());
    dev.args(["dev", "--client-port", &port.to_string()]).current_dir(folder.path());
    let _dev = Dev(dev.stdout(std::fs::File::create(&output).unwrap()).spawn().unwrap());
    let printed = async |text: &str| {
        let read = || std::fs::read_to_string(&output).unwrap();
        until(WAIT_TIMEOUT, text, || async { Some(read()).filter(|all| all.contains(text)).ok_or_else(read) }).await
    };
    let banner = printed(&format!("Console: http://127.0.0.1:{port}/console")).await;
    let after = |text: &str| banner.split_once(text).unwrap().1.lines().next().unwrap().to_owned();
    let ctl = async |line: &str| {
        let line = format!("--endpoints={} {line}", after("ETCDCTL_ENDPOINTS="));
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let attempt = || async {
            let ran = run(&holdfastctl_bin(), &words, "", WAIT_TIMEOUT);
            if ran.code == Some(0) { Ok(ran.out()) } else { Err(ran.combined_output()) }
        };
        until(WAIT_TIMEOUT, &line, attempt).await
    };
    for line in ["put app/a 1", "backup now", "del app/a", "status"] {
        ctl(line).await;
    }
    let mut page = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    let head = "Host: 127.0.0.1\r\nOrigin: https://example.com\r\nContent-Length: 0\r\nConnection: close";
    write!(page, "POST /v3/kv/range HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(page).unwrap().starts_with("HTTP/1.1 403"), "a web page reads no keys");
    assert_eq!(printed("Ctrl-C").await, banner, "no log line follows the banner");

    signal("KILL", after("pid "));
    assert!(printed("start it again").await.contains("--allow-gameday=true"));
    ctl("restore --prefix app/ --to revision 2").await;
    assert_eq!(ctl("get app/a --print-value-only").await.trim(), "1");
}

/// `holdfast dev --json` on free ports, after it has printed its line.
struct JsonDev {
    process: Dev,
    line: Value,
    output: PathBuf,
}

impl JsonDev {
    async fn start(folder: &Path, flags: &[&str]) -> Self {
        let output = folder.join("output");
        let mut dev = command(&holdfast_bin());
        dev.args(["dev", "--json", "--client-port", "0"]).args(flags).current_dir(folder);
        let process = Dev(dev.stdout(std::fs::File::create(&output).unwrap()).spawn().unwrap());
        let parse = || async { serde_json::from_slice(&std::fs::read(&output).unwrap()).map_err(|e| e.to_string()) };
        let line = until(WAIT_TIMEOUT, "line of JSON", parse).await;
        Self { process, line, output }
    }

    fn ctl(&self, member: usize, line: &str) -> String {
        self.ctl_with_code(member, line, 0)
    }

    fn ctl_with_code(&self, member: usize, line: &str, code: i32) -> String {
        let endpoint = self.line["endpoints"][member].as_str().unwrap();
        let line = format!("--endpoints={endpoint} --dial-timeout=20s --command-timeout=20s {line}");
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let ran = run(&holdfastctl_bin(), &words, "", WAIT_TIMEOUT);
        assert_eq!(ran.code, Some(code), "{line}: {}", ran.combined_output());
        ran.out().trim().to_owned()
    }

    /// Also checks that no member is left, and that standard output has only the one line.
    async fn end(mut self, signal_name: &str) -> ExitStatus {
        signal(signal_name, self.process.0.id());
        let status = self.process.0.wait().unwrap();
        for pid in self.line["pids"].as_array().unwrap() {
            wait_ended(pid).await;
        }
        assert_eq!(std::fs::read_to_string(&self.output).unwrap().lines().count(), 1);
        status
    }
}

/// An orphan may stay a zombie, which has only its first thread.
async fn wait_ended(pid: &Value) {
    let check = || async {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let is_zombie = status.contains("State:\tZ") && status.contains("Threads:\t1\n");
        if status.is_empty() || is_zombie { Ok(()) } else { Err(status) }
    };
    until(WAIT_TIMEOUT, "end of a member", check).await;
}

fn expect_failure(folder: &Path, flags: &str, code: i32, text: &str) {
    let mut words =
        vec!["dev".to_owned(), "--json".to_owned(), format!("--data-dir={}/holdfast-dev", folder.display())];
    words.extend(flags.split(' ').map(str::to_owned));
    let ran = run(&holdfast_bin(), &words, "", WAIT_TIMEOUT);
    assert_eq!(ran.code, Some(code), "{flags}: {}", ran.combined_output());
    assert!(ran.combined_output().contains(text), "{flags}: {}", ran.combined_output());
    assert_eq!(ran.out(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_cluster_on_free_ports_restarts_and_leaves_no_member() {
    let folder = tempfile::tempdir().unwrap();
    let first = JsonDev::start(folder.path(), &[]).await;
    let endpoints = first.line["endpoints"].clone();
    assert_eq!(endpoints.as_array().unwrap().len(), 3);
    first.ctl(0, "put key value");
    expect_failure(folder.path(), "--client-port 0", 1, "data directory in use");
    signal("STOP", &first.line["pids"][2]);
    first.end("KILL").await;

    expect_failure(folder.path(), "--client-port 0 --members 5", 2, "another number of members: 3");
    expect_failure(folder.path(), "--client-port 1024", 2, "data directory has other ports");
    let second = JsonDev::start(folder.path(), &[]).await;
    assert_eq!(second.line["endpoints"], endpoints);
    assert_eq!(second.ctl(2, "get key --print-value-only"), "value");

    signal("KILL", &second.line["pids"][1]);
    wait_ended(&second.line["pids"][1]).await;
    let words: Vec<String> = serde_json::from_value(second.line["commands"][1].clone()).unwrap();
    let _restarted = Dev(command(words[0].as_ref()).args(&words[1..]).spawn().unwrap());
    second.ctl(1, "wait --ready --timeout 25s");
    assert_eq!(second.end("TERM").await.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_member_waits_for_init_and_takes_further_flags() {
    let folder = tempfile::tempdir().unwrap();
    let flags = ["--members", "1", "--wait-for-init", "--", "--zone", "attic", "--log-outputs", "stdout"];
    let waiting = JsonDev::start(folder.path(), &flags).await;
    let record = || std::fs::read(folder.path().join("holdfast-dev/ports.json")).unwrap();
    let recorded = record();
    expect_failure(folder.path(), "--client-port 0", 1, "data directory in use");
    assert_eq!(record(), recorded);
    assert_eq!(waiting.end("TERM").await.code(), Some(0));

    let dev = JsonDev::start(folder.path(), &flags).await;
    dev.ctl(0, "init --timeout 25s");
    // One member is at risk.
    assert!(dev.ctl_with_code(0, "topology -w json", 10).contains("attic"));
    dev.end("INT").await;
}

#[test]
fn dev_rejects_bad_input() {
    let folder = tempfile::tempdir().unwrap();
    for (flags, code, text) in [
        ("--client-port 0 --members 0", 2, "1..=7"),
        ("--client-port 0 --members 8", 2, "1..=7"),
        ("--client-port 30000 --members 5", 2, "use --client-port 25534 or lower"),
        ("--client-port 0 -- --name=other", 2, "chooses this setting for each member"),
        ("--client-port 0 -- --no-such-flag", 1, "member ended before the cluster was ready"),
    ] {
        expect_failure(folder.path(), flags, code, text);
    }
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let flags = format!("--members 1 --client-port {}", taken.local_addr().unwrap().port());
    expect_failure(folder.path(), &flags, 1, "port unavailable");
}

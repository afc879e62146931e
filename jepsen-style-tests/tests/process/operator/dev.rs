//! `holdfast dev`: what its banner and the tutorial promise.

use std::io::Write as _;
use std::net::TcpListener;
use std::process::Child;

use holdfast_jepsen::testbed::process::{WAIT_TIMEOUT, command, holdfast_bin, holdfastctl_bin, run, until};

/// Its members stop when it ends.
struct Dev(Child);

impl Drop for Dev {
    fn drop(&mut self) {
        let _ended_already = self.0.kill().and_then(|()| self.0.wait());
    }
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

    assert!(command("sh".as_ref()).args(["-c", &format!("kill -9 {}", after("pid "))]).status().unwrap().success());
    assert!(printed("start it again").await.contains("--allow-gameday=true"));
    ctl("restore --prefix app/ --to revision 2").await;
    assert_eq!(ctl("get app/a --print-value-only").await.trim(), "1");
}

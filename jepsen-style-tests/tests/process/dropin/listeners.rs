//! Listen URLs mean what they mean in etcd.

use std::path::Path;

use holdfast_admin::prelude::*;
use holdfast_client::{Client, Options, Tls};

use super::etcd_process::{EtcdProcess, Ports, words};
use super::put_and_get;

fn spawn(folder: &Path, ports: &Ports, urls: &str) -> EtcdProcess {
    let args = [
        ["--listen-client-urls", urls],
        ["--advertise-client-urls", urls],
        ["--listen-peer-urls", &ports.peer_url()],
        ["--auto-tls", "--audit-log-path=stderr"],
    ];
    EtcdProcess::start(folder, &words(&args.concat()), &[])
}

fn start(folder: &Path, ports: &Ports, urls: &str) -> EtcdProcess {
    let mut etcd = spawn(folder, ports, urls);
    etcd.wait_line("ready to serve client requests");
    etcd
}

async fn put_with_tls(url: &str) {
    let options = Options { tls: Some(Tls::new().insecure_skip_verify()), ..Options::default() };
    Client::connect([url], options).expect("a URL").put("greeting", "secret").await.expect("a write with TLS");
}

#[tokio::test(flavor = "multi_thread")]
async fn localhost_and_unspecified_addresses_serve_ipv4_and_ipv6() {
    let (folder, ports) = (tempfile::tempdir().expect("a temporary folder"), Ports::take());
    let url = |host| format!("http://{host}:{}", ports.client);
    for hosts in [&["localhost"][..], &["localhost", "127.0.0.1"], &["0.0.0.0"], &["[::]", "0.0.0.0"]] {
        let urls: Vec<_> = hosts.iter().copied().map(url).collect();
        let mut etcd = start(folder.path(), &ports, &urls.join(","));
        if std::net::TcpListener::bind("[::1]:0").is_ok() {
            put_and_get(&url("[::1]")).await;
        }
        let client = Client::connect([url("127.0.0.1")], Options::default()).expect("a URL");
        client.defragment(&url("127.0.0.1")).await.expect("a call that is audited");
        let line = etcd.wait_line("Defragment");
        assert!(line.contains("\"127.0.0.1:"), "an IPv4 client keeps its address: {line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn http_and_https_share_a_port() {
    let (folder, ports) = (tempfile::tempdir().expect("a temporary folder"), Ports::take());
    let (http, https) = (ports.client_url(), ports.client_url().replace("http", "https"));
    let _etcd = start(folder.path(), &ports, &format!("{http},{https}"));
    put_and_get(&http).await;
    put_with_tls(&https).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unix_sockets_are_served_and_replace_only_dead_ones() {
    let (folder, ports) = (tempfile::tempdir().expect("a temporary folder"), Ports::take());
    let (socket, relative) = (folder.path().join("socket"), folder.path().join("localhost:1"));
    let url = format!("unix://{}", socket.display());
    let urls = format!("{url},unixs://localhost:1");
    // Killed, so that the files stay.
    drop(start(folder.path(), &ports, &urls));
    let mut etcd = start(folder.path(), &ports, &urls);

    let other = tempfile::tempdir().expect("a temporary folder");
    spawn(other.path(), &Ports::take(), &url).wait_line("in use");
    std::fs::write(other.path().join("notes"), "kept").expect("a file");
    spawn(other.path(), &Ports::take(), "unix://notes").wait_line("is no socket");

    put_and_get(&url).await;
    put_with_tls(&format!("unixs://{}", relative.display())).await;
    assert_eq!(etcd.terminate(), Some(0), "{}", etcd.output());
    assert!(!socket.exists() && !relative.exists());
}

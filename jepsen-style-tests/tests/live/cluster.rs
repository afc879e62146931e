//! The settings of these tests' clusters: quick elections, cheap passwords, no zones, and for Holdfast an archive.

use std::path::Path;

use holdfast_client::{Client, Tls};
use holdfast_jepsen::testbed::process::{NodeIndex, ProcessCluster, ProcessClusterSpec, Server, skip};

fn spec(members: usize) -> ProcessClusterSpec {
    let spec = ProcessClusterSpec::from_env(members).zones(&vec![""; members]);
    spec.flag("--heartbeat-interval", 50).flag("--election-timeout", 500).flag("--bcrypt-cost", 4)
}

fn add_archive(cluster: &mut ProcessCluster) {
    if cluster.server() != Server::Holdfast {
        return;
    }
    let archive = cluster.folder().join("archive");
    std::fs::create_dir(&archive).expect("a folder");
    (0..cluster.len()).for_each(|member| cluster.add_flag(member, &format!("--archive-url={}", archive.display())));
}

pub async fn start(members: usize) -> ProcessCluster {
    ProcessCluster::start_with(&spec(members), add_archive).await
}

/// Like [`start`], but reports the test as skipped on etcd.
pub async fn start_holdfast(members: usize) -> Option<ProcessCluster> {
    if spec(members).server != Server::Holdfast {
        skip("etcd lacks the feature");
        return None;
    }
    Some(start(members).await)
}

/// One member with TLS for clients. Writes its self-signed certificate to `certificate`, which clients must trust.
pub async fn start_with_tls(certificate: &Path) -> ProcessCluster {
    let key = certificate.with_extension("key");
    let spec = spec(1).https_for_clients(Tls::new().ca_file(certificate));
    let spec = spec.flag("--cert-file", certificate.display()).flag("--key-file", key.display());
    ProcessCluster::start_with(&spec, |cluster| {
        let url: http::Uri = cluster.endpoint(0).parse().expect("a URL");
        let host = url.host().expect("a host").to_owned();
        let signed = rcgen::generate_simple_self_signed([host]).expect("a certificate");
        std::fs::write(certificate, signed.cert.pem()).expect("written");
        std::fs::write(&key, signed.signing_key.serialize_pem()).expect("written");
    })
    .await
}

/// The endpoints without `http://`, as users often write them.
pub fn addresses(cluster: &ProcessCluster) -> Vec<String> {
    cluster.endpoints().iter().map(|url| url.trim_start_matches("http://").to_owned()).collect()
}

/// The leader, as `client` finds it.
pub async fn find_leader(cluster: &ProcessCluster, client: &Client) -> NodeIndex {
    client.find_leader().await.expect("a leader");
    let endpoint = client.leader_endpoint().expect("a leader's endpoint");
    cluster.endpoints().iter().position(|given| *given == endpoint).expect("one of ours")
}

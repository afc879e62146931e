//! `holdfastctl recover` with TLS on both ports, and authentication.

use holdfast_jepsen::testbed::process::{ProcessCluster, WAIT_TIMEOUT, until};

use super::fixture::{TlsFixture, add_flag, hosts};
use crate::archive::fixture::{Store, ctl, expect};
use crate::archive::recovery::wait_for_voters;

#[tokio::test(flavor = "multi_thread")]
async fn recovery_needs_root_or_the_certificate_of_a_member() {
    let (fixture, store) = (TlsFixture::new(), Store::new());
    let spec = store.spec(2).https_for_clients(fixture.tls()).https_for_peers().flag("--bcrypt-cost", 4);
    let mut cluster = ProcessCluster::prepare(&spec);
    let own = fixture.authority.issue("member", &[hosts(&cluster, 0), hosts(&cluster, 1)].concat());
    for (node, port) in [(0, ""), (0, "peer-"), (1, ""), (1, "peer-")] {
        add_flag(&mut cluster, node, &format!("{port}cert-file"), &own.certificate);
        add_flag(&mut cluster, node, &format!("{port}key-file"), &own.key);
    }
    for node in 0..2 {
        add_flag(&mut cluster, node, "peer-trusted-ca-file", &fixture.authority.file());
        cluster.use_join(node);
    }
    (0..2).for_each(|node| cluster.spawn(node));
    let anyone = format!("--cacert={} --command-timeout=10s ", fixture.authority.file().display());
    let root = format!("{anyone}--user=root:secret ");
    let as_member = format!("--peer-cert={} --peer-key={}", own.certificate.display(), own.key.display());
    expect(&ctl(&cluster, &format!("{root}init --enable-auth --timeout=60s {as_member}")), 0, &["created"]);
    expect(&ctl(&cluster, &format!("{root}put key value")), 0, &[]);

    cluster.kill9(0);
    cluster.spawn_empty(0);
    expect(&ctl(&cluster, &format!("{anyone}recover --yes {as_member}")), 1, &["user name is empty"]);
    expect(&ctl(&cluster, &format!("{root}recover --yes")), 0, &["the member n2", "It serves"]);
    wait_for_voters(&cluster, &root, 2).await;
    expect(&ctl(&cluster, &format!("{anyone}recover --lost-writes")), 1, &["user name is empty"]);
    let backup = || async {
        Some(ctl(&cluster, &format!("{root}backup now"))).filter(|it| it.code == Some(0)).ok_or_else(String::new)
    };
    until(WAIT_TIMEOUT, "a base", backup).await;

    (0..2).for_each(|node| cluster.kill9(node));
    (0..2).for_each(|node| cluster.spawn_empty(node));
    expect(&ctl(&cluster, &format!("{root}recover --yes --timeout=3s")), 1, &["--peer-cert"]);
    expect(&ctl(&cluster, &format!("{root}recover --yes {as_member}")), 0, &["the archive", "It serves"]);
    expect(&ctl(&cluster, &format!("{root}get key")), 0, &["value"]);
    expect(&ctl(&cluster, &format!("{anyone}get key")), 1, &["user name is empty"]);
}

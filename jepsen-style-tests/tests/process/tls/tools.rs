//! `deploy/dev-ca.sh`, holdfastctl and etcdctl, as described in docs/operate/tls.md.

use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_client::Tls;
use holdfast_jepsen::testbed::process::{
    CommandOutput, ProcessCluster, ProcessClusterSpec, Program, find_or_skip, holdfastctl_bin, run, skip,
};

use super::fixture::{add_flag, hosts, start};

const LIMIT: Duration = Duration::from_secs(20);

fn script() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").join("deploy/dev-ca.sh")
}

fn has_openssl() -> bool {
    std::process::Command::new("openssl").arg("version").output().is_ok_and(|ran| ran.status.success())
}

fn make(folder: &Path, words: &[&str]) {
    let mut args = vec![script().display().to_string(), folder.display().to_string()];
    args.extend(words.iter().map(|word| (*word).to_owned()));
    let ran = run(Path::new("/bin/sh"), &args, "", LIMIT);
    assert_eq!(ran.code, Some(0), "{words:?}: {}", ran.combined_output());
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_connect_with_documented_tls_setup() {
    if !has_openssl() {
        skip("openssl is not installed");
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = |name: &str| folder.path().join(name);
    make(folder.path(), &["ca"]);
    let mut cluster = ProcessCluster::prepare(
        &ProcessClusterSpec::holdfast(1)
            .https_for_clients(Tls::new().ca_file(at("ca.pem")).identity_files(at("alice.pem"), at("alice-key.pem"))),
    );
    make(folder.path(), &["member", "n1", &hosts(&cluster, 0)[0], "localhost"]);
    make(folder.path(), &["client", "alice"]);
    make(folder.path(), &["client", "bob"]);
    make(folder.path(), &["revoke", "bob"]);
    for (flag, file) in [
        ("cert-file", "n1.pem"),
        ("key-file", "n1-key.pem"),
        ("trusted-ca-file", "ca.pem"),
        ("client-crl-file", "crl.pem"),
    ] {
        add_flag(&mut cluster, 0, flag, &at(file));
    }
    cluster.add_flag(0, "--client-cert-auth");
    start(&mut cluster).await;

    let query = |program: &Path, who: &str, words: &[&str]| -> CommandOutput {
        let file = |name: String| at(&name).display().to_string();
        let mut args = vec![
            format!("--endpoints={}", cluster.endpoint(0)),
            format!("--cacert={}", file("ca.pem".to_owned())),
            format!("--cert={}", file(format!("{who}.pem"))),
            format!("--key={}", file(format!("{who}-key.pem"))),
            "--command-timeout=3s".to_owned(),
            "--dial-timeout=2s".to_owned(),
        ];
        args.extend(words.iter().map(|word| (*word).to_owned()));
        run(program, &args, "", LIMIT)
    };
    let put = query(&holdfastctl_bin(), "alice", &["put", "key", "value"]);
    assert_eq!((put.code, put.out().as_str()), (Some(0), "OK\n"), "{}", put.combined_output());
    let status = query(&holdfastctl_bin(), "alice", &["endpoint", "status", "--cluster"]);
    assert_eq!(status.code, Some(0), "{}", status.combined_output());
    assert!(status.out().contains("https://"), "{}", status.combined_output());
    assert_ne!(query(&holdfastctl_bin(), "bob", &["get", "key"]).code, Some(0), "bob is revoked");

    let Some(etcdctl) = find_or_skip(Program::Etcdctl) else { return };
    let got = query(&etcdctl, "alice", &["get", "key"]);
    assert_eq!((got.code, got.out().as_str()), (Some(0), "key\nvalue\n"), "{}", got.combined_output());
    assert_ne!(query(&etcdctl, "bob", &["get", "key"]).code, Some(0), "bob is revoked");
}

//! Runs each program of client/examples against a real cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_jepsen::testbed::process::command;

use crate::cluster::{addresses, start_holdfast, start_with_tls};

/// The examples whose only argument is the endpoints, and a part of their output.
const SIMPLE: [(&str, &str); 8] = [
    ("put_get", "deleted 2 keys"),
    ("transaction", "ann has 70, bob has 30"),
    ("watch_prefix", "local copy: config/size = large\nat most"),
    ("service_registration", "web is at 10.0.0.7:8080\n0 instances after"),
    ("fenced_lock", "late write rejected"),
    ("leader_election", "has a leader at the end: false"),
    ("exactly_once_counter", "order-18 is number 3\ncounted 4"),
    ("bulk_load", "loaded 10000 keys"),
];

/// `cargo test` and `cargo nextest run` build the examples, unless they are limited to one package or test target.
pub fn example(name: &str) -> Command {
    let program = Path::new(env!("CARGO_BIN_EXE_jepsen")).with_file_name("examples").join(name);
    assert!(program.is_file(), "example not built: {name}; run `cargo build --workspace --examples`");
    command(&program)
}

fn assert_prints(example: &mut Command, expected: &str) {
    let output = example.output().expect("the example starts");
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && out.contains(expected), "{:?}: {out}{err}", example.get_program());
}

#[test]
fn every_example_has_a_test() {
    let files = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../client/examples")).expect("listed");
    let names = files.map(|file| file.expect("listed").file_name().to_string_lossy().into_owned());
    let found: BTreeSet<String> = names.filter_map(|name| name.strip_suffix(".rs").map(str::to_owned)).collect();
    let tested = SIMPLE.iter().map(|(name, _)| *name).chain(["outbox", "tls_login"]);
    assert_eq!(found, tested.map(str::to_owned).collect());
}

#[tokio::test]
async fn examples_print_their_results() {
    let Some(cluster) = start_holdfast(3).await else { return };
    let endpoints = addresses(&cluster).join(",");
    for (name, expected) in SIMPLE {
        assert_prints(example(name).arg(&endpoints), expected);
    }
    let dir = tempfile::tempdir().expect("a folder");
    assert_prints(example("outbox").arg(&endpoints).arg(dir.path()).arg("17"), "holdfast_outbox_size_bytes 0");
    assert_eq!(cluster.client().get("orders/17").await.expect("read").count, 1);
}

#[tokio::test]
async fn tls_example_has_the_permissions_of_its_user() {
    let folder = tempfile::tempdir().expect("a folder");
    let certificate = folder.path().join("server.pem");
    let cluster = start_with_tls(&certificate).await;
    let client = cluster.client();
    client.user_add("root", Some("root")).await.expect("added");
    client.user_grant_role("root", "root").await.expect("granted");
    client.user_add("ann", Some("secret")).await.expect("added");
    client.role_add("ann").await.expect("added");
    client.role_grant_permission("ann", Access::Readwrite, PermittedKeys::prefix("users/ann/")).await.expect("granted");
    client.user_grant_role("ann", "ann").await.expect("granted");
    client.auth_enable().await.expect("enabled");

    let mut login = example("tls_login");
    login.arg(cluster.endpoint(0)).arg(&certificate).arg("ann").env("APP_PASSWORD", "secret");
    assert_prints(&mut login, "users/ann/greeting: written\nadmin/greeting: not permitted");
}

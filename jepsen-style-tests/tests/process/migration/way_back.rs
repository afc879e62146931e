//! Runs the commands of docs/runbooks/back-to-etcd.md, as the page has them. The test takes the place of `systemctl`.

use std::os::unix::fs::symlink;

use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::{AttachedKeys, Client, Login, Options};
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, Program, WAIT_TIMEOUT, find_or_skip, holdfastctl_bin, run,
};

use super::fixture::{DENIED, Migration, PASSWORD, etcdutl, expect_error, has_etcd, history, keys, put};
use crate::archive::fixture::expect;
use crate::regions::extended_puts;

const PAGE: &str = include_str!("../../../../docs/runbooks/back-to-etcd.md");

/// Runs a line on the machine of one member of etcd, with the page's variables. Returns the standard output.
fn shell(migration: &Migration, node: usize, line: &str) -> String {
    let (etcd, folder) = (&migration.source, migration.source.folder().display());
    let members: Vec<String> =
        (0..etcd.len()).map(|node| format!("{}={}", etcd.name(node), etcd.peer_url(node))).collect();
    let variables = [
        ("PATH", format!("{folder}:$PATH")),
        ("HOLDFASTCTL_USER", format!("root:{PASSWORD}")),
        ("ETCDCTL_USER", format!("root:{PASSWORD}")),
        ("member", migration.target.endpoint(0)),
        ("etcd", etcd.endpoints().join(",")),
        ("name", etcd.name(node).to_owned()),
        ("peer_url", etcd.peer_url(node)),
        ("members", members.join(",")),
        ("data_dir", etcd.data_dir(node).display().to_string()),
    ];
    let exports = variables.map(|(name, value)| format!("export {name}=\"{value}\"; ")).concat();
    let args = ["-euc".to_owned(), format!("cd {folder}; {exports}{line}")];
    let ran = tokio::task::block_in_place(|| run("sh".as_ref(), &args, "", 2 * WAIT_TIMEOUT));
    assert_eq!(ran.code, Some(0), "{line}: {}", ran.combined_output());
    ran.out()
}

/// Returns the lines of output that have a revision.
async fn follow_page(migration: &mut Migration) -> Vec<String> {
    let mut output = String::new();
    for block in PAGE.split("<!-- run: ").skip(1) {
        let script = block.split("```").nth(1).unwrap().replace("\\\n", "");
        for node in 0..if block.starts_with("each") { migration.source.len() } else { 1 } {
            for line in script.lines().skip(1) {
                match line {
                    "systemctl stop etcd" => migration.source.kill9(node),
                    "systemctl start --no-block etcd" => migration.source.spawn(node),
                    "systemctl stop holdfast" => migration.target.kill9(node),
                    _ => output += &shell(migration, node, line),
                }
            }
        }
    }
    output.lines().filter(|line| line.contains("\"revision\":")).map(str::to_owned).collect()
}

fn client_as(cluster: &ProcessCluster, user: &str) -> Client {
    let login = Some(Login { user: user.to_owned(), password: PASSWORD.to_owned() });
    Client::connect(cluster.endpoints(), Options { login, request_timeout: WAIT_TIMEOUT, ..Options::default() })
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn runbook_moves_the_data_back_to_etcd() {
    let (true, Some(etcdutl), Some(etcdctl)) = (has_etcd(), etcdutl(), find_or_skip(Program::Etcdctl)) else { return };
    let mut migration = Migration::new(&ProcessClusterSpec::etcd(3), 3).await;
    for (name, program) in [("etcdutl", etcdutl), ("etcdctl", etcdctl), ("holdfastctl", holdfastctl_bin())] {
        symlink(std::path::absolute(program).unwrap(), migration.source.folder().join(name)).unwrap();
    }
    let first = put(&migration.at_source("root"), "app/key", "at etcd").await;
    migration.start("");
    migration.cut_over();
    let holdfast = client_as(&migration.target, "root");
    let lease = holdfast.lease_grant(600).await.unwrap().id;
    holdfast.put("app/leased", "value").lease(lease).await.unwrap();
    let of_put = extended_puts::write(&holdfast).await;
    let last = put(&holdfast, "app/key", "at Holdfast").await;
    let (stored, events) = (keys(&holdfast, "").await, history(&holdfast, "", first, last).await);
    for user in ["root", "ann"] {
        holdfast.user_add(user, Some(PASSWORD)).await.unwrap();
        holdfast.role_add(user).await.unwrap();
        holdfast.user_grant_role(user, user).await.unwrap();
    }
    holdfast.role_grant_permission("ann", Access::Readwrite, PermittedKeys::prefix("app/")).await.unwrap();
    holdfast.auth_enable().await.unwrap();

    let checks = follow_page(&mut migration).await;
    assert_eq!(checks.len(), 2, "{checks:?}");
    assert!(checks.iter().all(|line| line.contains(&format!("\"revision\":{last},"))), "{checks:?}");
    let (etcd, ann) = (client_as(&migration.source, "root"), client_as(&migration.source, "ann"));
    assert_eq!(keys(&etcd, "").await, stored);
    assert_eq!(history(&etcd, "", first, last).await, events);
    assert_eq!(etcd.lease_time_to_live(lease, AttachedKeys::List).await.unwrap().keys, ["app/leased"]);
    extended_puts::expect_kept(&etcd, of_put).await;
    expect_error(ann.put("other", "value").await, DENIED);
    assert_eq!(put(&ann, "app/key", "at etcd again").await, last + 1);

    // Members that start again by mistake make no revision.
    (0..3).for_each(|node| migration.target.spawn(node));
    expect(&migration.ctl(&format!("--user root:{PASSWORD} put app/key wrong")), 1, &["switched off"]);
    expect_error(holdfast.lease_revoke(lease).await, "switched off");
}

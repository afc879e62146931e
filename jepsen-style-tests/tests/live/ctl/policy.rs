//! Limits and switches can be listed during an incident, whatever text they have.
//! commands.txt has the other commands.

use holdfast_admin::prelude::*;
use holdfast_admin::{Access, Limit, PermittedKeys, Switch, Tenant};
use holdfast_client::{Client, Options};
use holdfast_jepsen::testbed::process::{command, holdfastctl_bin};

use crate::cluster::start_holdfast;

#[tokio::test]
async fn stored_text_stays_text() {
    const TEXT: &str = "a\x1b[2J\nforged";
    let Some(cluster) = start_holdfast(1).await else { return };
    let client = cluster.client();
    client.switch_off(Switch::LargeRanges, TEXT, TEXT).await.expect("off");
    client.set_limit(Tenant::User(TEXT.into()), Limit { requests_per_s: 1, ..Limit::default() }).await.expect("set");
    client.role_add(TEXT).await.expect("a role");
    client.role_add("r").await.expect("a role");
    client.role_grant_permission("r", Access::Read, PermittedKeys::key(TEXT)).await.expect("a permission");
    client.lease_grant_with_id(7, 600).await.expect("a lease");
    client.put(TEXT, "").lease(7).await.expect("a key");
    let lists =
        ["switch list", "switch list -w table", "limits list", "limits list -w table", "role list", "role get r"];
    for words in lists.into_iter().chain(["lease timetolive 7 --keys", "status", "events"]) {
        let mut ctl = command(&holdfastctl_bin());
        let output = ctl.args(["--endpoints", &cluster.endpoint(0)]).args(words.split(' ')).output().expect("runs");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(!text.contains('\x1b') && !text.contains("\nforged"), "{words}: {text}");
        assert!(text.contains("forged") || words == "status", "{words}: {output:?}");
    }
}

#[tokio::test]
async fn switches_are_listed_without_quorum() {
    let Some(mut cluster) = start_holdfast(3).await else { return };
    let client = cluster.client();
    client.switch_off(Switch::LargeRanges, "ann", "scans").await.expect("off");
    // After a linearizable read, this member has applied the switch.
    let survivor = cluster.endpoint(0);
    let survivor_client = Client::connect([&survivor], Options::default()).expect("options");
    survivor_client.policy().await.expect("read");
    cluster.kill9(1);
    cluster.kill9(2);

    let mut ctl = command(&holdfastctl_bin());
    let output = ctl.args(["--endpoints", &survivor, "switch", "list"]).output().expect("runs");
    assert!(String::from_utf8_lossy(&output.stdout).contains("by ann: scans\n"), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("may be outdated"), "{output:?}");
}

//! What a user may not read stays hidden in every command, and in the metrics.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use holdfast_admin::prelude::*;
use holdfast_admin::{Limit, Switch, Tenant};
use holdfast_client::Lock;
use holdfast_client::proto::v1::HistoryRequest;
use holdfast_jepsen::testbed::process::{CommandOutput, WAIT_TIMEOUT, http_get, until};
use serde_json::Value;

use super::fixture::Scene;
use crate::archive::fixture::{expect, next_second};

/// In the names of the secret keys and of their writer, and in their values.
const SECRET: &str = "zebra";
/// Their first level. An error may repeat it to a user who has typed it.
const SECRET_PREFIX: &str = "vault/";

/// `{}` is a prefix.
const COMMANDS: [&str; 9] = [
    "ls {}",
    "du {}",
    "history {}key",
    "diff {} --from 1",
    "top {} --period 1m --limit 100",
    "locks {}",
    "lease list",
    "events",
    "export {}",
];

/// The output, and each of its strings decoded from base64.
fn readable(output: &CommandOutput) -> String {
    let text = output.combined_output();
    let decoded = text.split('"').filter_map(|part| BASE64.decode(part).ok()).collect::<Vec<_>>().join(&b'\n');
    format!("{text}\n{}", String::from_utf8_lossy(&decoded))
}

/// Keys with history, a lock, leases, load, a limit and a switch. One key has a lease of the other user.
async fn write_secrets(scene: &Scene, others_lease: i64) -> Lock {
    let writer = scene.add_user("zebra-writer", SECRET_PREFIX).await;
    for key in ["vault/key", "vault/key", "vault/zebra/1", "vault/zebra/2"] {
        writer.put(key, SECRET.repeat(1000)).await.unwrap();
    }
    writer.put("vault/zebra/leased", SECRET).lease(others_lease).await.unwrap();
    let limit = Limit { keys: 2, ..Limit::default() };
    scene.root.set_limit(Tenant::Prefix("vault/zebra/".into()), limit).await.unwrap();
    writer.put("vault/zebra/3", SECRET).await.expect_err("beyond the limit");
    scene.root.switch_off(Switch::Tenant(Tenant::Prefix("vault/zebra-old/".into())), "root", "unused").await.unwrap();
    writer.lock("vault/zebra-lock", 600).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn user_learns_no_name_size_or_author_outside_their_permissions() {
    let scene = Scene::start(3, 0).await;
    let guest = scene.add_user("guest", "guest/").await;
    let own_lease = guest.lease_grant(600).await.unwrap().id;
    guest.put("guest/key", "own").await.unwrap();
    let _lock = write_secrets(&scene, own_lease).await;
    // The present second is not part of the load yet.
    until(WAIT_TIMEOUT, "load of both users", || async {
        let out = scene.ctl("top --period 1m").out();
        if out.contains("zebra-writer") && out.contains("guest") { Ok(()) } else { Err(out) }
    })
    .await;

    let has_secret =
        |text: &str, typed: &str| text.contains(SECRET) || (typed.is_empty() && text.contains(SECRET_PREFIX));
    // The secret prefix comes last, because `top` then shows it among the user's own calls.
    for prefix in ["", SECRET_PREFIX] {
        for command in COMMANDS.into_iter().chain(["status", "topology"]) {
            let words = command.replace("{}", prefix) + " -w json";
            let shown = readable(&scene.ctl_as("guest", &words));
            assert!(!has_secret(&shown, prefix), "{words}: {shown}");
            // The same command shows a secret to root. Only the key `key` has none.
            if COMMANDS.contains(&command) && !words.starts_with("history key") {
                assert!(has_secret(&readable(&scene.ctl(&words)), prefix), "{words}");
            }
        }
    }
    for endpoint in scene.cluster.endpoints() {
        let (status, metrics) = http_get(&endpoint, "/metrics");
        assert!(status == 200 && !has_secret(&metrics, ""), "{metrics}");
    }

    let json = |words: &str| serde_json::from_slice::<Value>(&scene.ctl_as("guest", words).stdout).unwrap();
    let total = &json("du -w json")["total"];
    let sizes = ["keys", "bytes", "history_bytes"].map(|name| total[name].as_u64().unwrap());
    assert_eq!(sizes, [1, ("guest/key".len() + "own".len()) as u64, 0], "{total}");
    let leases = &json("lease list -w json")["leases"];
    assert_eq!((leases.as_array().unwrap().len(), &leases[0]["id"]), (1, &own_lease.into()), "{leases}");
    assert_eq!(leases[0]["key-count"], 0);
    let load = json("top --period 1m -w json");
    assert_eq!(load["total"]["bytes"], load["users"][0]["bytes"], "{load}");
    assert_eq!(load["users"][0]["user"], "guest");
}

#[tokio::test(flavor = "multi_thread")]
async fn switches_limits_and_new_permissions_hold_for_inspection() {
    let scene = Scene::start(1, 0).await;
    let ann = scene.add_user("ann", "ann/").await;
    ann.put("ann/private", vec![b'x'; 900_000]).await.unwrap();
    expect(&scene.ctl("switch off tenant --prefix ann/ --reason test"), 0, &[]);
    expect(&scene.ctl_as("ann", "du a"), 1, &["switched off"]);
    expect(&scene.ctl("switch on tenant --prefix ann/"), 0, &[]);

    expect(&scene.ctl("limits set --tenant-user ann --bytes-per-second 10kB"), 0, &[]);
    let history = || ann.with_timeout(Duration::from_secs(2));
    let request = HistoryRequest { key: "ann/private".into(), ..HistoryRequest::default() };
    history().key_history(request.clone()).await.unwrap();
    history().key_history(request).await.unwrap_err();
    expect(&scene.ctl("limits set --tenant-user ann --bytes-per-second 0"), 0, &[]);

    next_second().await;
    expect(&scene.ctl_as("ann", "top --once --period 1m"), 0, &["ann/"]);
    scene.root.user_revoke_role("ann", "ann").await.unwrap();
    let top = scene.ctl_as("ann", "top --once --period 1m");
    expect(&top, 0, &["Started during this period"]);
    assert!(!top.out().contains("ann/"), "{}", top.out());
}

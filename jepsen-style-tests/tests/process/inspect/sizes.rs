//! `du` and `ls`.

use holdfast_jepsen::testbed::process::{WAIT_TIMEOUT, http_get, until};

use super::fixture::{FEW_KEYS, FILLER_KEY_BYTES_MAX, Scene, expect_lines};
use crate::archive::fixture::{expect, next_second};

const UPLOAD_BYTES: usize = 50_000;

/// The culprit has few keys, and is three levels deep.
pub async fn which_prefix_fills_the_store(scene: &Scene) {
    let uploader = scene.add_user("uploader", "tenants/").await;
    for key in ["tenants/acme/name", "tenants/bolt/name"] {
        uploader.put(key, "small").await.unwrap();
    }
    // Each upload is less than a tenth of the store.
    let uploads = (2 * scene.filler_keys * FILLER_KEY_BYTES_MAX / UPLOAD_BYTES).max(20);
    for number in 0..uploads {
        uploader.put(format!("tenants/acme/uploads/{number}"), vec![b'x'; UPLOAD_BYTES]).await.unwrap();
    }

    let output = scene.ctl("du");
    expect(&output, 0, &["Largest at any depth:"]);
    let out = output.out();
    let (level, largest) = out.split_once("Largest at any depth:\n").unwrap();
    let first_row = |table: &str| table.lines().nth(1).unwrap().to_owned();
    assert!(first_row(level).ends_with(" tenants/"), "{out}");
    let culprit = first_row(largest);
    assert!(culprit.ends_with(" tenants/acme/uploads/") && culprit.contains("uploader from 127."), "{out}");
    assert!(culprit.contains(&format!(" {uploads} ")), "{out}");
}

#[tokio::test(flavor = "multi_thread")]
async fn du_names_the_prefix_that_fills_the_store() {
    let scene = Scene::start(1, FEW_KEYS).await;
    which_prefix_fills_the_store(&scene).await;

    let rows: [&[&str]; 4] = [&["SHARE"], &["10%", " 300 ", "filler/"], &["90%", " 2700 ", "(9 more)"], &["(total)"]];
    let out = scene.ctl("du filler --limit 1 --consistency s").out();
    assert!(out.lines().zip(rows).all(|(line, texts)| texts.iter().all(|text| line.contains(text))), "{out}");

    scene.root.delete("tenants/acme/uploads/").prefix().await.unwrap();
    let total = &scene.json_lines("du tenants/acme/")[0]["total"];
    assert_eq!(total["keys"], 1);
    assert!(total["history_bytes"].as_u64().unwrap() > 20 * UPLOAD_BYTES as u64, "{total}");

    let own = scene.ctl_as("uploader", "du");
    expect(&own, 0, &["tenants/", "Note: only the keys that this user may read"]);
    assert!(!own.out().contains("filler"), "{}", own.out());
    expect(&scene.ctl_as("uploader", "du filler/"), 1, &["permission denied"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn ls_lists_one_level_in_pages_and_at_a_time() {
    let scene = Scene::start(1, FEW_KEYS).await;
    let ann = scene.add_user("ann", "app/").await;
    for key in ["app/mode", "app/users/1", "app/users/2"] {
        ann.put(key, "value").await.unwrap();
    }
    let time = next_second().await;
    ann.delete("app/mode").await.unwrap();

    expect_lines(&scene.ctl("ls"), &[&["NAME"], &["2 keys", "app/"], &["3000 keys", "filler/"]]);
    let then = scene.ctl(&format!("ls app --at {time}"));
    expect_lines(&then, &[&["NAME"], &["5 B", "ann", "app/mode"], &["2 keys", "app/users/"]]);
    assert_eq!(scene.ctl("ls filler/ --delimiter :").out().lines().count(), 1 + FEW_KEYS);
    assert_eq!(scene.json_lines("ls filler/ --delimiter :").len(), FEW_KEYS);
    expect_lines(&scene.ctl_as("ann", "ls"), &[&["NAME"], &["app/"]]);
    expect(&scene.ctl("ls nothing/"), 0, &["no key has this prefix"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn warning_and_alarm_name_the_largest_prefix_to_root_only() {
    const QUOTA_BYTES: usize = 40 * 1024 * 1024;
    let scene = Scene::start_with_quota(1, 0, QUOTA_BYTES).await;
    let uploader = scene.add_user("uploader", "tenants/").await;
    scene.add_user("neighbor", "other/").await;
    let (mut value, mut uploads) = (vec![0; QUOTA_BYTES / 100], 0);
    for (percent, problem) in [(86, "quota nearly full"), (110, "NOSPACE")] {
        for number in std::mem::replace(&mut uploads, percent)..percent {
            rand::fill(&mut value[..]);
            let _rejected_at_the_quota = uploader.put(format!("tenants/acme/{number}"), &*value).await;
        }
        until(WAIT_TIMEOUT, "prefix in the status", || async {
            let status = scene.ctl("status").out();
            let is_named =
                |line: &str| [problem, "\"tenants/acme/\"", "by uploader"].iter().all(|it| line.contains(it));
            if status.lines().any(is_named) { Ok(()) } else { Err(status) }
        })
        .await;
        let shown = scene.ctl_as("neighbor", "status -w json").out() + &scene.ctl_as("neighbor", "status").out();
        assert!(shown.contains(problem) && !shown.contains("acme"), "{shown}");
    }
    expect(&scene.ctl("events"), 0, &["largest prefixes", "tenants/acme/"]);
    let (_, metrics) = http_get(&scene.cluster.endpoint(0), "/metrics");
    assert!(metrics.contains("etcd_server_quota_backend_bytes") && !metrics.contains("acme"));
}

//! For a security review: the checklist, administration below root, and an audit log that shows tampering.

use std::os::unix::fs::PermissionsExt as _;

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, holdfastctl_bin, until,
};

use super::{login_of_root, set_up};
use crate::archive::fixture::{Store, ctl, expect, run_words, started};

#[tokio::test(flavor = "multi_thread")]
async fn security_checks_name_each_finding_and_its_members() {
    let store = Store::directory();
    let mut cluster = ProcessCluster::prepare(&store.spec(3));
    cluster.add_flag(0, "--allow-gameday");
    cluster.add_flag(0, &format!("--archive-options-file={}/missing", store.folder.path().display()));
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_formed().await;
    std::fs::set_permissions(cluster.data_dir(1), std::fs::Permissions::from_mode(0o750)).unwrap();
    let checked = ctl(&cluster, "status --security");
    let findings = ["FAILED  authentication", "FAILED  peer-port", "FAILED  archive", "FAILED  audit-log"];
    expect(&checked, 10, &findings);
    expect(&checked, 10, &["FAILED  gameday         n1:", "FAILED  files           n2:", "ok      client-tls"]);
    expect(&checked, 10, &["FAILED  files           n1: not checked"]);
    let checklist = include_str!("../../../../../SECURITY.md");
    for name in checked.out().lines().filter_map(|line| line.split_whitespace().nth(1)) {
        assert!(checklist.contains(&format!("| `{name}` |")), "{name} is not in SECURITY.md");
    }

    set_up(&cluster).await;
    cluster.kill9(2);
    cluster.wait_leader(Some(2)).await;
    let checked = ctl(&cluster, &format!("--user {} status --security", login_of_root()));
    expect(&checked, 10, &["ok      authentication", "FAILED  answer          n3:"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn security_checks_find_an_empty_password_of_root() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--bcrypt-cost", 4)).await;
    let client = cluster.client();
    client.user_add("root", Some("")).await.unwrap();
    client.user_grant_role("root", "root").await.unwrap();
    client.auth_enable().await.unwrap();
    expect(&ctl(&cluster, "--user root: status --security"), 10, &["FAILED  authentication", "password is empty"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn builtin_roles_do_their_work_and_read_no_key() {
    let store = Store::directory();
    let cluster = started(&store.spec(3).flag("--bcrypt-cost", 4).flag("--allow-gameday", true)).await;
    let (root, folder) = (set_up(&cluster).await, store.folder.path().display());
    let leader = format!("move-leader {}", cluster.name((cluster.wait_leader(None).await + 1) % 3));
    let work = [
        ("monitor", vec!["events", "backup list", "top --once", "limits list", "member list"]),
        ("backup", vec!["backup now", "backup verify", "backup prune", "events"]),
        ("operator", vec![&leader, "compaction 1", "alarm disarm", "upgrade finish", "put /holdfast/maintenance/a b"]),
    ];
    for (name, commands) in work {
        root.user_add(name, Some(name)).await.unwrap();
        root.user_grant_role(name, &format!("holdfast:{name}")).await.unwrap();
        let as_user = |words: &str| ctl(&cluster, &format!("--user {name}:{name} {words}"));
        commands.into_iter().for_each(|words| expect(&as_user(words), 0, &[]));
        for words in ["get secret", "history secret", "backup keys list", &format!("user grant-role {name} root")] {
            expect(&as_user(words), 1, &["permission denied"]);
        }
        let saved =
            format!("--endpoints={} --user {name}:{name} snapshot save {folder}/{name}.db", cluster.endpoint(0));
        let saved = run_words(&holdfastctl_bin(), &saved);
        assert_eq!(saved.code == Some(0), name == "backup", "{}", saved.combined_output());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hangup_reopens_the_logs_and_each_audit_line_describes_its_act() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let spec = ProcessClusterSpec::holdfast(1).flag("--audit-log-path", path("audit").display());
    let mut cluster = ProcessCluster::start(&spec.flag("--log-outputs", path("log").display())).await;
    let wait_for = async |name: &str, words: &str| {
        until(WAIT_TIMEOUT, words, || async {
            let text = std::fs::read_to_string(path(name)).unwrap_or_default();
            if text.contains(words) { Ok(()) } else { Err(text) }
        })
        .await;
    };
    expect(&ctl(&cluster, "role add app"), 0, &[]);
    wait_for("audit.admin", "RoleAdd").await;
    for name in ["log", "audit", "audit.admin"] {
        std::fs::rename(path(name), path(&format!("{name}.1"))).unwrap();
    }
    cluster.reload(0);
    wait_for("log", "reloading certificates and logs").await;
    for (command, about) in [
        ("role grant-permission app read --prefix app/", "READ keys [app/, app0)"),
        ("limits set --prefix app/ --keys 7", "keys=7"),
        ("compaction 1", "revision 1"),
        (&format!("snapshot save {}", path("snapshot").display()), "Maintenance/Snapshot"),
    ] {
        expect(&ctl(&cluster, command), 0, &[]);
        wait_for("audit.admin", about).await;
    }
    expect(&run_words(&holdfast_bin(), &format!("audit verify {}", path("audit").display())), 0, &["in 2 files"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_log_is_one_chain_across_restarts_and_shows_tampering() {
    let folder = tempfile::tempdir().unwrap();
    let (path, file) = (folder.path().join("audit"), folder.path().join("audit.admin"));
    let mut cluster =
        ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--audit-log-path", path.display())).await;
    for role in ["first", "second", "third"] {
        cluster.client().role_add(role).await.unwrap();
        until(WAIT_TIMEOUT, "audit line", || async {
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            if text.contains(role) { Ok(()) } else { Err(text) }
        })
        .await;
        cluster.kill9(0);
        cluster.restart(0).await;
    }
    let verify = |flags: &str| run_words(&holdfast_bin(), &format!("audit verify {}{flags}", file.display()));
    let whole = verify("");
    expect(&whole, 0, &["whole: 3 lines"]);
    let expected = format!(" --expect {}", whole.out().split_whitespace().last().unwrap());
    expect(&verify(&expected), 0, &[]);
    let text = std::fs::read_to_string(&file).unwrap();
    let without = |word: &str| text.split_inclusive('\n').filter(|line| !line.contains(word)).collect::<String>();
    for tampered in [text.replace("second", "other"), without("second"), without("third")] {
        std::fs::write(&file, tampered).unwrap();
        expect(&verify(&expected), 10, &["broken"]);
    }
}

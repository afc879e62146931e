//! What a first state has, and what a restore leaves to the operator.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, lchown, symlink};

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, holdfast_bin, holdfastctl_bin, skip};

use super::fixture::{Store, ctl, empty_members, expect, run_words, started};

const SERVICE_UID: u32 = 65534;

#[tokio::test(flavor = "multi_thread")]
async fn restore_before_a_change_of_users_needs_a_choice() {
    let store = Store::directory();
    let mut old = started(&store.spec(1)).await;
    expect(&ctl(&old, "user add dismissed:old"), 0, &[]);
    let revision = old.client().put("key", "value").await.unwrap().header.unwrap().revision;
    let file = store.folder.path().join("backup.db").display().to_string();
    expect(&ctl(&old, &format!("snapshot save {file}")), 0, &[]);
    for words in ["user delete dismissed", "user add root:secret", "user grant-role root root", "auth enable"] {
        expect(&ctl(&old, words), 0, &[]);
    }
    old.terminate(0).await;

    let restore = format!("init --timeout=60s --restore-from {} --to revision {revision}", store.location.url);
    let differences = ["users differ", "authentication is off in the backup", "\"dismissed\", \"root\""];
    let newest = empty_members(&ProcessClusterSpec::holdfast(1));
    let restored = empty_members(&ProcessClusterSpec::holdfast(1));
    let with_archive = empty_members(&store.spec(1));
    expect(&ctl(&newest, &restore), 1, &differences);
    expect(&ctl(&newest, &format!("--user root:secret {restore} --users newest")), 0, &[]);
    expect(&ctl(&newest, "get key"), 1, &["user name is empty"]);
    assert_eq!(ctl(&newest, "--user root:secret user list").out(), "root\n");
    expect(&ctl(&newest, "--user root:secret get key"), 0, &["value"]);
    expect(&ctl(&restored, &format!("{restore} --users restored")), 0, &[]);
    assert_eq!(ctl(&restored, "user list").out(), "dismissed\n");
    expect(&ctl(&with_archive, &format!("init --timeout=60s --restore-snapshot {file}")), 1, &differences);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_that_knows_no_archive_has_its_users_checked_at_the_first_start() {
    let store = Store::directory();
    let mut old = started(&store.spec(1)).await;
    let file = store.folder.path().join("backup.db").display().to_string();
    expect(&ctl(&old, &format!("snapshot save {file}")), 0, &[]);
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        expect(&ctl(&old, words), 0, &[]);
    }
    old.terminate(0).await;

    let mut new = ProcessCluster::prepare(&store.spec(1));
    let (name, url, dir) = (new.name(0), new.peer_url(0), new.data_dir(0).display());
    let words = format!("snapshot restore {file} --name {name} --initial-advertise-peer-urls {url} --data-dir {dir}");
    let restore = |flags: &str| run_words(&holdfast_bin(), &format!("{words}{flags}"));
    expect(&restore(" --users newest"), 1, &["newest users unknown"]);
    expect(&restore(" --bump-revision 0"), 0, &["the revision jumps"]);
    new.spawn(0);
    new.wait_for_log(0, "authentication is off in the backup").await;
    new.kill9(0);
    new.wipe(0);
    expect(&restore(" --users restored"), 0, &[]);
    new.spawn(0);
    new.wait_formed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_secondary_makes_a_primary_only_on_request() {
    let (east, west) = (Store::directory(), Store::directory());
    let mut primary = started(&east.spec(1)).await;
    let secondary = empty_members(&west.spec(1));
    let follow = format!("init --timeout=60s --follow {}", east.location.url);
    expect(&ctl(&secondary, &format!("--user root:secret {follow} --enable-auth")), 1, &["off in the primary"]);
    expect(&ctl(&secondary, &follow), 0, &["as a secondary"]);
    expect(&ctl(&secondary, "--command-timeout=60s backup now"), 0, &[]);
    let dir = west.folder.path().display();
    expect(&ctl(&secondary, &format!("snapshot save {dir}/backup.db")), 0, &[]);

    let from_snapshot = format!("snapshot restore {dir}/backup.db --data-dir {dir}/a");
    let from_archive = format!("restore --from {} --to latest --data-dir {dir}/b", west.location.url);
    for restore in [from_snapshot, from_archive] {
        expect(&run_words(&holdfast_bin(), &restore), 1, &["not from a primary", "a secondary of"]);
        expect(&run_words(&holdfast_bin(), &format!("{restore} --new-primary")), 0, &[]);
    }

    primary.kill9(0);
    expect(&ctl(&secondary, "replication promote --force --yes"), 0, &[]);
    expect(&east.restore(&format!("--to latest --data-dir {dir}/c")), 1, &["not from a primary", "superseded"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_begins_with_authentication() {
    let cluster = empty_members(&ProcessClusterSpec::holdfast(3).flag("--audit-log-path", "stderr"));
    expect(&ctl(&cluster, "init --enable-auth"), 128, &["needs --user root"]);
    expect(&ctl(&cluster, "--user root:secret init --enable-auth --timeout=60s"), 0, &["created"]);
    expect(&ctl(&cluster, "--user root:secret wait --ready --timeout=60s"), 0, &[]);
    expect(&ctl(&cluster, "put key value"), 1, &["user name is empty"]);
    expect(&ctl(&cluster, "--user root:secret put key value"), 0, &[]);
    expect(&ctl(&cluster, "--user root:secret init --enable-auth"), 0, &["exists already"]);
    expect(&ctl(&cluster, "--user root:secret user add ann:\u{feff}x"), 128, &["byte order mark"]);
    expect(&ctl(&cluster, "--user root:secret auth disable"), 0, &[]);
    expect(&ctl(&cluster, "--user root:secret init --enable-auth"), 1, &["authentication off", "auth enable"]);
    let log = cluster.log_text(0);
    let line = log.lines().find(|line| line.contains("Bootstrap/Init")).expect("a line of the audit log");
    assert!(line.contains("created, with --enable-auth, empty") && line.contains(r#""remote":"127."#), "{line}");
    assert!(!line.contains("secret"), "{line}");
    let id = cluster.client().status(&cluster.endpoint(0)).await.unwrap().header.unwrap().member_id;
    assert!(line.contains(&format!("{id:x}")), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_as_root_follows_no_link_of_the_service() {
    let store = Store::directory();
    let folder = store.folder.path();
    if folder.metadata().unwrap().uid() != 0 {
        return skip("needs root");
    }
    let source = started(&store.spec(1)).await;
    let file = folder.join("backup.db").display().to_string();
    expect(&run_words(&holdfastctl_bin(), &format!("--endpoints={} snapshot save {file}", source.endpoint(0))), 0, &[]);
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o755)).unwrap();
    let [service, protected, mounted] = ["service", "protected", "service/mounted"].map(|name| folder.join(name));
    [&service, &protected, &mounted].into_iter().for_each(|dir| std::fs::create_dir(dir).unwrap());
    chown(&service, Some(SERVICE_UID), Some(SERVICE_UID)).unwrap();
    symlink(&protected, service.join("link")).unwrap();
    lchown(service.join("link"), Some(SERVICE_UID), Some(SERVICE_UID)).unwrap();

    let restore =
        |name| run_words(&holdfast_bin(), &format!("snapshot restore {file} --data-dir {}/{name}", service.display()));
    expect(&restore("link"), 1, &["Permission denied", "as user 65534"]);
    assert_eq!((protected.read_dir().unwrap().count(), protected.metadata().unwrap().uid()), (0, 0));
    for name in ["data", "mounted"] {
        expect(&restore(name), 0, &[]);
        assert_eq!(service.join(name).join("state").metadata().unwrap().uid(), SERVICE_UID);
    }
}

//! A store that is away or damaged, and a cluster that went back in time.

use std::io::{BufRead as _, BufReader, Write as _};
use std::time::Duration;

use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, expect_status, http_get, metric_value, run, server_behind, until,
};
use holdfast_node::archive::{ObjectStoreFactory as _, PutMode, RemoteStores, StoreError, StoreLocation};

use super::fixture::{Store, archived, ctl, expect, objects, started};

/// The request has `If-None-Match: *`.
#[tokio::test(flavor = "multi_thread")]
async fn store_rejects_a_second_conditional_put() {
    let store = Store::new();
    let objects = store.open();
    objects.put("a/b", "first".into(), PutMode::Create).await.unwrap();
    assert_eq!(objects.put("a/b", "second".into(), PutMode::Create).await, Err(StoreError::Exists));
    assert_eq!(objects.get("a/b").await.unwrap(), "first");
    assert_eq!(objects.get("a/c").await, Err(StoreError::NotFound));
}

async fn write(cluster: &ProcessCluster, writes: usize, value: &str) -> i64 {
    let (client, mut revision) = (cluster.client(), 0);
    for number in 0..writes {
        revision = client.put(format!("key/{number}"), value).await.expect("a write").header.unwrap().revision;
    }
    revision
}

async fn wait_for_metric(cluster: &ProcessCluster, name: &str, is_expected: fn(f64) -> bool) {
    until(WAIT_TIMEOUT, name, || async {
        let (_, text) = http_get(&cluster.endpoint(0), "/metrics");
        let value = metric_value(&text, name);
        if value.is_some_and(is_expected) { Ok(()) } else { Err(format!("{value:?}")) }
    })
    .await;
}

/// Meanwhile the log would be purged many times, and all members are killed.
#[tokio::test(flavor = "multi_thread")]
async fn store_that_was_away_gets_every_write() {
    let store = Store::directory();
    let spec = store
        .spec(3)
        .flag("--snapshot-count", 20)
        .flag("--snapshot-catchup-entries", 5)
        .flag("--drill-schedule", "daily");
    let mut cluster = started(&spec).await;
    wait_for_metric(&cluster, "holdfast_archive_drill_success_timestamp_seconds", |unix_s| unix_s > 0.0).await;
    let away = store.folder.path().join("away");
    std::fs::rename(store.dir(), &away).unwrap();
    write(&cluster, 200, "first").await;
    wait_for_metric(&cluster, "holdfast_archive_lag_seconds", |lag_s| lag_s > 2.0).await;
    expect(
        &ctl(&cluster, "backup status"),
        11,
        &["Restorable:  NO", "uploading the log failed", "directory not found"],
    );
    expect(&ctl(&cluster, "backup doctor"), 11, &["FAILED   write"]);
    (0..3).for_each(|node| cluster.kill9(node));
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_formed().await;
    let revision = write(&cluster, 200, "second").await;

    std::fs::rename(&away, store.dir()).unwrap();
    let status = archived(&cluster).await;
    assert_eq!((status.revision, status.base.unwrap().revision), (revision, 1), "no new base is needed");
    assert!(status.drill_passed_unix_ms > 0, "the last drill is found in the archive");
    expect(&ctl(&cluster, "backup verify --level replay"), 0, &["0 gaps, 0 problems"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_archive_is_reported_and_gets_a_new_base() {
    let store = Store::directory();
    let cluster = started(&store.spec(1)).await;
    let whole = write(&cluster, 5, "first").await;
    archived(&cluster).await;
    let segments = objects(&store, "log").len();
    for value in ["second", "third"] {
        write(&cluster, 5, value).await;
        archived(&cluster).await;
    }
    let flip = |file: &std::path::Path| {
        let mut bytes = std::fs::read(file).unwrap();
        bytes[20] ^= 1;
        std::fs::write(file, bytes).unwrap();
    };
    flip(&objects(&store, "log")[segments]);
    let restore = |to: &str| store.restore(&format!("--to {to} --data-dir {}/{to}", store.folder.path().display()));
    expect(
        &restore("latest"),
        10,
        &["checksum mismatch", &format!("Restored revision {whole},"), "LAST PROVABLE POINT"],
    );
    expect(&restore("revision:9"), 1, &[&format!("use --to 'revision {whole}'")]);
    expect(&ctl(&cluster, "backup verify --level list"), 0, &[]);
    let drill = format!("backup drill --report-dir {}", store.folder.path().display());
    expect(&ctl(&cluster, &drill), 11, &["drill FAILED", "checksum mismatch"]);
    wait_for_metric(&cluster, "holdfast_archive_drill_failed", |failed| failed == 1.0).await;
    assert_eq!(archived(&cluster).await.base.unwrap().revision, whole + 10);
    expect(&ctl(&cluster, "backup verify"), 10, &["The newest state is not affected"]);

    // A base that reused these chunks would be damaged too.
    objects(&store, "files").iter().for_each(|file| flip(file));
    expect(&ctl(&cluster, "backup verify"), 11, &["The newest state is affected"]);
    archived(&cluster).await;
    expect(&restore("revision:16"), 0, &["Restored revision 16,"]);

    // An empty directory replaces one that was away. No listing is needed to find that.
    std::fs::rename(store.dir(), store.folder.path().join("lost")).unwrap();
    write(&cluster, 1, "fourth").await;
    cluster.wait_for_log(0, "archive upload failed").await;
    std::fs::create_dir(store.dir()).unwrap();
    until(WAIT_TIMEOUT, "new base", || async {
        let base = archived(&cluster).await.base.unwrap_or_default();
        if base.revision == 17 { Ok(()) } else { Err(format!("{base:?}")) }
    })
    .await;
    expect(&restore("revision:17"), 0, &["Restored revision 17,"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_was_rolled_back_does_not_write_into_its_archive() {
    let store = Store::directory();
    let mut cluster = started(&store.spec(1)).await;
    let copy = store.folder.path().join("copy");
    cluster.terminate(0).await;
    let paths = [cluster.data_dir(0), &copy].map(|path| path.display().to_string());
    expect(&run("cp".as_ref(), &[&["-a".to_owned()], &paths[..]].concat(), "", Duration::from_secs(60)), 0, &[]);
    cluster.restart(0).await;
    write(&cluster, 10, "first").await;
    cluster.terminate(0).await;
    let segments = objects(&store, "log");

    cluster.set_data_dir(0, copy);
    cluster.restart(0).await;
    cluster.wait_for_log(0, "archive has another history").await;
    // Now the cluster is ahead of the archive, with other entries.
    write(&cluster, 20, "second").await;
    until(WAIT_TIMEOUT, "comparison of entries", || async {
        let status = ctl(&cluster, "backup status");
        if status.code == Some(11) && status.out().contains("differs") { Ok(()) } else { Err(status.out()) }
    })
    .await;
    assert_eq!(objects(&store, "log"), segments);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_one_small_object_can_be_lost() {
    let store = Store::directory();
    let cluster = started(&store.spec(1)).await;
    let revision = write(&cluster, 5, "first").await;
    expect(&ctl(&cluster, "backup now"), 0, &[]);
    archived(&cluster).await;
    drop(cluster);
    let away = store.folder.path().join("away");
    for (number, file) in objects(&store, "files").iter().enumerate() {
        std::fs::rename(file, &away).unwrap();
        let restored = store.restore(&format!("--to latest --data-dir {}/{number}", store.folder.path().display()));
        expect(&restored, 0, &[&format!("Restored revision {revision},")]);
        std::fs::rename(&away, file).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn store_without_conditional_puts_gets_advice_that_works() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (store, address) = (Store::directory(), listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let conditions = head.filter(|line| line.starts_with("if-none-match")).count();
            let status = if conditions > 0 { "501 Not Implemented" } else { "200 OK" };
            let _closed = write!(stream, "HTTP/1.1 {status}\r\netag: 1\r\nconnection: close\r\n\r\n");
        }
    });
    let file = store.folder.path().join("options");
    let options = format!("AWS_ENDPOINT=http://{address}\nAWS_ALLOW_HTTP=true\nAWS_SKIP_SIGNATURE=true\n");
    std::fs::write(&file, &options).unwrap();
    let objects =
        RemoteStores.open(&StoreLocation { options_file: Some(file.clone()), ..StoreLocation::new("s3://bucket") });
    let error = objects.put("a", "".into(), PutMode::Create).await.unwrap_err().to_string();
    std::fs::write(&file, options + error.rsplit_once("set ").expect(&error).1).unwrap();
    objects.put("a", "".into(), PutMode::Create).await.expect("the advice works");
}

/// The same path leads each member to a directory of its own.
#[tokio::test(flavor = "multi_thread")]
async fn directory_that_the_members_do_not_share_is_reported() {
    let stores = [(); 3].map(|()| Store::directory());
    let folder = tempfile::tempdir().unwrap();
    let cases = stores
        .iter()
        .zip(1..)
        .map(|(store, number)| format!("*name[=\\ ]n{number}*) cd {};;", store.folder.path().display()));
    let program = server_behind(folder.path(), &format!("case \"$*\" in {} esac; exec", cases.collect::<String>()));
    let spec = ProcessClusterSpec::holdfast(3).program(program).flag("--archive-url", "/proc/self/cwd/archive");
    let cluster = ProcessCluster::start(&spec).await;
    expect_status(&[format!("--endpoints={}", cluster.endpoint(0))], 10, &["archive not shared"]).await;
    expect(&ctl(&cluster, "backup doctor"), 11, &["FAILED   shared", "does not find what"]);
    write(&cluster, 5, "first").await;
    // A store with some early segments shows what it lacks only after the next record of the log's end.
    for store in &stores {
        until(WAIT_TIMEOUT, "restore that does not take the empty store for complete", || async {
            let dir = store.folder.path().join(rand::random::<u64>().to_string());
            let restored = store.restore(&format!("--to latest --data-dir {}", dir.display()));
            let is_silent = restored.code == Some(0) && restored.out().contains("Restored revision 1,");
            if is_silent { Err(restored.out()) } else { Ok(()) }
        })
        .await;
    }
}

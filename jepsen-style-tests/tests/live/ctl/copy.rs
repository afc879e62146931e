//! `export` and `import`: round trips, resumption, the rate, and inputs that must change nothing.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use holdfast_admin::OtherKeys;
use holdfast_admin::prelude::*;
use holdfast_client::{Client, Put, Txn};
use holdfast_jepsen::testbed::process::{ProcessCluster, command, holdfastctl_bin};

use crate::cluster::start_holdfast;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Several pages of an export, and several transactions of an import.
const KEYS: usize = 500;

/// One member, and a folder in which the commands run.
struct Fixture {
    cluster: ProcessCluster,
    client: Client,
    folder: tempfile::TempDir,
}

impl Fixture {
    async fn start() -> Option<Self> {
        let cluster = start_holdfast(1).await?;
        let client = cluster.client();
        Some(Self { cluster, client, folder: tempfile::tempdir().expect("a folder") })
    }

    /// With [`KEYS`] keys below `a/`, of 100 bytes each with their value.
    async fn start_filled() -> Option<Self> {
        let fixture = Self::start().await?;
        let puts: Vec<Put> = (0..KEYS).map(|n| Put::new(format!("a/{n:03}"), format!("{n:095}"))).collect();
        for chunk in puts.chunks(100) {
            chunk.iter().cloned().fold(fixture.client.txn(), Txn::then).await.expect("written");
        }
        Some(fixture)
    }

    fn spawn(&self, words: &str) -> Child {
        let mut ctl = command(&holdfastctl_bin());
        ctl.current_dir(&self.folder).args(["--endpoints", &self.cluster.endpoint(0)]).args(words.split(' '));
        ctl.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("starts")
    }

    #[track_caller]
    fn run(&self, words: &str, code: i32, expected: &str) -> String {
        finish(self.spawn(words), code, expected)
    }

    #[track_caller]
    fn run_with_input(&self, words: &str, input: &str, code: i32, expected: &str) {
        let mut child = self.spawn(words);
        child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("read");
        finish(child, code, expected);
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.folder.path().join(file)).unwrap_or_default()
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.folder.path().join(file), text).expect("written");
    }

    /// Keys without the prefix, values and leases.
    async fn contents(&self, prefix: &str) -> Vec<(Vec<u8>, Vec<u8>, i64)> {
        let kvs = self.client.get(prefix).prefix().await.expect("read").kvs;
        kvs.into_iter().map(|kv| (kv.key[prefix.len()..].to_vec(), kv.value.to_vec(), kv.lease)).collect()
    }

    async fn revision(&self) -> i64 {
        self.client.get("any").await.expect("read").header.expect("a header").revision
    }
}

/// Checks the exit code and a part of the output on either stream. Returns standard output.
#[track_caller]
fn finish(child: Child, code: i32, expected: &str) -> String {
    let output = child.wait_with_output().expect("ends");
    let [out, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
    let is_found = out.contains(expected) || errors.contains(expected);
    assert!(output.status.code() == Some(code) && is_found, "{}, {expected:?}:\n{out}{errors}", output.status);
    out
}

async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !condition().await {
        assert!(begun.elapsed() < TIMEOUT, "timeout");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn interrupt(child: &Child) {
    assert!(Command::new("sh").args(["-c", &format!("kill -s INT {}", child.id())]).status().expect("runs").success());
}

#[tokio::test]
async fn input_is_read_as_windows_saves_it_and_ends_at_its_end_line() {
    let Some(fixture) = Fixture::start().await else { return };
    let windows = |text: &str| -> Vec<u8> {
        format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let mut txn = fixture.spawn("txn");
    txn.stdin.take().expect("piped").write_all(&windows("mod(\"a/1\") = \"0\"\n\nput a/1 grün\n")).expect("read");
    finish(txn, 0, "SUCCESS");
    let export = fixture.run("export a/", 0, "grün");

    fixture.write("longer", &format!("{export}{{\"key\":\"a/2\",\"value\":\"\"}}\n"));
    fixture.run("import longer", 3, "line 4: key after the end");
    std::fs::write(fixture.folder.path().join("utf16"), windows(&export)).expect("written");
    fixture.run("import utf16 --to-prefix b/", 0, "1 key");
    assert_eq!(fixture.contents("b/").await, fixture.contents("a/").await);
}

#[tokio::test]
async fn round_trip_keeps_binary_and_large_pairs() {
    let Some(fixture) = Fixture::start_filled().await else { return };
    fixture.client.put(&b"a/\xff\0"[..], Vec::from_iter(0..=255)).await.expect("put");
    fixture.client.put("a/grün\n", "").await.expect("put");
    for n in 0..3 {
        fixture.client.put(format!("a/large{n}"), vec![b'x'; 700_000]).await.expect("put");
    }
    fixture.client.put("a0", "outside").await.expect("put");
    let (revision, expected) = (fixture.revision().await, fixture.contents("a/").await);
    fixture.client.delete("a/000").await.expect("deleted");

    fixture.run(&format!("export a/ f --at {revision} -w json"), 0, &format!(r#"{{"revision":{revision},"keys":505,"#));
    assert_eq!(fixture.folder.path().join("f").metadata().expect("exists").permissions().mode() & 0o777, 0o600);
    fixture.run("export a/ f", 128, "file exists");
    let piped = fixture.run(&format!("export a/ --at {revision}"), 0, "Exported 505 keys");
    assert!(piped == fixture.read("f"));
    fixture.run_with_input("import --to-prefix b/", &piped, 0, "505 keys created");
    assert!(fixture.contents("b/").await == expected);
    fixture.run("import f", 0, "1 key created, 0 overwritten, 504 equal");
}

#[tokio::test]
async fn import_needs_flags_to_overwrite_or_to_drop_a_lease() {
    let Some(fixture) = Fixture::start().await else { return };
    let client = &fixture.client;
    let kept = client.put("a/kept", "1").ttl(TIMEOUT * 10).await.expect("put").lease;
    let lost = client.put("a/lost", "2").ttl(TIMEOUT * 10).await.expect("put").lease;
    client.put("a/other", "3").await.expect("put");
    fixture.run("export a/ f", 0, "2 keys with a lease");
    client.lease_revoke(lost).await.expect("revoked");
    client.put("b/other", "newer").await.expect("put");
    let pair = |key: &str, value: &str, lease| (key.into(), value.into(), lease);

    fixture.run("import f --to-prefix b/ --overwrite --without-lease --dry-run", 0, "2 keys to create, 1 to overwrite");
    fixture.run("import f --to-prefix b", 3, "lacks the slash");
    fixture.run("import f --to-prefix b/", 10, "! b/other  (exists with another value)\n0 keys created");
    assert_eq!(fixture.contents("b/").await, [pair("other", "newer", 0)]);
    fixture.run("import f --to-prefix b/ --overwrite --without-lease", 0, "2 keys created, 1 overwritten, 0 equal");
    assert_eq!(fixture.contents("b/").await, [pair("kept", "1", 0), pair("lost", "2", 0), pair("other", "3", 0)]);

    client.delete("a/kept").await.expect("deleted");
    fixture.run("import f", 10, "! a/lost  (its lease does not exist");
    assert_eq!(fixture.contents("a/").await, [pair("kept", "1", kept), pair("other", "3", 0)]);
    let of_lock = "{\"key\":\"jobs/7a\",\"value\":\"\",\"lease\":\"7a\"}\n";
    fixture.run_with_input("import --without-lease", of_lock, 10, "the key of a lock");
    let outside = fixture.run("export a/", 0, "Exported").replace("a/other", "secret/other");
    fixture.run_with_input("import", &outside, 3, "outside the exported prefix");
}

#[tokio::test]
async fn interrupted_export_resumes_at_its_revision() {
    let Some(fixture) = Fixture::start_filled().await else { return };
    let whole = fixture.run("export a/", 0, "Exported 500 keys");
    let slow = fixture.spawn("export a/ f --rate 100");
    wait_until(async || fixture.read("f").contains("a/001")).await;
    fixture.run("export a/ f --resume", 6, "another export is writing it");
    interrupt(&slow);
    finish(slow, 2, "f IS INCOMPLETE");
    let part = fixture.read("f");
    let torn = &part[..part.len() - 10];
    fixture.client.delete("a/4").prefix().await.expect("deleted");

    fixture.write("f", torn);
    fixture.run("export b/ f --resume", 3, "export of another prefix");
    for _ in 0..2 {
        fixture.run("export a/ f --resume", 0, "Exported 500 keys");
        assert_eq!(fixture.read("f"), whole);
    }

    fixture.write("f", &torn.replace(r#""cluster_id":""#, r#""cluster_id":"1"#));
    fixture.run("export a/ f --resume", 128, "export of another cluster");
    fixture.write("notes", "one\ntwo");
    fixture.run("export a/ notes --resume", 3, "notes, line 1");
    assert_eq!(fixture.read("notes"), "one\ntwo");
}

#[tokio::test]
async fn compacted_export_resumes_from_the_archive_only_for_root() {
    let Some(fixture) = Fixture::start_filled().await else { return };
    fixture.run("backup now", 0, "");
    for words in [
        "user add root:secret",
        "user grant-role root root",
        "user add ann:secret",
        "role add app",
        "role grant-permission app read a/ --prefix",
        "user grant-role ann app",
    ] {
        fixture.run(words, 0, "");
    }
    let whole = fixture.run("export a/", 0, "Exported 500 keys");
    fixture.client.delete("a/4").prefix().await.expect("deleted");
    fixture.client.compact(fixture.revision().await).await.expect("compacted");
    fixture.run("auth enable", 0, "");

    fixture.run("--user ann:secret export a/", 0, "Exported 400 keys");
    fixture.run("--user ann:secret export a", 1, "permission denied");
    fixture.write("f", &whole[..whole.len() / 2]);
    fixture.run("--user ann:secret export a/ f --resume", 1, "remove it, and export anew");
    fixture.run("--user root:secret export a/ f --resume", 0, "Exported 500 keys");
    assert_eq!(fixture.read("f"), whole);
}

#[tokio::test]
async fn interrupted_import_resumes_without_writing_twice() {
    let Some(fixture) = Fixture::start_filled().await else { return };
    fixture.run("export a/ f", 0, "");
    let slow = fixture.spawn("import f --to-prefix b/ --rate 1kB");
    wait_until(async || fixture.contents("b/").await.len() > 1).await;
    interrupt(&slow);
    finish(slow, 2, "IMPORTED IN PART");
    assert!(fixture.contents("b/").await.len() < KEYS);

    fixture.run("import f --to-prefix b/", 0, "0 overwritten");
    assert_eq!(fixture.contents("b/").await, fixture.contents("a/").await);
    assert!(fixture.client.get("b/").prefix().await.expect("read").kvs.iter().all(|kv| kv.version == 1));
}

#[tokio::test]
async fn rate_is_kept_and_rejections_are_repeated() {
    let Some(fixture) = Fixture::start_filled().await else { return };
    // 50 kB each, of which the last batch of an import needs no wait.
    for words in ["export a/ f --rate 50kB", "import f --to-prefix b/ --rate 50kB"] {
        let begun = Instant::now();
        fixture.run(words, 0, "500 keys");
        assert!(begun.elapsed() >= Duration::from_millis(900), "{words}: {:?}", begun.elapsed());
    }
    fixture.run("limits set --prefix a/ --requests-per-second 2", 0, "");
    let limited = fixture.run("export a/ --command-timeout 300ms", 0, "too many requests");
    assert_eq!(limited.lines().count(), KEYS + 2);
    // The limit is used up, and allows either the read of a batch or its write within the command's timeout.
    let words = "import --to-prefix a/copy/ --from-prefix a/ --command-timeout 100ms --timeout 10s";
    let some_keys: String = limited.split_inclusive('\n').skip(1).take(130).collect();
    fixture.run_with_input(words, &some_keys, 0, "130 keys created");
}

#[tokio::test]
async fn invalid_file_changes_nothing_and_filtered_file_is_imported() {
    let Some(fixture) = Fixture::start_filled().await else { return };
    let whole = fixture.run("export a/", 0, "");
    let lines: Vec<&str> = whole.split_inclusive('\n').collect();
    let (without_end, revision) = (lines[..=KEYS].concat(), fixture.revision().await);
    for (text, problem) in [
        (without_end.clone(), "f, line 501: export truncated"),
        (without_end.clone() + &whole, "f, line 502: export truncated"),
        (without_end[..without_end.len() - 5].to_owned(), "f, line 501: incomplete JSON"),
        (whole.replace("a/499", "c/499"), "f, line 501: key is outside the exported prefix \"a/\""),
        (lines[1..].concat(), "f, line 1: prefix to replace unknown"),
        (String::new(), "input empty"),
    ] {
        fixture.write("f", &text);
        fixture.run("import f --to-prefix b/", 3, problem);
    }
    assert_eq!(fixture.revision().await, revision);
    fixture.run_with_input("import --to-prefix b/", &without_end, 3, "standard input, line 501: export truncated");

    fixture.run_with_input("import --from-prefix a/ --to-prefix c/", &lines[7..9].concat(), 0, "2 keys created");
    let twice = "{\"key\":\"d/k\",\"value\":\"1\"}\n{\"key\":\"d/k\",\"value\":\"2\"}";
    fixture.run_with_input("import", twice, 10, "! d/k  (exists with another value)\n1 key created");
    let large = format!("{{\"key\":\"e\",\"value\":\"1\"}}\n{{\"key\":\"f\",\"value\":\"{}\"}}", "x".repeat(1_600_000));
    fixture.run_with_input("import", &large, 10, "! f  (too large for a transaction; use `put`)\n1 key created");
}

#[tokio::test(flavor = "multi_thread")]
async fn configuration_of_the_most_keys_is_loaded_and_pruned_in_one_revision() {
    let Some(fixture) = Fixture::start().await else { return };
    let client = &fixture.client;
    let file = |keys: std::ops::Range<u32>| keys.map(|number| format!("k{number}=v\n")).collect::<String>();
    let load = "import --format env --prefix c/ --command-timeout 60s";
    fixture.run_with_input(
        load,
        &file(0..10_000),
        0,
        "10000 keys created, 0 overwritten, 0 deleted, 0 equal, at revision 2",
    );
    client.put("c/leased", "v").ttl(600).await.expect("written");
    client.put("c2", "v").await.expect("written");

    let changed = file(3..9_999) + "k2=new\n";
    fixture.run_with_input(load, &changed, 10, "~ c/k2\n0 keys to create, 1 to overwrite");
    let dry_run = "- c/k1\n    -v\n~ c/k2\n    -v\n    +new\n- c/k9999\n";
    fixture.run_with_input(&format!("{load} --prune --dry-run"), &changed, 0, dry_run);
    let totals = "1 overwritten, 3 deleted, 9996 equal, at revision 5.\n1 key with a lease not pruned";
    fixture.run_with_input(&format!("{load} --prune"), &changed, 0, totals);
    fixture.run_with_input(&format!("{load} --prune"), &changed, 0, "0 deleted, 9997 equal, at revision 5");
    assert_eq!(client.get("c").prefix().count_only().await.expect("read").count, 9_999);

    fixture.run_with_input(&format!("{load} --prune"), "", 3, "no keys");
    fixture.run_with_input(load, &format!("large={}", "v".repeat(2_000_000)), 128, "do not fit into one transaction");
    fixture.run("import app.yaml --prefix c --prune", 128, "lacks a separator");
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_of_a_configuration_notices_a_put_and_undoes_a_deletion() {
    let Some(Fixture { client, cluster: _cluster, .. }) = Fixture::start().await else { return };
    let values = ["equal", "new"].map(|name| (name.to_owned(), "v".to_owned())).into();
    client.put("c/equal", "v").await.expect("written");
    let plan = client.plan_sync(b"c/", &values, OtherKeys::Prune).await.expect("compared");
    client.put("c/other", "v").await.expect("written");
    assert_eq!(client.apply_sync(&plan).await.expect("answered"), None);

    let plan = client.plan_sync(b"c/", &values, OtherKeys::Prune).await.expect("compared");
    client.delete("c/equal").await.expect("deleted");
    let revision = client.apply_sync(&plan).await.expect("answered").expect("written");
    let keys = client.get("c/").prefix().await.expect("read").kvs.into_iter().map(|kv| (kv.key, kv.mod_revision));
    assert_eq!(keys.collect::<Vec<_>>(), [("c/equal".into(), revision), ("c/new".into(), revision)]);
}

//! The exit codes that scripts branch on.

use holdfast_jepsen::testbed::process::{command, holdfastctl_bin};

use crate::cluster::start_holdfast;

#[tokio::test(flavor = "multi_thread")]
async fn failed_condition_taken_lock_and_old_token_have_their_own_exit_codes() {
    let Some(cluster) = start_holdfast(1).await else { return };
    let run = |words: &str| {
        let mut ctl = command(&holdfastctl_bin());
        let ctl = ctl.args(["--endpoints", &cluster.endpoint(0), "--command-timeout", "20s"]).args(words.split(' '));
        let output = ctl.output().expect("it runs");
        (output.status.code().expect("no signal"), output.stdout)
    };
    let client = cluster.client();
    client.put("k", *b"\xff\n").await.expect("written");
    assert_eq!(run("get k --raw"), (0, b"\xff\n".to_vec()));
    assert_eq!([run("get other --raw"), run("put k v --if-missing")], [(7, vec![]), (7, vec![])]);

    let lock = client.lock("l", 60).await.expect("free");
    let guarded = format!("put k v --lock l --token {}", lock.token());
    assert_eq!(["lock --wait 0 l true", "lock --wait 200ms l true", &guarded].map(|words| run(words).0), [112, 112, 0]);
    assert_eq!(client.get("l/").prefix().await.expect("read").count, 1, "the waiters have left");
    lock.unlock().await.expect("released");
    assert_eq!(["lock --wait 1ms l true", &guarded].map(|words| run(words).0), [0, 113]);
}

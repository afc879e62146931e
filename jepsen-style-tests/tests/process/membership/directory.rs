//! A data directory can be used by one process at a time.

use std::time::Duration;

use holdfast_jepsen::testbed::process::{ProcessCluster, holdfast_bin, run};

/// The error comes at once.
const LIMIT: Duration = Duration::from_secs(20);

/// The second process must neither read nor repair anything.
pub async fn in_use(cluster: ProcessCluster) {
    let client = cluster.client();
    client.put("before", "x").await.expect("a write");
    let wal = cluster.data_dir(0).join("wal");

    let ran = run(&holdfast_bin(), &cluster.args(0), "", LIMIT);
    assert_ne!(ran.code, Some(0));
    let data_dir = cluster.data_dir(0).display().to_string();
    for word in [data_dir.as_str(), "data directory locked", "--data-dir"] {
        assert!(ran.combined_output().contains(word), "expected {word:?} in the output:\n{}", ran.combined_output());
    }
    assert!(!ran.combined_output().contains("raft log"), "the log was opened:\n{}", ran.combined_output());

    // Only the log directory is shared.
    let own = cluster.folder().join("own");
    let mut args = cluster.args(0);
    for arg in &mut args {
        *arg = arg.replace(&data_dir, &own.display().to_string());
    }
    args.push(format!("--wal-dir={}", wal.display()));
    let ran = run(&holdfast_bin(), &args, "", LIMIT);
    assert!(ran.combined_output().contains("data directory locked"), "{}", ran.combined_output());

    client.put("after", "x").await.expect("the first process goes on");
}

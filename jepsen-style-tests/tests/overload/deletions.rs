//! The limit for the keys of one deletion.

use holdfast_client::{Client, Delete};
use holdfast_jepsen::testbed::process::{ProcessClusterSpec, WAIT_TIMEOUT};

use crate::policy::{PASSWORD, login};
use crate::{expect_error, started};

const TOO_LARGE: &str = "deletion too large: more than 10 keys";

fn spec() -> ProcessClusterSpec {
    ProcessClusterSpec::holdfast(1).flag("--max-delete-keys", 10).flag("--bcrypt-cost", 4)
}

async fn put_eleven_keys(client: &Client) {
    for number in 0..=10 {
        client.put(format!("key/{number:02}"), "").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_of_too_many_keys_is_rejected_and_works_in_parts() {
    let mut cluster = started(&spec()).await;
    let client = cluster.client();
    put_eleven_keys(&client).await;
    expect_error(client.delete("key/").prefix().await, TOO_LARGE);
    cluster.terminate(0).await;
    cluster.restart(0).await;
    let both = client.txn().then(Delete::new("key/0").prefix()).then(Delete::new("key/1").prefix());
    expect_error(both.await, TOO_LARGE);
    assert_eq!(client.delete("key/0").prefix().await.unwrap().deleted, 10);
    assert_eq!(client.delete("key/").prefix().await.unwrap().deleted, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_neither_rejects_a_repetition_nor_reveals_the_size_of_a_forbidden_range() {
    let cluster = started(&spec()).await;
    let client = cluster.client();
    let delete = |key| client.with_idempotency_key(key, WAIT_TIMEOUT).delete("key/").prefix();
    assert_eq!(delete("first").await.unwrap().deleted, 0);
    put_eleven_keys(&client).await;
    assert_eq!(delete("first").await.unwrap().deleted, 0);
    expect_error(delete("second").await, TOO_LARGE);

    for user in ["root", "eve"] {
        client.user_add(user, Some(PASSWORD)).await.unwrap();
    }
    client.role_add("root").await.unwrap();
    client.user_grant_role("root", "root").await.unwrap();
    client.auth_enable().await.unwrap();
    expect_error(login(&cluster, "eve").delete("key/").prefix().await, "permission denied");
    expect_error(login(&cluster, "root").delete("key/").prefix().await, TOO_LARGE);
}

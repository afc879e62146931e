//! Work under a lock or as the leader, `try_lock`, and registrations.

use std::future::pending;
use std::time::Duration;

use holdfast_client::{Error, ErrorKind};

use crate::cluster::start;

const TTL: Duration = Duration::from_secs(30);

#[tokio::test]
async fn work_holds_its_lock_and_is_canceled_at_the_loss() -> Result<(), Error> {
    let cluster = start(1).await;
    let client = cluster.client();
    let is_taken = client.under_lock("l", TTL, async |_| client.try_lock("l", TTL).await.map(|lock| lock.is_none()));
    assert!(is_taken.await?);
    let lock = client.try_lock("l", TTL).await?.expect("released after the work");
    let other = client.session(TTL).await?;
    assert!(other.try_lock("l").await?.is_none());
    assert_eq!(client.get("l/").prefix().entries().await?.len(), 1, "a failed attempt leaves the queue");
    lock.unlock().await?;

    // Spawned, because applications do that, and it needs a future that is `Send`.
    let canceled = tokio::spawn(async move {
        let remover = client.clone();
        client
            .as_leader("e", "me", TTL, async move |leadership| {
                remover.delete(leadership.key()).await?;
                pending::<Result<(), Error>>().await
            })
            .await
    });
    assert_eq!(canceled.await.expect("no panic").expect_err("lost").kind(), ErrorKind::Lost);
    Ok(())
}

#[tokio::test]
async fn registration_returns_after_its_lease_was_lost() -> Result<(), Error> {
    let cluster = start(1).await;
    let client = cluster.client();
    let registration = client.register("w/1", "up", Duration::from_secs(6)).await?;
    let mut workers = client.live_copy("w/").await?;
    let first = workers.state().get("w/1").and_then(|entry| entry.lease).expect("registered");
    assert!(registration.is_registered());

    cluster.client().lease_revoke(first).await?;
    while workers.changed().await?.get("w/1").is_none_or(|entry| entry.lease == Some(first)) {}
    registration.deregister().await?;
    assert_eq!(client.get("w/1").entry().await?, None);
    Ok(())
}

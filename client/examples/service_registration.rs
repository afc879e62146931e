//! Registers a service under a lease, so that its key disappears when the process dies.
//!
//! ```text
//! cargo run -p holdfast-client --example service_registration -- 127.0.0.1:2379
//! ```

use std::time::Duration;

use holdfast_client::{Client, Options};

const TTL_S: i64 = 10;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;

    let lease = client.lease_grant(TTL_S).await?;
    // Renews the lease in the background, on any member, until it is dropped.
    let keep_alive = client.lease_keep_alive(lease.id).await?;
    client.put(format!("services/web/{:x}", lease.id), "10.0.0.7:8080").lease(lease.id).await?;

    // Callers find the instances by the prefix, and could watch it.
    for instance in client.get("services/web/").prefix().await?.kvs {
        println!("web is at {}", instance.value.escape_ascii());
    }

    let serve_requests = tokio::time::sleep(Duration::from_millis(500));
    tokio::select! {
        biased;
        reason = keep_alive.lost() => return Err(format!("no longer registered: {reason}").into()),
        () = serve_requests => {}
    }

    // Deletes the key now instead of after the TTL.
    client.lease_revoke(lease.id).await?;
    let count = client.get("services/web/").prefix().count_only().await?.count;
    println!("{count} instances after the shutdown");
    assert_eq!(count, 0, "the key has outlived its lease");
    Ok(())
}

//! Writes under a lock, and shows that the cluster rejects the writes of a holder that has lost it.
//!
//! ```text
//! cargo run -p holdfast-client --example fenced_lock -- 127.0.0.1:2379
//! ```

use std::time::Duration;

use holdfast_client::{Client, ErrorKind, Options};

const TTL: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;

    let first = client.lock("locks/report", TTL).await?;
    first.guarded().put("report", "by the first holder").await?;

    // The same happens when the first holder is paused for longer than the TTL.
    client.lease_revoke(first.session().lease()).await?;
    let second = client.lock("locks/report", TTL).await?;
    second.guarded().put("report", "by the second holder").await?;
    // Another system can do the same check: it rejects tokens below the highest that it has seen.
    println!("fencing tokens: {}, then {}", first.token(), second.token());

    match first.guarded().put("report", "too late").await {
        Err(error) if error.kind() == ErrorKind::Lost => println!("late write rejected: {error}"),
        Err(error) => return Err(error.into()),
        Ok(_) => return Err("late write was executed".into()),
    }
    second.unlock().await?;
    Ok(())
}

//! Loads many keys without disturbing other clients: in batches, a few at a time, at the lowest priority.
//!
//! ```text
//! cargo run -p holdfast-client --example bulk_load -- 127.0.0.1:2379
//! ```

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_client::{Client, Options, Priority, Put};

const KEYS: u32 = 10_000;
/// By default a server accepts 128 operations and 1.5 MiB in one transaction.
const BATCH_KEYS: usize = 100;
const BATCHES_IN_FLIGHT: usize = 4;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;

    // A busy cluster rejects P2 first. The client then backs off and repeats, so it needs a long timeout.
    let loader = client.with_priority(Priority::P2).with_timeout(Duration::from_secs(60));
    stream::iter(0..KEYS)
        .map(|n| Put::new(format!("items/{n:08}"), format!("item {n}")))
        .chunks(BATCH_KEYS)
        .map(|batch| batch.into_iter().fold(loader.txn(), |txn, put| txn.then(put)).into_future())
        .buffer_unordered(BATCHES_IN_FLIGHT)
        .try_for_each(|_| async { Ok(()) })
        .await?;

    println!("loaded {} keys", loader.get("items/").prefix().count_only().await?.count);
    Ok(())
}

//! Counts events exactly once, although some are delivered twice.
//!
//! ```text
//! cargo run -p holdfast-client --example exactly_once_counter -- 127.0.0.1:2379
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_client::{Client, Options};

const COUNTER: &str = "counters/orders";
/// Longer than the time within which an event can be delivered again.
const KEY_TTL: Duration = Duration::from_secs(3600);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;

    // The client gives each write a key of its own, so that its retries after a lost response count once.
    client.add(COUNTER, 1).await?;

    let mut numbers = BTreeMap::new();
    // A key from the application also covers repetitions by the application, even by another process.
    for event in ["order-17", "order-18", "order-17", "order-19", "order-18"] {
        // A repetition gets the sum of the first execution.
        let number = client.with_idempotency_key(event, KEY_TTL).add(COUNTER, 1).await?;
        println!("{event} is number {number}");
        assert_eq!(*numbers.entry(event).or_insert(number), number, "{event} was counted twice");
    }

    println!("counted {}", client.get(COUNTER).json::<i64>().await?.unwrap_or(0));
    Ok(())
}

//! Keeps a local copy of a prefix, which follows the cluster in the background.
//!
//! ```text
//! cargo run -p holdfast-client --example watch_prefix -- 127.0.0.1:2379
//! ```

use holdfast_client::{Client, Delete, Options, Put};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;
    client.put("config/color", "red").await?;

    let mut config = client.live_copy("config/").await?;
    // The first call returns at once, and each later one after a change.
    let state = config.changed().await?;
    println!("{} keys at revision {}", state.entries().len(), state.revision());

    // A change by another program. The copy never shows one half of it.
    client.txn().then(Put::new("config/size", "large")).then(Delete::new("config/color")).await?;
    for entry in config.changed().await?.entries() {
        println!("local copy: {} = {}", entry.key_text(), entry.text()?);
    }
    println!("at most {:?} behind the cluster", config.staleness());
    Ok(())
}

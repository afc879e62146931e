//! Registers a service under a lease, so that its key disappears when the process dies.
//!
//! ```text
//! cargo run -p holdfast-client --example service_registration -- 127.0.0.1:2379
//! ```

use std::time::Duration;

use holdfast_client::{Client, Options};

const TTL: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;

    let key = format!("services/web/{}", std::process::id());
    // Renewed in the background, and put again after an outage that outlasts the TTL.
    let registration = client.register(key, "10.0.0.7:8080", TTL).await?;

    // Callers find the instances by the prefix, and could keep a live copy of it.
    for instance in client.get("services/web/").prefix().entries().await? {
        println!("web is at {}", instance.text()?);
    }

    // Deletes the key now instead of after the TTL.
    registration.deregister().await?;
    let count = client.get("services/web/").prefix().count_only().await?.count;
    println!("{count} instances after the shutdown");
    assert_eq!(count, 0, "the key has outlived its lease");
    Ok(())
}

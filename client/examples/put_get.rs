//! Writes, reads and deletes keys.
//!
//! ```text
//! cargo run -p holdfast-client --example put_get -- 127.0.0.1:2379
//! ```

use holdfast_client::{Client, Options};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;

    client.put("greetings/en", "hello").await?;
    client.put("greetings/fr", "bonjour").await?;

    // Reads are linearizable: they see every write that was acknowledged before.
    match client.get("greetings/en").entry().await? {
        Some(entry) => println!("in English: {}", entry.text()?),
        None => println!("no English greeting"),
    }
    for entry in client.get("greetings/").prefix().entries().await? {
        println!("{} = {}, since revision {}", entry.key_text(), entry.text()?, entry.revision);
    }

    let deleted = client.delete("greetings/").prefix().await?.deleted;
    println!("deleted {deleted} keys");
    Ok(())
}

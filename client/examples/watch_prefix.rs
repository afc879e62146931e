//! Keeps a local copy of a prefix: reads it once, then applies every later change.
//!
//! ```text
//! cargo run -p holdfast-client --example watch_prefix -- 127.0.0.1:2379
//! ```

use std::collections::BTreeMap;

use futures::StreamExt;
use holdfast_client::proto::mvccpb::event::EventType;
use holdfast_client::{Client, Options, Update};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;
    client.put("config/color", "red").await?;

    let state = client.get("config/").prefix().await?;
    let revision = state.header.unwrap_or_default().revision;
    let mut copy: BTreeMap<_, _> = state.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect();

    // Changes by another program. The watch starts at the revision after the read, so it misses none.
    client.put("config/size", "large").await?;
    let last_revision = client.delete("config/color").await?.header.unwrap_or_default().revision;

    let mut watch = client.watch("config/").prefix().start_revision(revision + 1).await?;
    let mut applied_revision = revision;
    // A service would go on for ever, and after `Error::Compacted` begin again with the read.
    while applied_revision < last_revision {
        let Update::Events { events, .. } = watch.next().await.ok_or("watch ended")?? else { continue };
        for event in events {
            let event_type = event.r#type();
            let kv = event.kv.unwrap_or_default();
            println!("{event_type:?} {}", kv.key.escape_ascii());
            applied_revision = kv.mod_revision;
            match event_type {
                EventType::Put => copy.insert(kv.key, kv.value),
                EventType::Delete => copy.remove(&kv.key),
            };
        }
    }
    println!("local copy: {copy:?}");
    let stored = client.get("config/").prefix().await?.kvs;
    assert!(stored.into_iter().map(|kv| (kv.key, kv.value)).eq(copy), "the copy differs from the cluster");
    Ok(())
}

//! Records orders through an outbox. Run it while the cluster is down, and again when it is up: no order is lost.
//!
//! ```text
//! cargo run -p holdfast-client --example outbox -- 127.0.0.1:2379 data/outbox order-1 order-2
//! ```

use std::time::Duration;

use holdfast_client::outbox::{Outbox, OutboxOptions};
use holdfast_client::{Client, Options, Put};

const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, dir, orders @ ..] = args.as_slice() else {
        return Err("usage: outbox ENDPOINTS DIRECTORY [ORDER]...".into());
    };
    let client = Client::connect(endpoints.split(','), Options::default())?;

    // Also sends what an earlier run has left.
    let outbox = Outbox::open(dir, &client, OutboxOptions::default()).await?;
    for order in orders {
        outbox.enqueue(Put::new(format!("orders/{order}"), "paid")).await?;
        println!("{order} is on disk");
    }

    // A service would keep the outbox open, and add this text to its metrics.
    print!("{}", outbox.flush(FLUSH_TIMEOUT).await.prometheus_text());
    for entry in outbox.list() {
        match entry.dead_letter {
            Some(reason) => println!("write {} must be retried or dropped: {reason}", entry.id),
            None => println!("write {} is left for the next run", entry.id),
        }
    }
    outbox.close().await;
    Ok(())
}

//! Two candidates campaign in one election. Each leads in turn, does its work, and resigns.
//!
//! ```text
//! cargo run -p holdfast-client --example leader_election -- 127.0.0.1:2379
//! ```

use std::time::Duration;

use holdfast_client::{Client, Error, Leadership, Options};

const ELECTION: &str = "elections/scheduler";
const TTL: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;

    // Usually each candidate is a process of its own.
    tokio::try_join!(run_candidate(&client, "a"), run_candidate(&client, "b"))?;
    println!("has a leader at the end: {}", client.leader(ELECTION).await?.is_some());
    Ok(())
}

async fn run_candidate(client: &Client, name: &str) -> Result<(), Error> {
    // Waits until all earlier candidates have resigned or died. The work is canceled before another one can lead.
    let work = async |leadership: &Leadership| {
        println!("{name} leads with token {}", leadership.token());
        // The guard rejects a write that is delayed on its way.
        leadership.guarded().put("schedule", format!("made by {name}")).await.map(drop)
    };
    client.as_leader(ELECTION, name, TTL, work).await
}

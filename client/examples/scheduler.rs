//! A job scheduler. Each process is a worker, and one of them is also the leader, which assigns the jobs.
//!
//! ```text
//! cargo run -p holdfast-client --example scheduler -- 127.0.0.1:2379
//! ```

use std::time::Duration;

use holdfast_client::{Add, Client, Delete, Error, Leadership, Options, Put, json};

const TTL: Duration = Duration::from_secs(10);

#[derive(serde::Serialize, serde::Deserialize)]
struct Job {
    customer: String,
    worker: Option<String>,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;
    for customer in ["ann", "bob"] {
        client.put(format!("cron/jobs/{customer}"), json(&Job { customer: customer.into(), worker: None })?).await?;
    }
    let name = format!("cron/workers/{}", std::process::id());
    let _registration = client.register(name.as_str(), "", TTL).await?;
    let lead = client.as_leader("cron-leader", name.as_str(), TTL, async |leader| assign(&client, leader).await);
    tokio::select! {
        biased;
        ended = lead => ended,
        ended = work(&client, &name) => ended,
    }
}

/// Gives each job without a living worker to one.
async fn assign(client: &Client, leader: &Leadership) -> Result<(), Error> {
    let mut cron = client.live_copy("cron/").await?;
    loop {
        let state = cron.changed().await?;
        for (entry, worker) in state.below("cron/jobs/").zip(state.below("cron/workers/").cycle()) {
            let job: Job = entry.json()?;
            if job.worker.as_ref().is_none_or(|worker| state.get(worker).is_none()) {
                let job = json(&Job { worker: Some(worker.key_text().into()), ..job })?;
                leader.guarded().txn().when(entry.unchanged()).then(Put::new(entry.key.clone(), job)).await?;
            }
        }
    }
}

/// A job's result is written together with its removal, so it counts once. A service would not end.
async fn work(client: &Client, name: &str) -> Result<(), Error> {
    let mut cron = client.live_copy("cron/").await?;
    loop {
        let state = cron.changed().await?;
        let greeting = state.json("cron/greeting")?.unwrap_or_else(|| "hello".to_owned());
        for entry in state.below("cron/jobs/") {
            let job: Job = entry.json()?;
            if job.worker.as_deref() == Some(name) {
                let result = Put::new(format!("letters/{}", job.customer), format!("{greeting}, {}", job.customer));
                let txn = client.txn().when(entry.unchanged()).then(Delete::new(entry.key.clone()));
                txn.then(result).then(Add::new("cron/done", 1)).await?;
            }
        }
        if state.below("cron/jobs/").next().is_none() {
            println!("{} jobs done", state.json::<u64>("cron/done")?.unwrap_or(0));
            return Ok(());
        }
    }
}

//! A job scheduler. Each process is a worker, and one of them is also the leader, which assigns the jobs.

use holdfast_client::{Add, Client, Delete, Error, Leadership, Options, Put, json};

const TTL: std::time::Duration = std::time::Duration::from_secs(10);

#[derive(serde::Serialize, serde::Deserialize)]
struct Job {
    customer: String,
    worker: Option<String>,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    run(Client::connect(endpoints.split(','), Options::default())?, std::process::id()).await
}

async fn run(client: Client, id: u32) -> Result<(), Error> {
    let name = &format!("cron/workers/{id}");
    let _registration = client.register(name.as_str(), "", TTL).await?;
    let lead = client.as_leader("cron-leader", name.as_str(), TTL, async |leader| assign(&client, leader).await);
    tokio::try_join!(lead, work(&client, name)).map(drop)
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

/// A job's result is written together with its removal, so it counts once.
async fn work(client: &Client, name: &str) -> Result<(), Error> {
    let mut cron = client.live_copy("cron/").await?;
    loop {
        let state = cron.changed().await?;
        let greeting = state.get("cron/config/greeting").map_or(Ok("hello"), |entry| entry.text())?;
        for entry in state.below("cron/jobs/") {
            let job: Job = entry.json()?;
            if job.worker.as_deref() == Some(name) {
                let result = Put::new(format!("letters/{}", job.customer), format!("{greeting}, {}", job.customer));
                let txn = client.txn().when(entry.unchanged()).then(Delete::new(entry.key.clone()));
                txn.then(result).then(Add::new("cron/done", 1)).await?;
            }
        }
    }
}

#[tokio::test]
async fn each_job_runs_once_although_the_leader_is_killed() -> Result<(), Error> {
    let mut cluster = holdfast_testing::Cluster::start().await;
    let client = cluster.client();
    let _workers = [1, 2].map(|id| tokio::spawn(run(cluster.client(), id)));
    for number in 0..20 {
        client.put(format!("cron/jobs/{number}"), r#"{"customer": "ann"}"#).await?;
    }
    cluster.kill_leader().await;
    client.put("cron/jobs/late", r#"{"customer": "bob"}"#).await?;
    let mut jobs = client.live_copy("cron/jobs/").await?;
    while jobs.changed().await?.below("").next().is_some() {}
    assert_eq!(client.get("cron/done").json().await?, Some(21));
    Ok(())
}

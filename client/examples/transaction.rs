//! Moves an amount between two accounts: reads both, then writes both if neither has changed.
//!
//! ```text
//! cargo run -p holdfast-client --example transaction -- 127.0.0.1:2379
//! ```

use holdfast_client::{Client, Compare, Options, Put};

const ATTEMPTS_MAX: u32 = 10;

struct Account {
    balance: u64,
    mod_revision: i64,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2379".into());
    let client = Client::connect(endpoints.split(','), Options::default())?;

    client.txn().then(Put::new("accounts/ann", "100")).then(Put::new("accounts/bob", "0")).await?;
    transfer(&client, "accounts/ann", "accounts/bob", 30).await?;

    let (ann, bob) = (read(&client, "accounts/ann").await?, read(&client, "accounts/bob").await?);
    println!("ann has {}, bob has {}", ann.balance, bob.balance);
    Ok(())
}

async fn transfer(client: &Client, from: &str, to: &str, amount: u64) -> Result<(), Box<dyn std::error::Error>> {
    for _ in 0..ATTEMPTS_MAX {
        let (source, target) = (read(client, from).await?, read(client, to).await?);
        let rest = source.balance.checked_sub(amount).ok_or("balance too low")?;
        let response = client
            .txn()
            .when(Compare::mod_revision(from).equal(source.mod_revision))
            .when(Compare::mod_revision(to).equal(target.mod_revision))
            .then(Put::new(from, rest.to_string()))
            .then(Put::new(to, (target.balance + amount).to_string()))
            .await?;
        if response.succeeded {
            return Ok(());
        }
        // Another client has changed an account since the read. Nothing was written.
    }
    Err("accounts change too often; try again later".into())
}

async fn read(client: &Client, key: &str) -> Result<Account, Box<dyn std::error::Error>> {
    let kv = client.get(key).await?.kvs.pop().ok_or("account not found")?;
    Ok(Account { balance: std::str::from_utf8(&kv.value)?.parse()?, mod_revision: kv.mod_revision })
}

//! What the agent adds to the latency of a call, and how much memory it needs.

use std::time::{Duration, Instant};

use super::setup::{Contender, Equipment, FailoverSetup};
use super::writer::Caller;
use crate::bench::{Table, median, resident_bytes};

const CALLS: usize = 2000;
const IDLE_TIME: Duration = Duration::from_secs(5);
const KEY: &str = "failover/cost";
const COLUMNS: [&str; 4] = ["median of one client", "at the leader, ms", "through the agent, ms", "difference, ms"];

/// `Err` describes why it could not be measured.
pub(super) async fn measure(contender: &Contender) -> Result<String, String> {
    let setup = FailoverSetup::start(contender, Equipment::None).await?;
    let agent = setup.agent.as_ref().ok_or("no agent")?;
    let idle_mib = async || {
        tokio::time::sleep(IDLE_TIME).await;
        resident_bytes(&[agent.pid()]) as f64 / f64::from(1 << 20)
    };
    let before = idle_mib().await;
    let (leader, _) = setup.leadership().await;
    let callers = [setup.cluster.endpoint(leader), agent.url()].map(Caller::plain);
    let mut table = Table::new(COLUMNS.map(str::to_owned).to_vec());
    table.rows.push(compare("put", &callers, Caller::put).await?);
    table.rows.push(compare("linearizable get", &callers, Caller::get).await?);
    let after = idle_mib().await;
    let memory =
        format!("{}: {before:.1} MiB resident when idle, {after:.1} MiB after the calls", contender.target.label);
    Ok(super::report::with_notes(&[memory], &table))
}

/// The two callers take turns, so that a change in the machine's speed affects both.
async fn compare(
    name: &str,
    callers: &[Caller; 2],
    call: impl AsyncFn(Caller, String) -> bool,
) -> Result<Vec<String>, String> {
    let mut latencies_ms = [Vec::new(), Vec::new()];
    for _ in 0..CALLS {
        for (caller, latencies_ms) in callers.iter().zip(&mut latencies_ms) {
            let begun = Instant::now();
            if !call(caller.clone(), KEY.to_owned()).await {
                return Err(format!("a {name} failed"));
            }
            latencies_ms.push(begun.elapsed().as_secs_f64() * 1000.0);
        }
    }
    let [direct, relayed] = latencies_ms.map(median);
    Ok(vec![name.to_owned(), format!("{direct:.2}"), format!("{relayed:.2}"), format!("{:.2}", relayed - direct)])
}

//! What long log entries gain for puts, and what they cost linearizable gets and the next write of P0.

use std::sync::Arc;
use std::time::Instant;

use holdfast_client::{Client, Priority};
use holdfast_node::P0_IDLE_TIME;

use super::{GETS, Overhead, PUTS, Pairs, WARM_UP, connect, failed, render, run_and_log};
use crate::bench::args::BenchCase;
use crate::bench::campaign::target_order;
use crate::bench::error::BenchError;
use crate::bench::latency::Latencies;
use crate::bench::load::{self, BenchLoad};

/// One client for each member.
const READERS: BenchCase = BenchCase { clients: 3, ..GETS };

impl Overhead<'_> {
    /// One cluster with a large state, whose entries are kept short in every other run.
    pub(super) async fn long_entries(&mut self) -> Result<(Vec<Pairs>, String), BenchError> {
        let (cluster, many) = self.start_large().await?;
        let (client, url) = connect(&cluster).await?;
        let mut urgent = UrgentWriter::default();
        let [mut puts, mut gets] =
            [PUTS, READERS].map(|case| Pairs::new(BenchCase { value_bytes: self.args.value_bytes, ..case }));
        // Each run draws other keys, because those of the last one are cached.
        let (mut draw, case) = (0, puts.case);
        let mut next_puts = async || {
            draw += 1;
            self.load(&cluster, case, draw).await.map(|load| BenchLoad { dataset: Arc::clone(&many), ..load })
        };
        for round in 0..self.args.pairs {
            for is_long in target_order(2, round).into_iter().map(|at| at == 1) {
                // The load goes on meanwhile, because compactions would catch up during a pause.
                while is_long && !urgent.is_idle() {
                    load::run(next_puts().await?).await?;
                }
                let (writes, reads) = (next_puts().await?, self.load(&cluster, gets.case, round).await?);
                let both = futures::future::try_join(run_and_log(writes), run_and_log(reads));
                let (written, read) = tokio::select! {
                    biased;
                    measured = both => measured?,
                    error = urgent.run(&client), if !is_long => return Err(failed("put of P0", &url, error)),
                };
                puts.push(is_long, written);
                gets.push(is_long, read);
            }
        }
        let text = format!(
            "{}\nBeside them, linearizable gets had {} of their p50, and {} of their p99.\n{}",
            render(std::slice::from_ref(&puts)),
            gets.ratio(|run| run.latency.p50_us.into()),
            gets.ratio(|run| run.latency.p99_us.into()),
            urgent.summary(),
        );
        Ok((vec![puts, gets], text))
    }
}

#[derive(Default)]
struct UrgentWriter {
    last_write: Option<Instant>,
    behind_long: Latencies,
    behind_short: Latencies,
}

impl UrgentWriter {
    fn is_idle(&self) -> bool {
        self.last_write.is_none_or(|at| at.elapsed() > P0_IDLE_TIME)
    }

    /// Writes until an error. The first write meets the load, and ends long entries before the window begins.
    async fn run(&mut self, client: &Client) -> holdfast_client::Error {
        let client = client.with_priority(Priority::P0);
        loop {
            tokio::time::sleep(WARM_UP * 2 / 3).await;
            let latencies = if self.is_idle() { &mut self.behind_long } else { &mut self.behind_short };
            let sent = self.last_write.insert(Instant::now());
            match client.put("urgent", "").await {
                Ok(_) => latencies.push(sent.elapsed()),
                Err(error) => return error,
            }
        }
    }

    fn summary(self) -> String {
        let line = |(entries, latencies): (&str, Latencies)| {
            let (count, times) = (latencies.len(), latencies.percentiles());
            let [median, longest] = [times.p50_us, times.max_us].map(|us| f64::from(us) / 1e3);
            format!("{count} puts of P0 behind {entries} entries took {median:.0} ms (p50), at most {longest:.0} ms.\n")
        };
        [("long", self.behind_long), ("short", self.behind_short)].map(line).concat()
    }
}

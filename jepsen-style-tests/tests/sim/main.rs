//! The simulator: `make sim SEEDS=50`, or `make sim SEED=1234` to replay one seed with its trace.
//!
//! HOLDFAST_SIM_SEED sets the first seed, HOLDFAST_SIM_SEEDS their number.

#![cfg(madsim)]

mod campaign;
mod determinism;
#[cfg(feature = "mutants")]
mod mutants;
mod scenarios;

use std::time::Duration;

use holdfast_jepsen::testbed::sim;

const SCENARIO_TIMEOUT: Duration = Duration::from_secs(600);

fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, not a number")),
        Err(_) => default,
    }
}

fn under_many_seeds<F, Fut>(scenario: F)
where
    F: Fn(sim::Trace) -> Fut + Copy + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    let first = number("HOLDFAST_SIM_SEED", 1);
    let seeds = number("HOLDFAST_SIM_SEEDS", 5);
    for seed in first..first + seeds {
        let trace = sim::run(seed, SCENARIO_TIMEOUT, scenario);
        println!("seed {seed}: {}", trace.tail(1).trim());
        if seeds == 1 {
            println!("{}", trace.text());
        }
    }
}

//! Command line of the Kubernetes benchmark.

use std::time::Duration;

use clap::value_parser;
use serde::Serialize;

use crate::bench::args::BenchSetup;

#[derive(clap::Args, Clone)]
pub struct KubernetesArgs {
    /// Nodes, each with a Lease object
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u32).range(1..=100_000))]
    pub nodes: u32,
    /// Seconds between two renewals of a node's Lease
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=600))]
    pub renew_seconds: u32,
    /// Pods created per second; each is updated three times, with an Event each time, and deleted after two seconds
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(0..=1_000))]
    pub pods_per_second: u32,
    /// Pods that exist from the start and are returned by lists
    #[arg(long, default_value_t = 50_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub pods: u32,
    /// Size of a pod in bytes
    #[arg(long, default_value_t = 2_048, value_parser = value_parser!(u32).range(8..=1_000_000))]
    pub pod_bytes: u32,
    /// Watches: three each on all Leases, pods and Events, the others on the pods of one namespace
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(9..=10_000))]
    pub watches: u32,
    /// Seconds between two lists of all pods
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=600))]
    pub list_seconds: u32,
    /// Objects in a page of a list
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u32).range(1..=100_000))]
    pub page: u32,
    /// Measured seconds of each run at the fixed rate; half of it in the search for the highest rate
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(2..=600))]
    pub seconds: u32,
    /// Seconds of the same load before each measured window; at least the lifetime of a pod
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(2..=600))]
    pub warm_up: u32,
    /// Runs at the fixed rate, for each server
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    pub rounds: u32,
    /// Maximum p99 of all writes in milliseconds for a rate to count as sustained; no request may fail either
    #[arg(long, default_value_t = 250, value_parser = value_parser!(u32).range(1..=60_000))]
    pub limit_ms: u32,
    /// Leave out the search for the highest rate
    #[arg(long)]
    pub no_maximum: bool,
    #[command(flatten)]
    pub setup: BenchSetup,
}

/// Number and size of the objects, and how often they change.
#[derive(Clone, Debug, Serialize)]
pub struct KubernetesPlan {
    pub nodes: u32,
    pub renew_interval: Duration,
    pub pods_per_second: u32,
    pub pods: u32,
    pub pod_bytes: u32,
    pub watches: u32,
    pub list_interval: Duration,
    pub page: u32,
    pub warm_up: Duration,
    pub window: Duration,
    pub rounds: u32,
    pub limit: Duration,
}

impl KubernetesPlan {
    /// Each pod is created, updated three times and deleted, and each update comes with an Event.
    pub fn writes_per_second(&self) -> f64 {
        f64::from(self.nodes) / self.renew_interval.as_secs_f64() + f64::from(self.pods_per_second) * 8.0
    }
}

impl KubernetesArgs {
    pub fn plan(&self) -> KubernetesPlan {
        let seconds = |count: u32| Duration::from_secs(count.into());
        KubernetesPlan {
            nodes: self.nodes,
            renew_interval: seconds(self.renew_seconds),
            pods_per_second: self.pods_per_second,
            pods: self.pods,
            pod_bytes: self.pod_bytes,
            watches: self.watches,
            list_interval: seconds(self.list_seconds),
            page: self.page,
            warm_up: seconds(self.warm_up),
            window: seconds(self.seconds),
            rounds: self.rounds,
            limit: Duration::from_millis(self.limit_ms.into()),
        }
    }

    /// Repeats this benchmark. Has no paths, which are specific to the machine.
    pub fn command(&self) -> String {
        let options = [
            ("nodes", self.nodes),
            ("renew-seconds", self.renew_seconds),
            ("pods-per-second", self.pods_per_second),
            ("pods", self.pods),
            ("pod-bytes", self.pod_bytes),
            ("watches", self.watches),
            ("list-seconds", self.list_seconds),
            ("page", self.page),
            ("seconds", self.seconds),
            ("warm-up", self.warm_up),
            ("rounds", self.rounds),
            ("limit-ms", self.limit_ms),
        ];
        let options: Vec<_> = options.iter().map(|(name, value)| format!("--{name} {value}")).collect();
        let no_maximum = if self.no_maximum { " --no-maximum" } else { "" };
        format!("make bench BENCH='kubernetes {}{no_maximum} {}'", options.join(" "), self.setup.options())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::bench::args::{BenchCommand, Cli};

    fn parse(line: &str) -> KubernetesArgs {
        let words = std::iter::once("bench").chain(line.split_whitespace());
        match Cli::try_parse_from(words).expect("a valid line").command {
            Some(BenchCommand::Kubernetes(args)) => args,
            Some(_) | None => panic!("another benchmark"),
        }
    }

    #[test]
    fn printed_command_reproduces_args_without_paths() {
        let args = parse("kubernetes --nodes 7 --no-maximum --limit-ms 9 --seed 5 --only etcd --folder somewhere");
        let command = args.command();
        let again = parse(command.trim_start_matches("make bench BENCH='").trim_end_matches('\''));
        assert_eq!((again.command(), again.nodes, again.no_maximum), (command.clone(), 7, true));
        assert!(!command.contains("somewhere"));
    }

    #[test]
    fn options_of_other_benchmark_are_rejected() {
        assert!(Cli::try_parse_from(["bench", "--quick", "kubernetes"]).is_err());
    }

    #[test]
    fn write_rate_includes_leases_pods_and_events() {
        assert!((parse("kubernetes").plan().writes_per_second() - 660.0).abs() < 0.1);
    }
}

//! Command-line arguments of `jepsen corruption`.

use std::path::PathBuf;

use super::scenario::Scenario;

/// Damages files of running and stopped members, and checks that the cluster repairs itself
#[derive(clap::Args, Clone)]
pub struct CorruptionArgs {
    /// Rounds of each kind of damage [default: until --minutes have passed]
    #[arg(long, required_unless_present = "minutes")]
    pub rounds: Option<usize>,
    /// Duration; the last round is finished
    #[arg(long)]
    pub minutes: Option<u64>,
    /// The first round's seed, which determines what is damaged
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Kinds of damage [default: all]
    #[arg(long = "damage", value_delimiter = ',', value_name = "DAMAGE")]
    pub scenarios: Vec<Scenario>,
    /// Members of the cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=7))]
    pub members: u8,
    /// Random data in the state, beside the known keys
    #[arg(long, default_value_t = 0, value_name = "MIB")]
    pub state_mib: u64,
    /// The holdfast binary [default: the one beside this program]
    #[arg(long, value_name = "FILE")]
    pub holdfast: Option<PathBuf>,
    /// Append each round's result to this file, which runs with other seeds may share
    #[arg(long, value_name = "FILE.jsonl")]
    pub record: Option<PathBuf>,
    /// Keep the data and logs of clusters whose round ended wrongly
    #[arg(long)]
    pub keep: bool,
}

//! The probes that runs have reached, over several tests and processes.
//!
//! HOLDFAST_SIM_PROBES names a file. Each run adds a line with the names of its probes.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write as _;

use holdfast_base::env::probe::Probe;

const VARIABLE: &str = "HOLDFAST_SIM_PROBES";

pub(super) fn append(probes: &BTreeMap<Probe, u64>) {
    let Some(path) = std::env::var_os(VARIABLE) else { return };
    let names: Vec<_> = probes.keys().map(|probe| format!("{probe:?}")).collect();
    let mut file = OpenOptions::new().create(true).append(true).open(path).expect("the file of probes opens");
    // In one write, because other runs append too.
    file.write_all((names.join(" ") + "\n").as_bytes()).expect("the file of probes is written");
}

/// The probes that no run in the file has reached.
pub fn missing() -> Vec<Probe> {
    let path = std::env::var_os(VARIABLE).unwrap_or_else(|| panic!("{VARIABLE} is not set"));
    let text = fs::read_to_string(path).expect("earlier runs have written the file of probes");
    let is_reached = |probe: &Probe| text.split_whitespace().any(|name| name == format!("{probe:?}"));
    Probe::ALL.iter().copied().filter(|probe| !is_reached(probe)).collect()
}

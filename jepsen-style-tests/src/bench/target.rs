//! The servers to measure: program, version and flags.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;
use serde::Serialize;

use crate::bench::args::BenchSetup;
use crate::bench::error::BenchError;
use crate::bench::host::peer_delay::PeerDelay;
use crate::bench::host::process::output;
use crate::testbed::process::{ProcessClusterSpec, Server};

/// Same for both stores, and more than any run fills.
const QUOTA_BYTES: u64 = 8 * 1024 * 1024 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum BenchKind {
    Holdfast,
    Etcd,
    /// Answers everything and stores nothing: measures the cost of HTTP/2 and the generator.
    Null,
}

impl fmt::Display for BenchKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Holdfast => "holdfast",
            Self::Etcd => "etcd",
            Self::Null => "null",
        })
    }
}

/// Whether to measure the null server too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ceiling {
    Included,
    Omitted,
}

#[derive(Clone, Debug, Serialize)]
pub struct BenchTarget {
    pub kind: BenchKind,
    pub label: String,
    #[serde(skip)]
    pub program: PathBuf,
    /// In addition to those that all contenders get.
    #[serde(skip)]
    pub flags: Vec<String>,
    /// If set, members reach each other through proxies.
    #[serde(skip)]
    pub peer_delay: Option<PeerDelay>,
}

impl BenchTarget {
    /// In the order of the first round. etcd is left out if it is not installed.
    pub fn all(setup: &BenchSetup, ceiling: Ceiling) -> Result<Vec<Self>, BenchError> {
        let mut found = Vec::new();
        for kind in kinds(setup.only, ceiling) {
            match kind {
                BenchKind::Holdfast => found.push(holdfast(setup)?),
                BenchKind::Etcd => match etcd(setup)? {
                    Some(etcd) => found.push(etcd),
                    None if setup.only.is_some() => return Err(no_etcd()),
                    None => eprintln!("bench: {}; measuring without it", no_etcd()),
                },
                BenchKind::Null => {
                    let program = std::env::current_exe().map_err(BenchError::Runtime)?;
                    found.push(Self {
                        kind,
                        label: "null server".to_owned(),
                        program,
                        flags: Vec::new(),
                        peer_delay: None,
                    });
                }
            }
        }
        Ok(found)
    }

    pub fn members(&self) -> usize {
        match self.kind {
            BenchKind::Holdfast | BenchKind::Etcd => 3,
            BenchKind::Null => 1,
        }
    }

    /// Settings not given here keep the server's default.
    pub fn spec(&self, folder: &Path) -> ProcessClusterSpec {
        let server = match self.kind {
            BenchKind::Holdfast | BenchKind::Null => Server::Holdfast,
            BenchKind::Etcd => Server::Etcd,
        };
        let spec = ProcessClusterSpec::of(server, self.members()).program(self.program.clone());
        let mut spec = spec.flag("--quota-backend-bytes", QUOTA_BYTES);
        spec.flags.extend_from_slice(&self.flags);
        spec.folder = Some(folder.to_owned());
        spec
    }
}

/// A quota for a state of this size.
pub fn large_state_flags(mib: u64) -> String {
    let quota = (4 * mib + 8192) << 20;
    format!("--quota-backend-bytes={quota}")
}

fn kinds(only: Option<BenchKind>, ceiling: Ceiling) -> Vec<BenchKind> {
    let mut kinds = only.map_or_else(|| vec![BenchKind::Holdfast, BenchKind::Etcd], |only| vec![only]);
    if ceiling == Ceiling::Included && !kinds.contains(&BenchKind::Null) {
        kinds.push(BenchKind::Null);
    }
    kinds
}

pub fn holdfast(setup: &BenchSetup) -> Result<BenchTarget, BenchError> {
    let beside = || Some(std::env::current_exe().ok()?.with_file_name("holdfast"));
    let program = setup.holdfast.clone().or_else(beside).filter(|program| program.is_file());
    let hint = "build it (cargo build --release --workspace --bins), or name it with --holdfast";
    let missing = || BenchError::NoServer { what: "a holdfast binary that runs", hint };
    let program = program.ok_or_else(missing)?;
    let text = output(Command::new(&program).arg("--version")).ok_or_else(missing)?;
    let named = |line: &&str| line.to_ascii_lowercase().contains("holdfast");
    let line = text.lines().find(named).unwrap_or("");
    let version = line.split(|c: char| c.is_whitespace() || c == ',').find(|word| is_version(word)).unwrap_or("");
    Ok(BenchTarget {
        kind: BenchKind::Holdfast,
        label: format!("Holdfast {version}").trim_end().to_owned(),
        program,
        flags: Vec::new(),
        peer_delay: None,
    })
}

fn is_version(word: &str) -> bool {
    word.contains('.') && word.starts_with(|c: char| c.is_ascii_digit())
}

fn no_etcd() -> BenchError {
    let hint = "run `make peers`, or set --etcd";
    BenchError::NoServer { what: "an etcd binary", hint }
}

/// `--etcd`, or else the newest one found.
fn etcd(setup: &BenchSetup) -> Result<Option<BenchTarget>, BenchError> {
    let found = match &setup.etcd {
        Some(program) if is_script(program) => return Err(BenchError::Wrapper { path: program.clone() }),
        Some(program) => Some((etcd_version(program).ok_or_else(no_etcd)?, program.clone())),
        None => etcds().into_iter().max_by_key(|(version, _)| numbers(version)),
    };
    Ok(found.map(|(version, program)| BenchTarget {
        kind: BenchKind::Etcd,
        label: format!("etcd {version}"),
        program,
        flags: Vec::new(),
        peer_delay: None,
    }))
}

pub(crate) fn etcds() -> Vec<(String, PathBuf)> {
    let programs = etcd_candidates().into_iter().filter(|program| program.is_file() && !is_script(program));
    programs.filter_map(|program| Some((etcd_version(&program)?, program))).collect()
}

/// Output directory of `make peers`.
const PEERS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/peers");

fn etcd_candidates() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut programs: Vec<_> = std::env::split_paths(&path).map(|folder| folder.join("etcd")).collect();
    programs.extend(["etcd", "3.5/etcd"].map(|program| Path::new(PEERS_DIR).join(program)));
    programs
}

/// Rejected, as CPU time and kill would apply to the script and not to the server.
fn is_script(program: &Path) -> bool {
    let mut start = [0; 2];
    File::open(program).is_ok_and(|mut file| file.read_exact(&mut start).is_ok() && start == *b"#!")
}

pub(crate) fn etcd_version(program: &Path) -> Option<String> {
    let text = output(Command::new(program).arg("--version"))?;
    text.lines().find_map(|line| line.strip_prefix("etcd Version: ")).map(|version| version.trim().to_owned())
}

/// For comparison: 3.10 is newer than 3.9.
pub(crate) fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_version_is_chosen_numerically() {
        let newest = ["3.9.1", "3.10.0-rc.0", "3.4.23"].into_iter().max_by_key(|version| numbers(version));
        assert_eq!(newest, Some("3.10.0-rc.0"));
    }

    #[test]
    fn null_server_can_be_omitted() {
        let stores = [BenchKind::Holdfast, BenchKind::Etcd];
        assert_eq!(kinds(None, Ceiling::Omitted), stores);
        assert_eq!(kinds(None, Ceiling::Included), [stores[0], stores[1], BenchKind::Null]);
        assert_eq!(kinds(Some(BenchKind::Etcd), Ceiling::Omitted), [BenchKind::Etcd]);
        assert_eq!(kinds(Some(BenchKind::Null), Ceiling::Included), [BenchKind::Null]);
    }

    #[test]
    fn wrapper_script_is_detected() {
        let folder = tempfile::tempdir().expect("a folder");
        let script = folder.path().join("etcd");
        std::fs::write(&script, "#!/bin/sh\n").expect("written");
        assert!(is_script(&script));
        assert!(!is_script(&std::env::current_exe().expect("this test")));
    }
}

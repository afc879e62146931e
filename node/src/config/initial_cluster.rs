//! How an empty member finds the others: `--join`, or `--initial-cluster` with the first members by name and peer URL.

use std::collections::BTreeMap;

use super::resolve::FlagReader;
use super::values::{InvalidValue, expected};
use super::{ConfigError, urls};

const EXPECTED_FORMAT: &str = "members like n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380";

/// Whether `--initial-cluster` and `--initial-advertise-peer-urls` must be right. As in etcd, they have no effect on a
/// member that has data: the member list is in the data, and these flags are often outdated or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InitialFlags {
    Required,
    Ignored,
}

/// The initial members by name, with their peer URLs. By default this member alone.
pub(super) fn members(
    reader: &FlagReader<'_>,
    name: &str,
    advertised: &[String],
    initial_flags: InitialFlags,
) -> Result<BTreeMap<String, Vec<String>>, ConfigError> {
    let alone = || BTreeMap::from([(name.to_owned(), advertised.to_vec())]);
    let Some(given) = reader.sources.get("initial-cluster") else { return Ok(alone()) };
    let members = reader.parse("initial-cluster", given, parse);
    match initial_flags {
        // Outdated members still help to find the others.
        InitialFlags::Ignored => Ok(members.unwrap_or_else(|_| alone())),
        InitialFlags::Required => {
            let members = members?;
            check_own(&members, name, advertised).map_err(ConfigError::Conflict)?;
            Ok(members)
        }
    }
}

/// Sorted. Empty without `--join`.
pub(super) fn join_urls(reader: &FlagReader<'_>) -> Result<Vec<String>, ConfigError> {
    let Some(given) = reader.sources.get("join") else { return Ok(Vec::new()) };
    if let Some(other) = ["initial-cluster", "initial-cluster-state"].iter().find(|it| reader.sources.get(it).is_some())
    {
        return Err(ConfigError::Conflict(format!("--join conflicts with --{other}; remove --{other}")));
    }
    let mut urls = reader.parse("join", given, |text| urls::advertise(text, urls::Callers::Peers))?;
    urls.sort();
    Ok(urls)
}

/// A name may occur more than once: the member then has several URLs.
pub fn parse(text: &str) -> Result<BTreeMap<String, Vec<String>>, InvalidValue> {
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let Some((name, url)) = part.split_once('=').filter(|(name, _)| !name.is_empty()) else {
            return expected(format!("{EXPECTED_FORMAT}; {part:?} has no name"));
        };
        let url = urls::advertise(url, urls::Callers::Peers)?.remove(0);
        if let Some((other, _)) = members.iter().find(|(_, urls)| urls.contains(&url)) {
            return expected(format!("each URL once; {url:?} belongs to {other} and {name}"));
        }
        members.entry(name.to_owned()).or_default().push(url);
    }
    if members.is_empty() { expected(EXPECTED_FORMAT) } else { Ok(members) }
}

/// This member must be in the list, with the peer URLs that it advertises.
pub fn check_own(members: &BTreeMap<String, Vec<String>>, name: &str, advertised: &[String]) -> Result<(), String> {
    let Some(listed) = members.get(name) else {
        let names: Vec<&str> = members.keys().map(String::as_str).collect();
        return Err(format!(
            "--initial-cluster has no member {name:?}: it has {}; add it, or correct --name",
            names.join(", ")
        ));
    };
    let (mut listed, mut advertised) = (listed.clone(), advertised.to_vec());
    listed.sort();
    advertised.sort();
    if listed != advertised {
        return Err(format!(
            "peer URL mismatch: --initial-cluster has {name} at {}, --initial-advertise-peer-urls is {}",
            listed.join(","),
            advertised.join(",")
        ));
    }
    Ok(())
}

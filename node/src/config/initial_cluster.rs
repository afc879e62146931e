//! How an empty member finds the others: `--join`, or `--initial-cluster` with the first members by name and peer URL.

use std::collections::BTreeMap;

use super::flags::{ClusterFlags, Flags};
use super::values::{InvalidValue, expected, split_list};
use super::{ConfigError, Sources, urls};
use crate::node::settings::ClusterState;

const EXPECTED_FORMAT: &str = "members like n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380";

/// Whether `--initial-cluster` and `--initial-advertise-peer-urls` must be right. As in etcd, they have no effect on a
/// member that has data: the member list is in the data, and these flags are often outdated or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InitialFlags {
    Required,
    Ignored,
}

/// The initial members by name, with their peer URLs: by default this member alone, and none with `--join`.
pub(super) fn members(
    flags: &Flags,
    sources: &Sources,
    advertised: &[String],
    initial_flags: InitialFlags,
) -> Result<(BTreeMap<String, Vec<String>>, ClusterState), ConfigError> {
    if flags.cluster.join.is_some() {
        return Ok((BTreeMap::new(), ClusterState::Existing));
    }
    let name = &flags.member.name;
    let state = flags.cluster.initial_cluster_state;
    let alone = || BTreeMap::from([(name.clone(), advertised.to_vec())]);
    let Some(given) = &flags.cluster.initial_cluster else { return Ok((alone(), state)) };
    let members = parse(given).map_err(|expected| sources.invalid("initial-cluster", expected));
    match initial_flags {
        // Outdated members still help to find the others.
        InitialFlags::Ignored => Ok((members.unwrap_or_else(|_| alone()), state)),
        InitialFlags::Required => {
            let members = members?;
            check_own(&members, name, advertised).map_err(ConfigError::Conflict)?;
            Ok((members, state))
        }
    }
}

pub(super) fn token(text: &str) -> Result<String, InvalidValue> {
    if text.is_empty() { expected("a word that no other cluster nearby uses") } else { Ok(text.to_owned()) }
}

pub(super) fn state(text: &str) -> Result<ClusterState, InvalidValue> {
    match text {
        "new" => Ok(ClusterState::New),
        "existing" => Ok(ClusterState::Existing),
        _ => expected("new or existing"),
    }
}

/// Sorted. Empty without `--join`.
pub(super) fn join_urls(flags: &ClusterFlags, sources: &Sources) -> Result<Vec<String>, ConfigError> {
    let Some(mut urls) = flags.join.clone() else { return Ok(Vec::new()) };
    if let Some(other) = ["initial-cluster", "initial-cluster-state"].iter().find(|it| sources.get(it).is_some()) {
        return Err(ConfigError::Conflict(format!("--join conflicts with --{other}; remove --{other}")));
    }
    urls.sort();
    Ok(urls)
}

/// A name may occur more than once: the member then has several URLs.
pub fn parse(text: &str) -> Result<BTreeMap<String, Vec<String>>, InvalidValue> {
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for part in split_list(text) {
        let Some((name, url)) = part.split_once('=').filter(|(name, _)| !name.is_empty()) else {
            return expected(format!("{EXPECTED_FORMAT}; {part:?} has no name"));
        };
        let url = urls::reachable_peers(url)?.remove(0);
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

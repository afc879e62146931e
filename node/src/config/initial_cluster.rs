//! `--initial-cluster`: the first members, by name and peer URL.

use std::collections::BTreeMap;

use super::urls;
use super::values::{InvalidValue, expected};

const EXPECTED_FORMAT: &str = "members like n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380";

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

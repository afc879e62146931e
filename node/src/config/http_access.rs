//! Access control over HTTP: allowed origins and host names.

use super::values::{InvalidValue, expected, split_list};
use crate::gateway::AllowList;

/// An empty list is the default. In etcd it allows everyone, so that an unset variable would open the member.
fn parse_allow_list(text: &str, is_good: impl Fn(&str) -> bool, wanted: &str) -> Result<AllowList, InvalidValue> {
    let names: Vec<&str> = split_list(text).collect();
    if names.is_empty() {
        return Ok(AllowList::Unset);
    }
    if names.contains(&"*") {
        return Ok(AllowList::Everyone);
    }
    match names.iter().find(|name| !is_good(name)) {
        Some(name) => expected(format!("{wanted}, separated by commas; invalid: {name:?}")),
        None => Ok(AllowList::Only(names.into_iter().map(str::to_ascii_lowercase).collect())),
    }
}

/// Parses origins as sent by browsers: a scheme, a host, and a port if it is not the scheme's default.
pub fn origins(text: &str) -> Result<AllowList, InvalidValue> {
    let is_origin = |name: &str| {
        name.split_once("://")
            .is_some_and(|(scheme, host)| !scheme.is_empty() && !host.is_empty() && !host.contains('/'))
    };
    parse_allow_list(text, is_origin, "* or origins like https://console.example")
}

/// Parses host names without ports.
pub fn hosts(text: &str) -> Result<AllowList, InvalidValue> {
    let is_host =
        |name: &str| !name.contains('/') && (!name.contains(':') || name.parse::<std::net::Ipv6Addr>().is_ok());
    parse_allow_list(text, is_host, "* or host names without ports like db.example")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only(names: &[&str]) -> Result<AllowList, InvalidValue> {
        Ok(AllowList::Only(names.iter().map(|name| (*name).to_owned()).collect()))
    }

    #[test]
    fn only_a_star_allows_everyone() {
        for text in ["*", "https://a.b,*"] {
            assert_eq!(origins(text), Ok(AllowList::Everyone), "{text:?}");
        }
        assert_eq!(hosts("*"), Ok(AllowList::Everyone));
        assert_eq!((origins(""), hosts(" ")), (Ok(AllowList::Unset), Ok(AllowList::Unset)));
    }

    #[test]
    fn every_name_in_a_list_is_validated() {
        assert_eq!(origins("https://a.b, http://c:8080"), only(&["https://a.b", "http://c:8080"]));
        assert_eq!(hosts("localhost,::1,10.0.0.1"), only(&["localhost", "::1", "10.0.0.1"]));
        for text in ["a.b", "https://a.b/path", "https://"] {
            assert!(origins(text).is_err(), "{text:?}");
        }
        for text in ["localhost:2379", "http://localhost"] {
            assert!(hosts(text).is_err(), "{text:?}");
        }
    }
}

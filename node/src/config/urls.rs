//! Listen URLs and advertised URLs.

use std::net::IpAddr;

use holdfast_base::types::unix_socket_path;
use holdfast_proto::text::{Endpoint, Transport, parse_endpoint};

use super::values::{InvalidValue, expected, split_list};

pub const LOCAL_PEER: &str = "http://localhost:2380";
const LISTEN: &str = "URLs like http://127.0.0.1:2379, separated by commas: an IP address or localhost, and a port";
const ADVERTISE: &str = "URLs like http://node-1.example:2380, separated by commas: a host and a port";

/// Who connects to a URL. Members reach each other over TCP only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    Clients,
    Peers,
}

/// Parses one URL, and returns it in its usual spelling.
fn parse_url(url: &str, callers: Callers) -> Result<String, String> {
    let endpoint = parse_endpoint(url.trim_end_matches('/'))?;
    match endpoint {
        Endpoint { has_tls: None, .. } => Err(format!("{url:?} has no http:// or https://")),
        Endpoint { transport: Transport::Tcp { port: None, .. }, .. } => Err(format!("{url:?} has no port")),
        Endpoint { transport: Transport::Unix { .. }, .. } if callers == Callers::Peers => {
            Err(format!("{url:?} is only for clients"))
        }
        _ => Ok(endpoint.to_string()),
    }
}

/// `None` for a Unix socket.
fn host(url: &str) -> Option<String> {
    match parse_endpoint(url).ok()?.transport {
        Transport::Tcp { host, .. } => Some(host),
        Transport::Unix { .. } => None,
    }
}

/// Parses listen URLs. Host names are rejected, as in etcd: a name could resolve to several addresses, or change.
pub fn listen(callers: Callers) -> impl Fn(&str) -> Result<Vec<String>, InvalidValue> + Clone {
    move |text| {
        let urls = parse_list(text, callers, LISTEN)?;
        let mut hosts = urls.iter().filter_map(|url| host(url));
        match hosts.find(|host| host != "localhost" && host.parse::<IpAddr>().is_err()) {
            Some(name) => expected(format!("{LISTEN}; {name:?} is a name")),
            None => Ok(urls),
        }
    }
}

/// Accepts 0.0.0.0, as etcd does: many containers are started with it.
pub fn advertised(callers: Callers) -> impl Fn(&str) -> Result<Vec<String>, InvalidValue> + Clone {
    move |text| parse_list(text, callers, ADVERTISE)
}

pub fn reachable_peers(text: &str) -> Result<Vec<String>, InvalidValue> {
    reachable(parse_list(text, Callers::Peers, ADVERTISE)?)
}

pub fn reachable(urls: Vec<String>) -> Result<Vec<String>, InvalidValue> {
    match unreachable(&urls) {
        Some(url) => expected(format!("{ADVERTISE}; others cannot reach {url:?}")),
        None => Ok(urls),
    }
}

fn parse_list(text: &str, callers: Callers, wanted: &str) -> Result<Vec<String>, InvalidValue> {
    let mut urls = Vec::new();
    for url in split_list(text) {
        let url = parse_url(url, callers).or_else(|why| expected(format!("{wanted}; {why}")))?;
        if urls.contains(&url) {
            return expected(format!("each URL once; {url:?} is there twice"));
        }
        urls.push(url);
    }
    if urls.is_empty() { expected(wanted) } else { Ok(urls) }
}

/// The first URL with an unspecified address (0.0.0.0, ::), which others cannot reach.
pub fn unreachable(urls: &[String]) -> Option<&String> {
    let is_any = |host: &str| host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    urls.iter().find(|url| host(url).is_some_and(|host| is_any(&host)))
}

/// The listen URLs, if others can use them: not with an unspecified address. Unix sockets only if there is no other.
pub fn default_advertised(listen: &[String]) -> Option<Vec<String>> {
    let tcp: Vec<_> = listen.iter().filter(|url| unix_socket_path(url).is_none()).cloned().collect();
    Some(if tcp.is_empty() { listen.to_vec() } else { tcp }).filter(|urls| unreachable(urls).is_none())
}

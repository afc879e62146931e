//! Listen URLs and advertised URLs.

use std::net::IpAddr;

use holdfast_base::types::unix_socket_path;

use super::values::{InvalidValue, expected};

const LISTEN: &str = "URLs like http://127.0.0.1:2379, separated by commas: an IP address or localhost, and a port";
const ADVERTISE: &str = "URLs like http://node-1.example:2380, separated by commas: a host and a port";

/// Who connects to a URL. Members reach each other over TCP only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    Clients,
    Peers,
}

struct Address {
    host: String,
}

/// Parses one URL. `Err` contains what is wrong with it and what is expected.
fn address(url: &str, wanted: &str) -> Result<Address, InvalidValue> {
    let wrong = |why: &str| InvalidValue(format!("{wanted}; {url:?} {why}"));
    let uri: http::Uri = url.parse().map_err(|_| wrong("is not a URL"))?;
    match uri.scheme_str() {
        Some("http" | "https") => {}
        _ => return Err(wrong("has no http:// or https://")),
    }
    if uri.path() != "/" || uri.query().is_some() {
        return Err(wrong("has a path"));
    }
    let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(|| wrong("has no host"))?;
    if uri.port_u16().is_none() {
        return Err(wrong("has no port"));
    }
    Ok(Address { host: host.trim_start_matches('[').trim_end_matches(']').to_owned() })
}

/// The URLs of a list; empty if none were given.
fn split_urls(text: &str) -> Vec<String> {
    text.split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(|part| part.trim_end_matches('/').to_owned())
        .collect()
}

/// The URLs that need a host and a port: all but the Unix sockets of clients.
fn tcp_urls(urls: &[String], callers: Callers) -> Result<Vec<&String>, InvalidValue> {
    let (unix, tcp): (Vec<_>, Vec<_>) = urls.iter().partition(|url| unix_socket_path(url).is_some());
    match unix.first() {
        Some(url) if callers == Callers::Peers => expected(format!("http:// or https://; {url:?} is only for clients")),
        _ => Ok(tcp),
    }
}

fn reject_duplicates(urls: &[String]) -> Result<(), InvalidValue> {
    match urls.iter().enumerate().find(|(i, url)| urls[..*i].contains(url)) {
        Some((_, url)) => expected(format!("each URL once; {url:?} is there twice")),
        None => Ok(()),
    }
}

/// Parses listen URLs. Host names are rejected, as in etcd: a name could resolve to several addresses, or change.
pub fn listen(text: &str, callers: Callers) -> Result<Vec<String>, InvalidValue> {
    let urls = split_urls(text);
    if urls.is_empty() {
        return expected(LISTEN);
    }
    for url in tcp_urls(&urls, callers)? {
        let host = address(url, LISTEN)?.host;
        if host != "localhost" && host.parse::<IpAddr>().is_err() {
            return expected(format!("{LISTEN}; {host:?} is a name"));
        }
    }
    reject_duplicates(&urls)?;
    Ok(urls)
}

pub fn advertise(text: &str, callers: Callers) -> Result<Vec<String>, InvalidValue> {
    let urls = advertise_any(text, callers)?;
    match unreachable(&urls) {
        Some(url) => expected(format!("{ADVERTISE}; others cannot reach {url:?}")),
        None => Ok(urls),
    }
}

/// Like [`advertise`], but accepts 0.0.0.0, as etcd does: many containers are started with it.
pub fn advertise_any(text: &str, callers: Callers) -> Result<Vec<String>, InvalidValue> {
    let urls = split_urls(text);
    if urls.is_empty() {
        return expected(ADVERTISE);
    }
    for url in tcp_urls(&urls, callers)? {
        address(url, ADVERTISE)?;
    }
    reject_duplicates(&urls)?;
    Ok(urls)
}

/// The first URL with an unspecified address (0.0.0.0, ::), which others cannot reach.
pub fn unreachable(urls: &[String]) -> Option<&String> {
    let is_any = |host: &str| host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    urls.iter().find(|url| address(url, ADVERTISE).is_ok_and(|address| is_any(&address.host)))
}

/// The listen URLs, if others can use them: not with an unspecified address. Unix sockets only if there is no other.
pub fn default_advertised(listen: &[String]) -> Option<Vec<String>> {
    let tcp: Vec<_> = listen.iter().filter(|url| unix_socket_path(url).is_none()).cloned().collect();
    Some(if tcp.is_empty() { listen.to_vec() } else { tcp }).filter(|urls| unreachable(urls).is_none())
}

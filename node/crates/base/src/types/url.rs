//! What the scheme of a URL means: `http`, `https`, `unix` or `unixs`.

pub fn has_tls(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("unixs://")
}

/// Whether only this machine reaches a listener at this URL.
pub fn is_local(url: &str) -> bool {
    let authority = url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/');
    let is_loopback = authority.parse().is_ok_and(|address: std::net::SocketAddr| address.ip().is_loopback());
    is_loopback || authority.starts_with("localhost:") || unix_socket_path(url).is_some()
}

/// As in etcd, `unix:///run/a` is `/run/a`, and `unix://localhost:2379` a file of that name in the working directory.
pub fn unix_socket_path(url: &str) -> Option<&str> {
    url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://"))
}

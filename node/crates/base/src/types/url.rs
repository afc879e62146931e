//! What the scheme of a URL means: `http`, `https`, `unix` or `unixs`.

pub fn has_tls(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("unixs://")
}

/// As in etcd, `unix:///run/a` is `/run/a`, and `unix://localhost:2379` a file of that name in the working directory.
pub fn unix_socket_path(url: &str) -> Option<&str> {
    url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://"))
}

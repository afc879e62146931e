//! Addresses of members.

use std::fmt;

use http::Uri;

/// An address that is well-formed. Callers check what else they need, such as a scheme or a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// `None` if there is no scheme.
    pub has_tls: Option<bool>,
    pub transport: Transport,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transport {
    /// An IPv6 address is without its brackets.
    Tcp {
        host: String,
        port: Option<u16>,
    },
    Unix {
        path: String,
    },
}

/// Parses `HOST[:PORT]`, the same after `http://` or `https://`, `unix://PATH` and `unixs://PATH`. Spaces around it and
/// a last `/` are ignored.
pub fn parse_endpoint(text: &str) -> Result<Endpoint, String> {
    // What precedes `@` may be a password.
    let shown = text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, host)| format!("...@{host}"));
    let wrong = |why: &str| format!("{shown:?} {why}");
    let (scheme, rest) = text.trim().split_once("://").unwrap_or(("", text.trim()));
    let (has_tls, is_unix) = match scheme.to_ascii_lowercase().as_str() {
        "" if rest == text.trim() => (None, false),
        "http" => (Some(false), false),
        "https" => (Some(true), false),
        "unix" => (Some(false), true),
        "unixs" => (Some(true), true),
        _ => return Err(wrong("has no http:// or https://")),
    };
    let transport = match rest {
        "" if is_unix => return Err(wrong("has no path")),
        path if is_unix => Transport::Unix { path: path.to_owned() },
        address => parse_tcp(address.trim_end_matches('/')).map_err(wrong)?,
    };
    Ok(Endpoint { has_tls, transport })
}

fn parse_tcp(address: &str) -> Result<Transport, &'static str> {
    if address.contains(['/', '?', '#']) {
        return Err("has a path");
    }
    if address.contains('@') {
        return Err("has a user");
    }
    if address.is_empty() {
        return Err("has no host");
    }
    let uri: Uri = format!("http://{address}").parse().map_err(|_| "is not a URL")?;
    let host = uri.host().filter(|host| !host.is_empty()).ok_or("has no host")?;
    if uri.port_u16().is_none() && host != address {
        return Err("has no port from 0 to 65535");
    }
    Ok(Transport::Tcp { host: host.trim_matches(['[', ']']).to_owned(), port: uri.port_u16() })
}

impl fmt::Display for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(has_tls) = self.has_tls {
            let scheme = if matches!(self.transport, Transport::Unix { .. }) { "unix" } else { "http" };
            write!(out, "{scheme}{}://", if has_tls { "s" } else { "" })?;
        }
        match &self.transport {
            Transport::Unix { path } => out.write_str(path),
            Transport::Tcp { host, port } => {
                if host.contains(':') { write!(out, "[{host}]") } else { out.write_str(host) }?;
                port.map_or(Ok(()), |port| write!(out, ":{port}"))
            }
        }
    }
}

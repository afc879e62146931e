//! Specification of a cluster of processes.

use holdfast_client::Tls;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Holdfast,
    Etcd,
}

#[derive(Clone, Debug)]
pub struct ProcessClusterSpec {
    pub server: Server,
    /// Of each node. For etcd only their number matters.
    pub zones: Vec<String>,
    /// Overrides the default program.
    pub program: Option<PathBuf>,
    pub client_scheme: Scheme,
    pub peer_scheme: Scheme,
    pub peer_hosts: PeerHosts,
    pub proxy_mode: ProxyMode,
    /// For the testbed's own clients.
    pub tls: Option<Tls>,
    /// For every node.
    pub flags: Vec<String>,
    /// For data and logs. It must exist, and it outlasts the cluster. By default, the cluster has a temporary folder.
    pub folder: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    Direct,
    /// On every link between nodes ([`super::Links`]). The seed determines the jitter.
    ProxiedPeers {
        seed: u64,
    },
    /// Also on every link to clients.
    Proxied {
        seed: u64,
    },
}

/// In peer URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerHosts {
    Addresses,
    /// The test must make the nodes resolve [`super::ProcessCluster::peer_hosts`].
    Names,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Http,
    Https,
}

impl std::fmt::Display for Scheme {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Http => "http",
            Self::Https => "https",
        })
    }
}

const ZONES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

impl ProcessClusterSpec {
    /// Each node in its own zone.
    pub fn of(server: Server, nodes: usize) -> Self {
        let zones = ZONES.iter().cycle().take(nodes).map(|zone| (*zone).to_owned()).collect();
        let (client_scheme, peer_scheme) = (Scheme::Http, Scheme::Http);
        Self {
            server,
            zones,
            client_scheme,
            peer_scheme,
            peer_hosts: PeerHosts::Addresses,
            proxy_mode: ProxyMode::Direct,
            tls: None,
            program: None,
            flags: Vec::new(),
            folder: None,
        }
    }

    pub fn holdfast(nodes: usize) -> Self {
        Self::of(Server::Holdfast, nodes)
    }

    pub fn etcd(nodes: usize) -> Self {
        Self::of(Server::Etcd, nodes)
    }

    /// Holdfast, unless `HOLDFAST_JEPSEN_SERVER=etcd`.
    ///
    /// # Panics
    /// If the variable has another value.
    pub fn from_env(nodes: usize) -> Self {
        match std::env::var("HOLDFAST_JEPSEN_SERVER").as_deref() {
            Err(_) | Ok("holdfast") => Self::holdfast(nodes),
            Ok("etcd") => Self::etcd(nodes),
            Ok(other) => panic!("invalid HOLDFAST_JEPSEN_SERVER: {other:?}; use holdfast or etcd"),
        }
    }

    #[must_use]
    pub fn zones(mut self, zones: &[&str]) -> Self {
        self.zones = zones.iter().map(|zone| (*zone).to_owned()).collect();
        self
    }

    /// `tls` is for the testbed's own clients. The test must set the server's flags.
    #[must_use]
    pub fn https_for_clients(mut self, tls: Tls) -> Self {
        self.client_scheme = Scheme::Https;
        self.tls = Some(tls);
        self
    }

    /// The test must set the server's flags.
    #[must_use]
    pub fn https_for_peers(mut self) -> Self {
        self.peer_scheme = Scheme::Https;
        self
    }

    #[must_use]
    pub fn named_peers(mut self) -> Self {
        self.peer_hosts = PeerHosts::Names;
        self
    }

    #[must_use]
    pub fn proxied_peers(mut self, seed: u64) -> Self {
        self.proxy_mode = ProxyMode::ProxiedPeers { seed };
        self
    }

    /// Also on every link to clients.
    #[must_use]
    pub fn proxied(mut self, seed: u64) -> Self {
        self.proxy_mode = ProxyMode::Proxied { seed };
        self
    }

    #[must_use]
    pub fn program(mut self, program: PathBuf) -> Self {
        self.program = Some(program);
        self
    }

    #[must_use]
    pub fn flag(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.flags.push(format!("{name}={value}"));
        self
    }
}

//! The names and addresses of a simulated cluster, which differ between the clusters of one simulation.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use holdfast_node::net::{self, Dialer};

use crate::testbed::NodeIndex;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

/// From 0. A simulation of one cluster has only the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Region(pub usize);

impl Region {
    pub(super) fn address(self, node: NodeIndex) -> IpAddr {
        let byte = |number| u8::try_from(number).expect("fewer than 255 regions and nodes");
        IpAddr::V4(Ipv4Addr::new(10, 0, byte(self.0), byte(node + 1)))
    }

    pub fn node_name(self, node: NodeIndex) -> String {
        if self == Self::default() { format!("n{}", node + 1) } else { format!("{self}-n{}", node + 1) }
    }

    pub fn client_url(self, node: NodeIndex) -> String {
        format!("http://{}:{CLIENT_PORT}", self.address(node))
    }

    pub fn peer_url(self, node: NodeIndex) -> String {
        format!("http://{}:{PEER_PORT}", self.address(node))
    }

    pub fn archive_url(self) -> String {
        format!("s3://{self}")
    }

    /// For use on the client's machine.
    pub fn channel(self, node: NodeIndex) -> net::Channel {
        net::connect(&self.client_url(node), &Dialer::default()).expect("a well-formed address")
    }
}

/// The name of its cluster.
impl fmt::Display for Region {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() { out.write_str("sim") } else { write!(out, "sim{}", self.0) }
    }
}

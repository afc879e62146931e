//! The ports of the members of `holdfast dev`.
//!
//! The members store their peer URLs, so a data directory only works with the ports of its first start. These are
//! recorded in the file `ports.json`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use holdfast_base::env::{RealDisk, read_file_if_exists, replace_file};
use holdfast_node::node::has_data;
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

pub const MEMBERS_MAX: u16 = 7;
/// As the first port: the system chooses all ports.
const ANY_PORT: u16 = 0;
/// Distance between the ports of two members, as in etcd's example cluster: 2379, 12379, 22379.
const PORT_STEP: u16 = 10_000;
const RECORD_FILE: &str = "ports.json";
const RECORD_BYTES_MAX: u64 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberPorts {
    pub client: u16,
    pub peer: u16,
}

#[derive(Debug, thiserror::Error)]
pub enum PortsError {
    #[error(
        "ports out of range: the last port would be {last}; use --client-port {first_max} or lower, \
         or 0 for free ports"
    )]
    OutOfRange { last: u32, first_max: u16 },
    #[error("data directory has another number of members: {stored}; use --members {stored}, or another --data-dir")]
    OtherMembers { stored: usize },
    #[error("data directory has other ports: the first is {stored}; use --client-port 0, or another --data-dir")]
    OtherPorts { stored: u16 },
    #[error(
        "data directory has no record of its ports: use the --client-port of its first start; if that was 0, restore \
         ports.json, or use another --data-dir"
    )]
    NotRecorded,
    #[error("port unavailable: {port}: {source}; stop the program that uses it, or see --client-port")]
    Unavailable { port: u16, source: io::Error },
    #[error("record of the ports unusable: {}: {source}; restore it, or use another --data-dir", path.display())]
    Record { path: PathBuf, source: io::Error },
}

/// Ports that are bound, but not listened on. A member can listen on them, because it sets `SO_REUSEADDR` too. The
/// system gives them to no other socket, also while a member is down.
pub struct ReservedPorts {
    pub members: Vec<MemberPorts>,
    sockets: Vec<Socket>,
}

impl ReservedPorts {
    /// Returns the port that the system has chosen for [`ANY_PORT`], else `port`.
    fn reserve(&mut self, port: u16) -> Result<u16, PortsError> {
        let mut bind = || -> io::Result<u16> {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            socket.bind(&loopback(port).into())?;
            let bound = socket.local_addr()?.as_socket().map_or(port, |address| address.port());
            self.sockets.push(socket);
            Ok(bound)
        };
        bind().map_err(|source| PortsError::Unavailable { port, source })
    }
}

pub fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

pub fn member_name(index: usize) -> String {
    format!("n{}", index + 1)
}

/// The ports for the values of `--members` and `--client-port`.
pub fn requested(members: u16, first: u16) -> Result<Vec<MemberPorts>, PortsError> {
    if first == ANY_PORT {
        return Ok(vec![MemberPorts { client: ANY_PORT, peer: ANY_PORT }; usize::from(members)]);
    }
    let span = (members - 1) * PORT_STEP + 1;
    if first.checked_add(span).is_none() {
        let last = u32::from(first) + u32::from(span);
        return Err(PortsError::OutOfRange { last, first_max: u16::MAX - span });
    }
    let clients = (0..members).map(|index| first + index * PORT_STEP);
    Ok(clients.map(|client| MemberPorts { client, peer: client + 1 }).collect())
}

/// Reserves the requested ports, or those that the existing data needs, and records them.
pub fn reserve(data_dir: &Path, requested: Vec<MemberPorts>) -> Result<ReservedPorts, PortsError> {
    let path = data_dir.join(RECORD_FILE);
    let unusable = |source| PortsError::Record { path: path.clone(), source };
    let last_with_data =
        (0..usize::from(MEMBERS_MAX)).rfind(|&at| has_data(&RealDisk, &data_dir.join(member_name(at))));
    let wanted = match last_with_data {
        Some(last) => match read_record(&path).map_err(unusable)? {
            Some(recorded) => reconcile(&requested, recorded)?,
            None => reconcile_unrecorded(requested, last + 1)?,
        },
        None => requested,
    };
    let mut reserved = ReservedPorts { members: Vec::new(), sockets: Vec::new() };
    for ports in wanted {
        let client = reserved.reserve(ports.client)?;
        let peer = reserved.reserve(ports.peer)?;
        reserved.members.push(MemberPorts { client, peer });
    }
    // The ports of unrecorded data are not known to be right, so they stay unrecorded.
    if last_with_data.is_none() {
        write_record(&path, &reserved.members).map_err(unusable)?;
    }
    Ok(reserved)
}

fn reconcile(requested: &[MemberPorts], recorded: Vec<MemberPorts>) -> Result<Vec<MemberPorts>, PortsError> {
    if requested.len() != recorded.len() {
        return Err(PortsError::OtherMembers { stored: recorded.len() });
    }
    if requested[0].client != ANY_PORT && requested != recorded {
        return Err(PortsError::OtherPorts { stored: recorded[0].client });
    }
    Ok(recorded)
}

/// For data of an earlier version.
fn reconcile_unrecorded(requested: Vec<MemberPorts>, stored: usize) -> Result<Vec<MemberPorts>, PortsError> {
    if requested.len() != stored {
        return Err(PortsError::OtherMembers { stored });
    }
    if requested[0].client == ANY_PORT {
        return Err(PortsError::NotRecorded);
    }
    Ok(requested)
}

fn read_record(path: &Path) -> io::Result<Option<Vec<MemberPorts>>> {
    let Some(bytes) = read_file_if_exists(&RealDisk, path, RECORD_BYTES_MAX)? else { return Ok(None) };
    let members: Vec<MemberPorts> = serde_json::from_slice(&bytes)?;
    if members.is_empty() { Err(io::Error::other("it lists no member")) } else { Ok(Some(members)) }
}

fn write_record(path: &Path, members: &[MemberPorts]) -> io::Result<()> {
    let bytes = serde_json::to_vec(members)?;
    replace_file(&RealDisk, path, |file| file.write_all_at(&bytes, 0))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn last_port_must_exist() {
        assert_eq!(requested(3, 45_534).unwrap()[2], MemberPorts { client: 65_534, peer: 65_535 });
        assert!(matches!(requested(3, 45_535), Err(PortsError::OutOfRange { last: 65_536, first_max: 45_534 })));
        assert!(requested(1, u16::MAX).is_err());
        assert!(requested(MEMBERS_MAX, 2379).is_ok());
    }

    #[test]
    fn existing_data_keeps_its_ports_and_members() {
        let ports = |members, first| requested(members, first).unwrap();
        for first in [ANY_PORT, 3000] {
            assert_eq!(reconcile(&ports(3, first), ports(3, 3000)).unwrap(), ports(3, 3000));
        }
        assert!(matches!(reconcile(&ports(3, 4000), ports(3, 3000)), Err(PortsError::OtherPorts { stored: 3000 })));
        assert!(matches!(reconcile(&ports(5, 3000), ports(3, 3000)), Err(PortsError::OtherMembers { stored: 3 })));

        assert_eq!(reconcile_unrecorded(ports(3, 3000), 3).unwrap(), ports(3, 3000));
        assert!(matches!(reconcile_unrecorded(ports(3, ANY_PORT), 3), Err(PortsError::NotRecorded)));
        for members in [1, 5] {
            let result = reconcile_unrecorded(ports(members, 3000), 3);
            assert!(matches!(result, Err(PortsError::OtherMembers { stored: 3 })));
        }
    }

    #[test]
    fn reserved_port_can_be_listened_on_and_is_then_unavailable() {
        let folder = tempfile::tempdir().unwrap();
        let reserved = reserve(folder.path(), requested(1, ANY_PORT).unwrap()).unwrap();
        let _listener = TcpListener::bind(loopback(reserved.members[0].peer)).unwrap();
        assert!(matches!(reserve(folder.path(), reserved.members.clone()), Err(PortsError::Unavailable { .. })));
    }
}

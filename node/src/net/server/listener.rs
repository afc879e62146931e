//! Listening sockets: TCP ports and Unix sockets.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use holdfast_base::tls::ServerTls;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixStream};
use tokio_util::either::Either;

/// Connections completed by the kernel before the server accepts them. Also limited by the system (Linux:
/// `net.core.somaxconn`, 4096 by default).
const BACKLOG: u32 = 4096;
/// Stands for the client of a Unix socket in log lines.
const NO_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

pub type Stream = Either<tokio::net::TcpStream, UnixStream>;

#[derive(Debug)]
pub struct BoundListener {
    pub(crate) listener: Listener,
    pub(crate) tls: Option<ServerTls>,
}

impl BoundListener {
    /// Fails for a Unix socket.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.listener {
            Listener::Tcp(listener) => listener.local_addr(),
            Listener::Unix(..) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

#[derive(Debug)]
pub enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener, PathBuf),
}

impl Listener {
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Self::Tcp(listener) => listener.accept().await.map(|(stream, from)| (Either::Left(stream), unmapped(from))),
            Self::Unix(listener, _) => listener.accept().await.map(|(stream, _)| (Either::Right(stream), NO_ADDRESS)),
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Self::Unix(_, path) = self {
            let _or_at_the_next_start = remove_socket_file(path);
        }
    }
}

/// Turns `::ffff:10.0.0.1`, an IPv4 client of a dual-stack socket, into `10.0.0.1`.
pub fn unmapped(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Binds the port. As in Go, both `0.0.0.0` and `[::]` mean all addresses of IPv4 and IPv6, or those of IPv4 on a
/// machine without IPv6.
pub async fn bind(address: SocketAddr, tls: Option<ServerTls>) -> io::Result<BoundListener> {
    let listener = if address.ip().is_unspecified() {
        listen((Ipv6Addr::UNSPECIFIED, address.port()).into()).or_else(|error| match error.kind() {
            io::ErrorKind::AddrInUse => Err(error),
            _ => listen((Ipv4Addr::UNSPECIFIED, address.port()).into()),
        })
    } else {
        listen(address)
    };
    Ok(BoundListener { listener: Listener::Tcp(listener?), tls })
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        // The default is a setting of the system.
        SockRef::from(&socket).set_only_v6(false)?;
    }
    // Otherwise connections of the previous process would prevent a restart.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Binds a Unix socket. Replaces one that a killed process has left, but no other file, and no socket in use.
pub async fn bind_unix(path: &Path, tls: Option<ServerTls>) -> io::Result<BoundListener> {
    if UnixStream::connect(path).await.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        remove_socket_file(path)?;
    }
    Ok(BoundListener { listener: Listener::Unix(UnixListener::bind(path)?, path.to_owned()), tls })
}

#[expect(clippy::disallowed_methods, reason = "the kernel creates the file, so it is on no injected disk")]
fn remove_socket_file(path: &Path) -> io::Result<()> {
    if !std::fs::symlink_metadata(path)?.file_type().is_socket() {
        return Err(io::Error::other("file exists and is no socket; choose another path"));
    }
    std::fs::remove_file(path)
}

//! Reports the service state to systemd, if `NOTIFY_SOCKET` is set (sd_notify(3)), as in Debian's unit for etcd.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use holdfast_base::rt;

/// The state of a member that serves requests.
pub const READY: &[u8] = b"READY=1";
/// Delay before retrying a full socket.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Reports that requests are served. Retries while the socket is full, because systemd kills a service that never
/// reports this.
pub async fn ready() {
    while send_state(READY).is_err() {
        rt::sleep(RETRY_INTERVAL).await;
    }
}

/// Reports the shutdown, without retry: the shutdown does not wait for systemd.
pub fn stopping() {
    let _is_full = send_state(b"STOPPING=1");
}

/// The socket buffer is full.
struct SocketFull;

/// Sends a state if systemd requested it. Never blocks. Permanent errors are logged.
fn send_state(state: &[u8]) -> Result<(), SocketFull> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let sent = || -> io::Result<()> {
        // A leading @ means the abstract namespace.
        let address = match socket.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(&socket)?,
        };
        let datagram = UnixDatagram::unbound()?;
        datagram.set_nonblocking(true)?;
        datagram.send_to_addr(state, &address)?;
        Ok(())
    };
    match sent() {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(SocketFull),
        Err(error) => tracing::error!(%error, socket = ?socket, "sd_notify failed"),
        Ok(()) => {}
    }
    Ok(())
}

//! The process of one member of `holdfast dev`: its start, and how it reports that it is ready.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use holdfast_base::rt;

use super::plan::MemberPlan;
use super::ports::loopback;
use crate::cli::{notify, serve};

const CONNECT_INTERVAL: Duration = Duration::from_millis(20);

/// Receives the reports that a member makes for systemd. Unlike `/readyz`, these need no client certificate.
pub struct ReadySocket {
    name: String,
    socket: tokio::net::UnixDatagram,
}

impl ReadySocket {
    pub fn bind() -> io::Result<Self> {
        let name = format!("holdfast-dev-{:x}", rt::random_u64());
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        socket.set_nonblocking(true)?;
        Ok(Self { name, socket: tokio::net::UnixDatagram::from_std(socket)? })
    }

    pub async fn wait_ready(&self) -> io::Result<()> {
        let mut report = [0; 64];
        loop {
            let length = self.socket.recv(&mut report).await?;
            if &report[..length] == notify::READY {
                return Ok(());
            }
        }
    }
}

pub async fn wait_listening(plan: &MemberPlan) -> io::Result<()> {
    loop {
        match tokio::net::TcpStream::connect(loopback(plan.client_port)).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => rt::sleep(CONNECT_INTERVAL).await,
            connected => return connected.map(drop),
        }
    }
}

/// The kernel kills the member when the calling thread ends, so call this on the main thread.
pub fn start(plan: &MemberPlan, ready_socket: &ReadySocket) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    // Settings exported for one member, such as ETCD_WAL_DIR, must not apply to all.
    let is_setting = |name: &&String| name.starts_with("ETCD_") || name.starts_with("HOLDFAST_");
    for name in serve::environment().keys().filter(is_setting) {
        command.env_remove(name);
    }
    kill_with_parent(&mut command);
    command
        .arg("serve")
        .arg(format!("--{}", serve::STOP_WITH_PARENT))
        .args(&plan.arguments)
        .env("NOTIFY_SOCKET", format!("@{}", ready_socket.name))
        .stdin(Stdio::piped())
        // Standard output is kept for the line of `--json`.
        .stdout(io::stderr())
        .stderr(Stdio::piped())
        .spawn()
}

#[expect(unsafe_code, reason = "the standard library cannot set the signal for the death of the parent")]
fn kill_with_parent(command: &mut Command) {
    let set_signal = || {
        // SAFETY: this call of prctl takes no pointers.
        let result = unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    // SAFETY: the closure makes one system call, and neither allocates nor locks, so it may run after a fork.
    unsafe { command.pre_exec(set_signal) };
}

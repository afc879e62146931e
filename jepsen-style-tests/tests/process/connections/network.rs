//! A separate machine for clients: a network namespace, connected by a virtual Ethernet cable. Needs root and `ip`.
//!
//! ```text
//!   this machine, 10.a.b.1 ---- veth ---- 10.a.b.2, the clients' namespace
//! ```

use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};

/// Removed on drop.
pub struct ClientMachine {
    name: String,
    pub server_side: Ipv4Addr,
    client_side: Ipv4Addr,
}

fn ip(arguments: &str) -> Result<String, String> {
    let output = Command::new("ip").args(arguments.split(' ')).output().map_err(|error| format!("ip: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(format!("ip {arguments}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

impl ClientMachine {
    /// The error describes why this is not possible.
    pub fn new() -> Result<Self, String> {
        let (a, b): (u8, u8) = (rand::random(), rand::random());
        let name = format!("hf{a:02x}{b:02x}{:04x}", std::process::id() & 0xffff);
        ip(&format!("netns add {name}"))?;
        let machine = Self { name, server_side: Ipv4Addr::new(10, a, b, 1), client_side: Ipv4Addr::new(10, a, b, 2) };
        machine.lay_cable()?;
        Ok(machine)
    }

    fn lay_cable(&self) -> Result<(), String> {
        let Self { name, server_side, client_side } = self;
        ip(&format!("link add {name}s type veth peer name {name}c netns {name}"))?;
        ip(&format!("addr add {server_side}/30 dev {name}s"))?;
        ip(&format!("link set {name}s up"))?;
        ip(&format!("-n {name} addr add {client_side}/30 dev {name}c"))?;
        ip(&format!("-n {name} link set {name}c up"))?;
        // A permanent ARP entry: the machine will not answer ARP requests once it has disappeared.
        let card = ip(&format!("-n {name} -o link show {name}c"))?;
        let card = card.split("link/ether ").nth(1).and_then(|rest| rest.split(' ').next()).ok_or("no address")?;
        ip(&format!("neigh replace {client_side} lladdr {card} dev {name}s nud permanent")).map(drop)
    }

    pub fn spawn(&self, program: &str, arguments: &[&str]) -> Child {
        Command::new("ip")
            .args(["netns", "exec", &self.name, program])
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("ip ran before")
    }

    /// From now on all packets to and from the machine are lost.
    pub fn vanish(&self) {
        let Self { name, client_side, .. } = self;
        ip(&format!("-n {name} addr del {client_side}/30 dev {name}c")).expect("the address is there");
    }
}

impl Drop for ClientMachine {
    fn drop(&mut self) {
        // Removes the cable too, as soon as no program runs in the namespace.
        if let Err(error) = ip(&format!("netns del {}", self.name)) {
            eprintln!("{error}");
        }
    }
}

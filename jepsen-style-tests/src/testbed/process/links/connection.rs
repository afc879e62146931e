//! One proxied connection, with its two directions.

use std::net::SocketAddr;

use holdfast_base::rt::TestRng;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::pump;
use super::rule::{LinkMode, Rule};

pub(super) struct Ends {
    /// From the connecting side to the node.
    pub out: watch::Receiver<Rule>,
    pub back: watch::Receiver<Rule>,
    pub seeds: [u64; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServeResult {
    Ended,
    TargetDown,
}

/// Makes the socket close with a reset.
pub(super) fn reset(socket: &TcpStream) {
    // Fails if the peer has reset the connection already.
    let _gone_already = socket.set_zero_linger();
}

pub(super) async fn serve(dialler: TcpStream, target: SocketAddr, mut ends: Ends) -> ServeResult {
    let resets = ends.resets();
    // While the link is held, the node must not see the connection.
    if !ends.open().await {
        reset(&dialler);
        return ServeResult::Ended;
    }
    let Ok(mut node) = TcpStream::connect(target).await else {
        reset(&dialler);
        return ServeResult::TargetDown;
    };
    let mut dialler = dialler;
    // Disables Nagle's algorithm; fails only on broken sockets.
    let _sent = (dialler.set_nodelay(true), node.set_nodelay(true));
    let ended = {
        let (dialler_reads, dialler_writes) = dialler.split();
        let (node_reads, node_writes) = node.split();
        let [out_rng, back_rng] = ends.seeds.map(TestRng::new);
        let out = pump::run(dialler_reads, node_writes, ends.out.clone(), out_rng);
        let back = pump::run(node_reads, dialler_writes, ends.back.clone(), back_rng);
        tokio::select! {
            biased;
            ended = async { tokio::try_join!(out, back) } => ended.map(drop),
            () = ends.wait_reset(resets) => Err(pump::Broken),
        }
    };
    if ended.is_err() {
        reset(&dialler);
        reset(&node);
    }
    ServeResult::Ended
}

impl Ends {
    fn resets(&self) -> [u64; 2] {
        [self.out.borrow().resets, self.back.borrow().resets]
    }

    /// Waits while a direction is held. False if the link refuses connections or is reset.
    async fn open(&mut self) -> bool {
        let before = self.resets();
        loop {
            let passages = [self.out.borrow_and_update().mode, self.back.borrow_and_update().mode];
            if passages.contains(&LinkMode::Rejected) || self.resets() != before {
                return false;
            }
            if !passages.contains(&LinkMode::Held) {
                return true;
            }
            if !self.changed().await {
                return false;
            }
        }
    }

    /// Waits until a direction refuses connections or is reset.
    async fn wait_reset(&mut self, before: [u64; 2]) {
        loop {
            let passages = [self.out.borrow_and_update().mode, self.back.borrow_and_update().mode];
            if passages.contains(&LinkMode::Rejected) || self.resets() != before || !self.changed().await {
                return;
            }
        }
    }

    /// False if the links are gone.
    async fn changed(&mut self) -> bool {
        tokio::select! {
            biased;
            changed = self.out.changed() => changed.is_ok(),
            changed = self.back.changed() => changed.is_ok(),
        }
    }
}

//! A TCP proxy that delays both directions, as the distance between two zones does.
//!
//! ```text
//!   socket --> reader thread --> queue of (due, bytes) --> writer thread, sleeps until due --> socket
//! ```
//!
//! Each chunk is delivered half a round trip after it arrived, however many are on their way. The proxy of the testbed
//! cannot do this for a round trip of 1 ms, because tokio's timers count in milliseconds.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::bench::latency::{Latencies, Percentiles};

const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// Beyond this nothing is read, so that the sender blocks.
const QUEUED_CHUNKS_MAX: usize = 1024;
const PROBES: usize = 21;
const ANY_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

/// Zero at first. Clones share the round trip.
#[derive(Clone, Debug, Default)]
pub struct PeerDelay {
    round_trip_ms: Arc<AtomicU32>,
}

impl PeerDelay {
    /// Applies to open connections too.
    pub fn set_round_trip_ms(&self, round_trip_ms: u32) {
        self.round_trip_ms.store(round_trip_ms, Ordering::Relaxed);
    }

    /// Returns the address of a new proxy in front of `target`. It listens until this process exits.
    pub fn start_proxy(&self, target: SocketAddr) -> io::Result<SocketAddr> {
        let (listener, delay) = (TcpListener::bind(ANY_PORT)?, self.clone());
        let address = listener.local_addr()?;
        thread::Builder::new().spawn(move || {
            for caller in listener.incoming().map_while(Result::ok) {
                // Closes the connection if the target does not listen yet. The caller then connects again.
                let _closed = TcpStream::connect(target).and_then(|callee| {
                    delay.forward(caller.try_clone()?, callee.try_clone()?)?;
                    delay.forward(callee, caller)
                });
            }
        })?;
        Ok(address)
    }

    /// Times single bytes through a proxy and back. The result includes the cost of the proxy itself.
    pub fn measure_round_trip(&self) -> io::Result<Percentiles> {
        let listener = TcpListener::bind(ANY_PORT)?;
        let near = TcpStream::connect(self.start_proxy(listener.local_addr()?)?)?;
        let (far, _) = listener.accept()?;
        let mut times = Latencies::default();
        for _ in 0..PROBES {
            let begun = Instant::now();
            for (mut from, mut to) in [(&near, &far), (&far, &near)] {
                from.write_all(&[0])?;
                to.read_exact(&mut [0])?;
            }
            times.push(begun.elapsed());
        }
        Ok(times.percentiles())
    }

    /// Starts the two threads of one direction. They end with the connection.
    fn forward(&self, mut from: TcpStream, to: TcpStream) -> io::Result<()> {
        to.set_nodelay(true)?;
        let (queue, queued) = sync_channel(QUEUED_CHUNKS_MAX);
        let round_trip_ms = Arc::clone(&self.round_trip_ms);
        thread::Builder::new().spawn(move || deliver(&queued, to))?;
        thread::Builder::new().spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                let due = Instant::now() + Duration::from_millis(round_trip_ms.load(Ordering::Relaxed).into()) / 2;
                if queue.send((due, buffer[..length].to_vec())).is_err() {
                    return;
                }
            }
        })?;
        Ok(())
    }
}

fn deliver(queued: &Receiver<(Instant, Vec<u8>)>, mut to: TcpStream) {
    // Without it the delay is only less exact.
    let _unsupported = remove_timer_slack();
    for (due, bytes) in queued {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    // Also ends the reader of the other direction. Fails if the connection is closed already.
    let _closed = to.shutdown(Shutdown::Both);
}

/// By default Linux wakes a thread up to 50 µs late, which would add a tenth to a round trip of 1 ms.
fn remove_timer_slack() -> io::Result<()> {
    let thread = fs::read_link("/proc/thread-self")?;
    fs::write(format!("/proc/{}/timerslack_ns", thread.file_name().unwrap_or_default().display()), "1")
}

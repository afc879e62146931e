//! Times the head of an HTTP/1 request from its first byte.
//!
//! hyper starts its timeout when the previous response ends, and so closes idle connections. A client that sends its
//! next request at that moment cannot know whether it was executed. Like those of HTTP/2, idle connections stay open
//! until `limits/connections/` needs their slot, or their client is unreachable.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use holdfast_base::rt;
use hyper::rt::{Sleep, Timer};

use crate::net::limits::connections::Connection;

pub struct HeadTimer(pub Arc<Connection>);

impl Timer for HeadTimer {
    fn sleep(&self, timeout: Duration) -> Pin<Box<dyn Sleep>> {
        // The first bytes of a connection were read before, to detect the protocol.
        let idle_at_reads = self.0.has_called().then(|| self.0.reads());
        Box::pin(HeadTimeout { connection: Arc::clone(&self.0), idle_at_reads, timeout, running: None })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }
}

struct HeadTimeout {
    connection: Arc<Connection>,
    /// No byte of the head has arrived while the connection has this number of reads.
    idle_at_reads: Option<u64>,
    timeout: Duration,
    running: Option<Pin<Box<rt::Sleep>>>,
}

impl Sleep for HeadTimeout {}

impl Future for HeadTimeout {
    type Output = ();

    /// Needs no wakeup while idle, because hyper polls it after each read.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        if this.idle_at_reads == Some(this.connection.reads()) {
            return Poll::Pending;
        }
        let timeout = this.timeout;
        this.running.get_or_insert_with(|| Box::pin(rt::sleep(timeout))).as_mut().poll(context)
    }
}

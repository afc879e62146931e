//! Limits the memory of partially received messages, over all connections of a port.
//!
//! A client may open many streams and send most of a message on each. Flow control does not limit that, because the
//! server reads received data and buffers it until the message is complete.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_base::memory::{MemoryShare, Reservation};
use holdfast_base::rt;
use holdfast_proto::reason::Reason;
use tonic::Status;

/// Timeout for receiving one gRPC message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The prefix of a gRPC message: compression flag and length.
const PREFIX_BYTES: usize = 5;
/// The highest ratio of deflate (RFC 1951), and the default limit of a decompressed message.
const COMPRESSION_RATIO_MAX: usize = 1032;
const DECOMPRESSED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The message being received.
pub struct IncomingMessage {
    share: Arc<MemoryShare>,
    memory: Reservation,
    framing: Option<Framing>,
    held_bytes: usize,
    /// Runs while a gRPC message is incomplete.
    timeout: Option<BoxFuture<'static, ()>>,
}

impl IncomingMessage {
    /// For the body of a new request, which holds gRPC messages or one text.
    pub fn new(share: &Arc<MemoryShare>, is_grpc: bool) -> Self {
        let framing = is_grpc.then(Framing::default);
        Self { share: Arc::clone(share), memory: share.reserve(0), framing, held_bytes: 0, timeout: None }
    }

    pub fn is_text(&self) -> bool {
        self.framing.is_none()
    }

    /// The whole text so far, or the incomplete gRPC message.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Of the complete gRPC messages.
    pub fn largest_message_bytes(&self) -> usize {
        self.framing.as_ref().map_or(0, |framing| framing.largest_bytes)
    }

    /// What the largest message may take when it is decompressed. `None` if no message was compressed.
    pub fn decompressed_bytes_max(&self) -> Option<usize> {
        let framing = self.framing.as_ref().filter(|framing| framing.has_compressed)?;
        Some(framing.largest_bytes.saturating_mul(COMPRESSION_RATIO_MAX).min(DECOMPRESSED_BYTES_MAX))
    }

    /// Counts received bytes. Fails if they exceed the share.
    pub fn receive(&mut self, data: &[u8]) -> Result<(), Status> {
        let held_bytes = match &mut self.framing {
            Some(framing) => {
                if framing.advance(data) {
                    // The next message has its own timeout.
                    self.timeout = None;
                }
                framing.held_bytes
            }
            None => self.held_bytes + data.len(),
        };
        self.memory.set(held_bytes);
        if held_bytes > std::mem::replace(&mut self.held_bytes, held_bytes) && self.share.is_exceeded() {
            return Err(Reason::TooManyRequests.to_status());
        }
        Ok(())
    }

    /// Ready when a gRPC message has timed out. Must be polled while no data is available.
    pub fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if self.framing.as_ref().is_none_or(|framing| framing.prefix_bytes == 0) {
            return Poll::Pending;
        }
        let timeout = self.timeout.get_or_insert_with(|| Box::pin(rt::sleep(MESSAGE_TIMEOUT)));
        Pin::new(timeout).poll(context).map(|()| {
            let text = format!("holdfast: request incomplete after {} s", MESSAGE_TIMEOUT.as_secs());
            Status::deadline_exceeded(text)
        })
    }
}

/// Finds the message boundaries in a gRPC body.
#[derive(Default)]
struct Framing {
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    /// Received bytes of the current, incomplete message.
    held_bytes: usize,
    missing_bytes: usize,
    /// Both are of the complete messages.
    largest_bytes: usize,
    has_compressed: bool,
}

impl Framing {
    /// Returns whether a message is complete.
    fn advance(&mut self, mut data: &[u8]) -> bool {
        let mut is_complete = false;
        while !data.is_empty() {
            if self.prefix_bytes < PREFIX_BYTES {
                let (taken, rest) = data.split_at(data.len().min(PREFIX_BYTES - self.prefix_bytes));
                self.prefix[self.prefix_bytes..][..taken.len()].copy_from_slice(taken);
                self.prefix_bytes += taken.len();
                data = rest;
                let [_compressed, length @ ..] = self.prefix;
                self.missing_bytes = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
            } else {
                let taken = data.len().min(self.missing_bytes);
                self.held_bytes += taken;
                self.missing_bytes -= taken;
                data = &data[taken..];
            }
            if self.prefix_bytes == PREFIX_BYTES && self.missing_bytes == 0 {
                self.largest_bytes = self.largest_bytes.max(self.held_bytes);
                self.has_compressed |= self.prefix[0] != 0;
                (self.prefix_bytes, self.held_bytes) = (0, 0);
                is_complete = true;
            }
        }
        is_complete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_incomplete_messages_count_as_held() {
        // An empty message, a complete one and a part of a third, split in different ways.
        let body = [&[0, 0, 0, 0, 0][..], &[1, 0, 0, 1, 0], &[7; 256], &[0, 0, 0, 0, 9], &[7; 4]].concat();
        for piece in [1, 3, 5, 100, 1000] {
            let mut framing = Framing::default();
            let receive = |data| {
                framing.advance(data);
                framing.held_bytes
            };
            let held: Vec<usize> = body.chunks(piece).map(receive).collect();
            assert_eq!((held.last(), framing.largest_bytes), (Some(&4), 256), "in pieces of {piece}");
            assert!(held.iter().all(|&held| held < 256), "{held:?}");
        }
    }

    #[test]
    fn requests_share_the_limit_and_release_their_bytes() {
        let all = MemoryShare::new(1000);
        let half = [&[0, 0, 0, 4, 0][..], &[7; 600]].concat();
        let (mut one, mut other) = (IncomingMessage::new(&all, true), IncomingMessage::new(&all, false));
        one.receive(&half).unwrap();
        assert_eq!(other.receive(&[b' '; 600]).unwrap_err().code(), tonic::Code::ResourceExhausted);
        drop(other);
        // The rest of the message.
        one.receive(&[7; 424]).unwrap();
        assert_eq!(all.used_bytes(), 0);
        IncomingMessage::new(&all, false).receive(&[b' '; 1000]).unwrap();
        assert_eq!(all.used_bytes(), 0);
    }

    #[test]
    fn incomplete_message_times_out() {
        let mut arriving = IncomingMessage::new(&MemoryShare::new(1000), true);
        let mut context = Context::from_waker(std::task::Waker::noop());
        let over = || Some(Box::pin(std::future::ready(())) as BoxFuture<'static, ()>);
        arriving.timeout = over();
        assert!(arriving.poll_timeout(&mut context).is_pending(), "no message has begun");
        arriving.receive(&[0, 0, 0, 0, 2]).unwrap();
        assert!(arriving.poll_timeout(&mut context).is_ready(), "a prefix begins a message");
        arriving.receive(&[7]).unwrap();
        arriving.timeout = over();
        let Poll::Ready(status) = arriving.poll_timeout(&mut context) else { panic!("time is up") };
        assert_eq!(status.code(), tonic::Code::DeadlineExceeded);
        arriving.receive(&[7, 0, 0, 0, 0, 9, 7, 7]).unwrap();
        assert!(arriving.timeout.is_none(), "the next message has its own timeout");
    }
}

//! Sends many responses with one system call.
//!
//! The task of an HTTP/2 connection runs as soon as one response is ready, and flushes it. Under load, requests arrive
//! many at a time, so this would cost a system call for each response. Here, a flush first yields once, so that the
//! responses of other ready calls leave in the same write. On a server those are the calls of `connection_task.rs`.
//!
//! The HTTP/2 library also flushes after each frame of 256 bytes or more, while it has further ones. So a server yields
//! again for as long as that adds to the buffer.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Larger writes are passed on without a copy.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// Capacity that an idle connection keeps. There may be thousands.
const IDLE_BYTES_MAX: usize = 4 * 1024;

/// Of one flush of a server.
const SERVER_YIELDS_MAX: usize = 16;

/// Buffers writes until they are flushed. Reads are unchanged.
#[derive(Debug)]
pub struct BatchedWrites<S> {
    stream: S,
    buffer: BytesMut,
    yields_max: usize,
    /// How often the current flush has let other tasks run, and the length of the buffer at the last time.
    yields: (usize, usize),
    is_blocked: bool,
}

impl<S> BatchedWrites<S> {
    /// Yields once, because that takes a turn of all ready tasks.
    pub fn for_client(stream: S) -> Self {
        Self { stream, buffer: BytesMut::new(), yields_max: 1, yields: (0, 0), is_blocked: false }
    }

    pub fn for_server(stream: S) -> Self {
        Self { yields_max: SERVER_YIELDS_MAX, ..Self::for_client(stream) }
    }

    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    /// Whether the stream accepted nothing at the last attempt, because its peer does not read.
    pub fn is_blocked(&self) -> bool {
        self.is_blocked
    }
}

impl<S: AsyncWrite + Unpin> BatchedWrites<S> {
    /// Writes `slices`, or buffers them if they fit.
    fn poll_write_slices(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let length = slices.iter().map(|slice| slice.len()).sum();
        if self.buffer.len() + length > BUFFER_BYTES_MAX {
            ready!(self.poll_send(context))?;
        }
        if length > BUFFER_BYTES_MAX {
            let written = write(Pin::new(&mut self.stream), context);
            self.is_blocked = written.is_pending();
            return written;
        }
        self.buffer.reserve(length);
        slices.iter().for_each(|slice| self.buffer.extend_from_slice(slice));
        Poll::Ready(Ok(length))
    }

    /// Writes the whole buffer.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            let written = Pin::new(&mut self.stream).poll_write(context, &self.buffer);
            self.is_blocked = written.is_pending();
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length => self.buffer.advance(length),
            }
        }
        // The capacity alone excludes the bytes that were sent, whose memory the buffer still has.
        if self.buffer.try_reclaim(IDLE_BYTES_MAX + 1) {
            self.buffer = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for BatchedWrites<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BatchedWrites<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_slices(context, &[IoSlice::new(bytes)], |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_slices(context, slices, |stream, context| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (count, length) = self.yields;
        if self.buffer.len() > length && count < self.yields_max {
            self.yields = (count + 1, self.buffer.len());
            // Runs the connection again after the calls that are ready now.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.poll_send(context))?;
        self.yields = (0, 0);
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Records each write, and accepts `capacity` bytes.
    struct Recorder {
        writes: Vec<usize>,
        capacity: usize,
    }

    impl AsyncWrite for Recorder {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            let length = bytes.len().min(self.capacity);
            if length == 0 {
                return Poll::Pending;
            }
            self.capacity -= length;
            self.writes.push(length);
            Poll::Ready(Ok(length))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn recorder(capacity: usize) -> BatchedWrites<Recorder> {
        BatchedWrites::for_client(Recorder { writes: Vec::new(), capacity })
    }

    #[tokio::test]
    async fn responses_of_other_ready_tasks_leave_in_the_same_write() {
        let mut stream = recorder(usize::MAX);
        for round in 1..=2 {
            stream.write_all(b"first").await.unwrap();
            assert!(stream.flush().now_or_never().is_none(), "other tasks run first");
            stream.write_all(b"second").await.unwrap();
            stream.flush().now_or_never().expect("woken for a single turn").unwrap();
            assert_eq!(stream.get_ref().writes, vec![11; round]);
        }
        stream.flush().now_or_never().expect("there is nothing to send").unwrap();
    }

    #[tokio::test]
    async fn server_collects_frames_until_none_follows_or_it_has_many() {
        let mut stream = BatchedWrites::for_server(Recorder { writes: Vec::new(), capacity: usize::MAX });
        for _ in 0..SERVER_YIELDS_MAX + 4 {
            stream.write_all(b"f").await.unwrap();
            let _sent_or_yielded = stream.flush().now_or_never();
        }
        stream.flush().now_or_never().expect("no frame has followed").unwrap();
        assert_eq!(stream.get_ref().writes, [SERVER_YIELDS_MAX + 1, 3]);
    }

    #[tokio::test]
    async fn large_writes_are_not_copied_and_keep_their_order() {
        let mut stream = recorder(usize::MAX);
        stream.write_all(b"header").await.unwrap();
        stream.write_all(&vec![1; BUFFER_BYTES_MAX + 1]).await.unwrap();
        assert_eq!(stream.get_ref().writes, [6, BUFFER_BYTES_MAX + 1]);
        stream.write_all(&vec![1; BUFFER_BYTES_MAX]).await.unwrap();
        stream.write_all(b"one more").await.unwrap();
        assert_eq!(stream.get_ref().writes.len(), 3, "the buffer is bounded");
    }

    #[tokio::test]
    async fn idle_connection_keeps_only_a_small_buffer() {
        for (bytes, is_kept) in [(IDLE_BYTES_MAX, true), (BUFFER_BYTES_MAX, false)] {
            let mut stream = recorder(usize::MAX);
            stream.write_all(&vec![1; bytes]).await.unwrap();
            stream.flush().await.unwrap();
            assert_eq!(stream.buffer.try_reclaim(bytes), is_kept, "{bytes} bytes");
        }
    }

    #[tokio::test]
    async fn blocked_peer_is_noticed_and_nothing_is_lost() {
        let mut stream = recorder(4);
        stream.write_all(b"response").await.unwrap();
        assert!(!stream.is_blocked());
        assert!(stream.flush().now_or_never().is_none() && stream.flush().now_or_never().is_none());
        assert!(stream.is_blocked());
        stream.stream.capacity = usize::MAX;
        stream.shutdown().await.unwrap();
        assert!(!stream.is_blocked());
        assert_eq!(stream.get_ref().writes, [4, 4]);
    }
}

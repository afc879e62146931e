//! Limits how fast requests are read from a connection.
//!
//! The HTTP/2 library reads all available data before it passes on a request. After a pause of the process, or over a
//! slow link, that can be thousands of cancelled calls or small messages. To the library this looks like an attack, so
//! it closes the connection, with all its watches.
//!
//! So reading stops after [`FRAMES_BEFORE_YIELD`] frames until other tasks have run and the library has passed on its
//! requests. This keeps it below its limits, and the remaining data in the socket.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use holdfast_base::rt;

/// Frames read before other tasks must run.
const FRAMES_BEFORE_YIELD: usize = 512;
/// Frames read while the client does not read. Most frames can cause a response, which the library keeps until sent.
const UNREAD_FRAMES_MAX: usize = 16 * 1024;

/// Limits the reads of one connection.
#[derive(Debug, Default)]
pub struct ReadPacer {
    /// Frames read in this turn.
    frames: usize,
    /// Set when the turn is used up.
    yield_waker: Option<Arc<YieldWaker>>,
    /// Frames read since the client stopped reading, if it has.
    unread: Option<usize>,
    /// The task to wake when the client reads again.
    reader: Option<Waker>,
}

/// Woken by the scheduler after other tasks have run.
#[derive(Debug, Default)]
struct YieldWaker {
    is_done: AtomicBool,
    task: AtomicWaker,
}

impl Wake for YieldWaker {
    fn wake(self: Arc<Self>) {
        self.is_done.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl ReadPacer {
    /// Ready when the connection may read on.
    pub fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.unread.is_some_and(|frames| frames >= UNREAD_FRAMES_MAX) {
            self.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        if self.frames < FRAMES_BEFORE_YIELD {
            return Poll::Ready(());
        }
        let yield_waker = self.yield_waker.get_or_insert_with(|| {
            let new_waker = Arc::new(YieldWaker::default());
            new_waker.task.register(context.waker());
            let waker = Waker::from(Arc::clone(&new_waker));
            // The first poll registers the waker.
            let _pending = pin!(rt::yield_now()).poll(&mut Context::from_waker(&waker));
            new_waker
        });
        yield_waker.task.register(context.waker());
        if !yield_waker.is_done.load(Ordering::Acquire) {
            return Poll::Pending;
        }
        self.yield_waker = None;
        self.frames = 0;
        Poll::Ready(())
    }

    /// Counts frames that were read.
    pub fn add_frames(&mut self, frames: usize) {
        self.frames += frames;
        if let Some(unread) = &mut self.unread {
            *unread += frames;
        }
    }

    /// Called after each write: `is_blocked` if the client does not read.
    pub fn set_blocked(&mut self, is_blocked: bool) {
        if is_blocked {
            self.unread.get_or_insert(0);
            return;
        }
        self.unread = None;
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn reads_yield_to_other_tasks() {
        let mut pace = ReadPacer::default();
        let mut polls = 0;
        poll_fn(|context| {
            polls += 1;
            if polls == 1 {
                assert!(pace.poll_read(context).is_ready());
                pace.add_frames(FRAMES_BEFORE_YIELD);
                assert!(pace.poll_read(context).is_pending() && pace.poll_read(context).is_pending());
                return Poll::Pending;
            }
            pace.poll_read(context)
        })
        .await;
        assert_eq!((polls, pace.frames), (2, 0), "woken once, for a turn of its own");
    }

    #[tokio::test]
    async fn reading_pauses_while_the_client_does_not_read() {
        let mut pace = ReadPacer::default();
        let mut polls = 0;
        poll_fn(|context| {
            polls += 1;
            if polls > 1 {
                return Poll::Ready(());
            }
            pace.set_blocked(true);
            pace.add_frames(UNREAD_FRAMES_MAX);
            assert!(pace.poll_read(context).is_pending());
            pace.set_blocked(false);
            Poll::Pending
        })
        .await;
        assert_eq!((polls, pace.unread), (2, None), "woken when the client reads again");
    }
}

//! The guard that counts memory for as long as it is used.

use std::cmp;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::MemoryShare;

/// One buffer counts for at most 1/n of its share, so that a watch response of any size can be sent.
const BUFFER_DIVISOR: usize = 4;

/// What a [`Reservation`] counts for: a share, or one connection's part of a share.
pub trait Account: Debug + Send + Sync {
    fn share(&self) -> &MemoryShare;
    fn add(&self, bytes: usize);
    fn subtract(&self, bytes: usize);
}

/// Counts for its account until it is dropped. The default has no account, and counts nothing.
#[derive(Debug, Default)]
pub struct Reservation {
    account: Option<Arc<dyn Account>>,
    bytes: AtomicUsize,
}

impl Reservation {
    pub fn new(account: Arc<dyn Account>, bytes: usize) -> Self {
        let reservation = Self { account: Some(account), bytes: AtomicUsize::new(bytes) };
        reservation.count(0, bytes);
        reservation
    }

    pub fn set(&self, bytes: usize) {
        self.count(self.bytes.swap(bytes, Ordering::Relaxed), bytes);
    }

    pub fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.count(0, bytes);
    }

    /// For a buffer of messages, which may not shrink. It counts for at most a quarter of the share.
    pub fn raise_to(&self, bytes: usize) {
        let Some(account) = &self.account else { return };
        let bytes = bytes.min(account.share().bytes_max() / BUFFER_DIVISOR);
        let before = self.bytes.fetch_max(bytes, Ordering::Relaxed);
        self.count(before, before.max(bytes));
    }

    fn count(&self, before: usize, after: usize) {
        let Some(account) = &self.account else { return };
        match after.cmp(&before) {
            cmp::Ordering::Greater => account.add(after - before),
            cmp::Ordering::Less => account.subtract(before - after),
            cmp::Ordering::Equal => {}
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let bytes = *self.bytes.get_mut();
        self.count(bytes, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_count_until_dropped_and_report_a_share_that_is_free_again() {
        let (share, freed) = (MemoryShare::new(1000), Arc::new(AtomicUsize::new(0)));
        let counter = Arc::clone(&freed);
        share.set_on_free(move || _ = counter.fetch_add(1, Ordering::Relaxed));
        let (first, buffer) = (share.reserve(700), share.reserve(0));
        buffer.raise_to(5000);
        buffer.raise_to(1);
        assert_eq!((share.used_bytes(), share.is_full()), (950, false));
        first.add(50);
        assert!(share.is_full() && !share.is_exceeded());
        first.set(10);
        drop((first, buffer));
        assert_eq!((share.used_bytes(), freed.load(Ordering::Relaxed)), (0, 1));
    }
}

//! Empty objects with known names, which announce that a listing would show something new.
//!
//! ```text
//! signals/<number>-<digest>    there is a new record or mark, or a restore wants a sign of life
//! resumed/<index>-<digest>     after a quiet time, the log goes on beyond this entry
//! ```
//!
//! A reader polls with a get, which costs a twelfth of a listing. A signal proves nothing, and a lost one only delays:
//! readers also list every [`LISTING_INTERVAL_MAX`]. A cluster with a bucket writes signal 0 at feature level 6, and
//! from then on relies on the others.
//!
//! Overwriting one object would be simpler. But a locked bucket rejects that, and R2 and GCS allow one write a second
//! for a name. An archive in a directory has no signals: its listings are free, and NFS remembers that a name was
//! missing.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt;

use crate::archive::objects::{OBJECT_TIMEOUT, key_of, numbers_in, sha256, store_error};
use crate::archive::{Archive, ArchiveError, PutMode, StoreError};

pub(in crate::archive) const SIGNALS: &str = "signals";
pub(in crate::archive) const RESUMED: &str = "resumed";

/// A log without a new segment for this long is quiet: its readers wait for a signal, and its end is recorded rarely.
pub(in crate::archive) const QUIET_TIME: Duration = Duration::from_secs(30);
/// Also without a signal.
pub(in crate::archive) const LISTING_INTERVAL_MAX: Duration = Duration::from_secs(180);
/// After a signal, each poll lists for this long, because a store may list a new object late.
const LISTING_TIME: Duration = Duration::from_secs(10);
/// Signals that a listing may lack.
const UNLISTED_MAX: u64 = 64;

fn key_in(dir: &str, number: u64) -> String {
    key_of(dir, &[number], &sha256(&[]))
}

impl Archive {
    /// Has the readers of this timeline list its records. Does nothing if its cluster lists them anyway.
    pub async fn signal(&self) -> Result<(), ArchiveError> {
        let first_free = self.first_free_signal().await?;
        if first_free == 0 && !self.has(&key_in(SIGNALS, 0)).await? {
            return Ok(());
        }
        // One that exists may have been read already.
        for number in first_free..first_free + UNLISTED_MAX {
            if self.create_empty(&key_in(SIGNALS, number)).await? {
                return Ok(());
            }
        }
        Err(ArchiveError::Local(format!("the store lists none of {UNLISTED_MAX} objects in {SIGNALS}/")))
    }

    /// Signals before `put` too, in case this member stops after it.
    pub(in crate::archive) async fn signaled(
        &self,
        put: impl Future<Output = Result<String, ArchiveError>>,
    ) -> Result<(), ArchiveError> {
        let _repeated_below = self.signal().await;
        put.await?;
        self.signal().await
    }

    /// Call it after the segment that follows `index` is stored.
    pub(in crate::archive) async fn signal_resumed(&self, index: u64) -> Result<(), ArchiveError> {
        self.create_empty(&key_in(RESUMED, index)).await.map(drop)
    }

    pub(in crate::archive) async fn has_resumed(&self, index: u64) -> Result<bool, ArchiveError> {
        self.has(&key_in(RESUMED, index)).await
    }

    async fn first_free_signal(&self) -> Result<u64, ArchiveError> {
        let listed = self.list(SIGNALS).await?;
        let numbers: BTreeSet<[u64; 1]> = listed.iter().filter_map(|it| numbers_in(&it.key, SIGNALS)).collect();
        Ok((0..).zip(numbers).take_while(|(expected, [number])| expected == number).count() as u64)
    }

    /// Returns false if the object exists.
    async fn create_empty(&self, key: &str) -> Result<bool, ArchiveError> {
        let path = self.path(key);
        match self.attempts(OBJECT_TIMEOUT, || self.store().put(&path, Bytes::new(), PutMode::Create)).await {
            Ok(()) => Ok(true),
            Err(StoreError::Exists) => Ok(false),
            Err(error) => Err(store_error("put", key, &error)),
        }
    }
}

/// Decides when a reader must list the records of one timeline.
#[derive(Default)]
pub struct SignalReader {
    /// The first signal that was not seen.
    next: u64,
    /// When `next` was taken from a listing.
    counted_at: Option<rt::Instant>,
    signaled_at: Option<rt::Instant>,
    is_listed: bool,
}

impl SignalReader {
    /// Whether a listing is due. It stays so until [`Self::record_listing`].
    pub async fn poll(&mut self, archive: &Archive) -> Result<bool, ArchiveError> {
        if self.counted_at.is_none_or(|at| rt::elapsed_since(at) >= LISTING_INTERVAL_MAX) {
            self.advance_to(archive.first_free_signal().await?);
            (self.counted_at, self.is_listed) = (Some(rt::now()), false);
        }
        for _ in 0..UNLISTED_MAX {
            if !archive.has(&key_in(SIGNALS, self.next)).await? {
                break;
            }
            self.advance_to(self.next + 1);
        }
        self.is_listed &= self.has_signals() && !self.is_signaled();
        Ok(!self.is_listed)
    }

    fn advance_to(&mut self, next: u64) {
        if next != self.next {
            (self.next, self.signaled_at, self.is_listed) = (next, Some(rt::now()), false);
        }
    }

    pub fn record_listing(&mut self) {
        self.is_listed = true;
    }

    /// Whether the timeline's cluster writes signals, and others write them for it.
    pub fn has_signals(&self) -> bool {
        self.next > 0
    }

    /// Whether there was a signal a moment ago.
    pub fn is_signaled(&self) -> bool {
        self.signaled_at.is_some_and(|at| rt::elapsed_since(at) < LISTING_TIME)
    }

    /// For the timeline's own cluster.
    pub async fn begin_signals(&self, archive: &Archive) -> Result<(), ArchiveError> {
        if self.has_signals() { Ok(()) } else { archive.create_empty(&key_in(SIGNALS, 0)).await.map(drop) }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::archive::{ArchiveStore, MemoryObjectStore};

    #[tokio::test]
    async fn reader_lists_always_without_signals_and_otherwise_after_each() {
        let archive = Archive::new(&ArchiveStore::without_key(Arc::new(MemoryObjectStore::default())), "own");
        let mut reader = SignalReader::default();
        // The moment after a signal is over.
        let is_due = async |reader: &mut SignalReader| {
            reader.signaled_at = None;
            let is_due = reader.poll(&archive).await.unwrap();
            reader.record_listing();
            is_due
        };
        archive.signal().await.unwrap();
        assert_eq!(archive.list("").await.unwrap(), [], "an earlier version would report the object");
        assert_eq!([is_due(&mut reader).await, is_due(&mut reader).await], [true, true]);

        reader.begin_signals(&archive).await.unwrap();
        for _ in 0..3 {
            assert_eq!([is_due(&mut reader).await, is_due(&mut reader).await], [true, false]);
            archive.signal().await.unwrap();
        }
        assert!(reader.poll(&archive).await.unwrap());
        reader.signaled_at = None;
        assert!(reader.poll(&archive).await.unwrap(), "the listing has failed");
    }
}

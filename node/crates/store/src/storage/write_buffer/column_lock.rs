//! A lock at which scans queue behind a waiting writer, and short lookups overtake it.
//!
//! parking_lot has a lock for each of these rules, but none for both. With only the first, an async thread would wait
//! for a writer that waits for a slow scan. With only the second, scans that overlap would stop all writes.

use std::time::Duration;

use parking_lot::{RecursiveRwLock, RecursiveRwLockReadGuard, RecursiveRwLockWriteGuard, RwLock, RwLockWriteGuard};

pub(super) type ReadGuard<'a, T> = RecursiveRwLockReadGuard<'a, T>;

#[derive(Debug, Default)]
pub(super) struct ColumnLock<T> {
    /// A writer holds it while it waits for `value`, and so keeps out new callers of [`Self::read`].
    turn: RwLock<()>,
    value: RecursiveRwLock<T>,
}

impl<T> ColumnLock<T> {
    pub fn read(&self) -> ReadGuard<'_, T> {
        let _turn = self.turn.read();
        self.value.read()
    }

    /// Waits only for a writer that has the lock. Hold the result briefly, because waiting writers do not stop others.
    pub fn try_overtake_for(&self, timeout: Duration) -> Option<ReadGuard<'_, T>> {
        self.value.try_read_for(timeout)
    }

    pub fn write(&self, change: impl FnOnce(&mut T)) {
        let _turn = self.turn.write();
        change(&mut self.value.write());
    }

    /// Then hands the lock to those that wait. Otherwise a loop would take it again before them.
    pub fn write_and_yield(&self, change: impl FnOnce(&mut T)) {
        let turn = self.turn.write();
        let mut value = self.value.write();
        change(&mut value);
        RecursiveRwLockWriteGuard::unlock_fair(value);
        RwLockWriteGuard::unlock_fair(turn);
    }

    /// Whether a writer has the lock or waits for it.
    #[cfg(test)]
    pub fn has_writer(&self) -> bool {
        self.turn.is_locked_exclusive()
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the race needs real threads")]
mod tests {
    use super::*;

    #[test]
    fn scan_queues_behind_a_waiting_writer() {
        let lock = ColumnLock::<u32>::default();
        std::thread::scope(|scope| {
            let first_scan = lock.read();
            scope.spawn(|| lock.write(|value| *value = 1));
            while !lock.has_writer() {
                std::thread::yield_now();
            }
            let second_scan = scope.spawn(|| *lock.read());
            // Time for the second scan to overtake, if it could.
            std::thread::park_timeout(Duration::from_millis(100));
            drop(first_scan);
            assert_eq!(second_scan.join().unwrap(), 1);
        });
    }
}

//! Makes the calls for one key of a lock enqueue in the order of their arrival. Otherwise a call that the application
//! has given up could take the key over from its successor, and then delete it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Mutex as FairMutex, MutexGuard};

#[derive(Default)]
pub(crate) struct EnqueueOrder {
    by_key: Mutex<BTreeMap<Bytes, CallsForKey>>,
}

#[derive(Default)]
struct CallsForKey {
    turn: Arc<FairMutex<()>>,
    calls: usize,
}

/// One call for a key. The last one removes the key.
pub(crate) struct KeyOrder<'a> {
    all: &'a EnqueueOrder,
    key: Bytes,
    turn: Arc<FairMutex<()>>,
}

impl EnqueueOrder {
    pub(crate) fn of(&self, key: Bytes) -> KeyOrder<'_> {
        let mut by_key = self.by_key.lock();
        let CallsForKey { turn, calls } = by_key.entry(key.clone()).or_default();
        *calls += 1;
        KeyOrder { all: self, key, turn: Arc::clone(turn) }
    }
}

impl KeyOrder<'_> {
    pub(crate) async fn wait_for_turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }
}

impl Drop for KeyOrder<'_> {
    fn drop(&mut self) {
        let mut by_key = self.all.by_key.lock();
        let CallsForKey { calls, .. } = by_key.get_mut(&self.key).expect("a key stays while it has a call");
        *calls -= 1;
        if *calls == 0 {
            by_key.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn calls_for_one_key_take_turns_and_leave_nothing() {
        let order = EnqueueOrder::default();
        let calls = ["a", "a", "b"].map(|key| order.of(key.into()));
        let has_turn = |call: &KeyOrder<'_>| call.wait_for_turn().now_or_never().is_some();
        let first = calls[0].wait_for_turn().now_or_never();
        assert_eq!([has_turn(&calls[1]), has_turn(&calls[2])], [false, true]);
        drop(first);
        assert!(has_turn(&calls[1]));
        drop(calls);
        assert!(order.by_key.lock().is_empty());
    }
}

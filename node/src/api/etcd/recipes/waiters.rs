//! Limits the calls that wait for a lock or an election on this member.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

const WAITERS_MAX: usize = 10_000;

#[derive(Default)]
pub struct Waiters {
    /// Each [`WaiterPermit`] is a strong reference.
    by_user: Mutex<BTreeMap<String, Weak<()>>>,
}

/// The call counts until this is dropped.
pub struct WaiterPermit {
    _counted: Arc<()>,
}

impl Waiters {
    /// A user gets half of what the others leave. Without authentication the name is empty, and gets all.
    pub fn admit(&self, user: &str) -> Option<WaiterPermit> {
        let mut by_user = self.by_user.lock();
        by_user.retain(|_, calls| calls.strong_count() > 0);
        let free = WAITERS_MAX - by_user.values().map(Weak::strong_count).sum::<usize>();
        let calls = by_user.entry(user.to_owned()).or_default();
        let kept_free = if user.is_empty() { 0 } else { calls.strong_count() };
        (free > kept_free).then(|| {
            let counted = calls.upgrade().unwrap_or_default();
            *calls = Arc::downgrade(&counted);
            WaiterPermit { _counted: counted }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_user_takes_all_places() {
        let waiters = Waiters::default();
        let fill = |user| std::iter::from_fn(|| waiters.admit(user)).collect::<Vec<_>>();
        assert_eq!(["ann", "bob"].map(fill).map(|permits| permits.len()), [WAITERS_MAX / 2, WAITERS_MAX / 4]);
        assert_eq!(fill("").len(), WAITERS_MAX);
    }
}

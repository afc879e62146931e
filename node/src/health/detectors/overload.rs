//! Detects that this member keeps rejecting requests for overload.

use std::time::Duration;

use holdfast_base::rt;

use crate::health::Health;

/// A member counts as overloaded from this many rejections on, until there is none for this time.
const OVERLOAD_REJECTIONS_MIN: u64 = 50;
const OVERLOAD_GAP: Duration = Duration::from_secs(3);

/// Rejections for overload without a gap between them.
#[derive(Clone, Copy)]
pub struct Rejections {
    first: rt::Instant,
    last: rt::Instant,
    count: u64,
}

impl Health {
    /// For each call that ends with `RequestError::Overloaded`, whichever queue or budget has rejected it.
    pub fn record_overload(&self) {
        let (mut rejections, now) = (self.rejections.lock(), rt::now());
        *rejections = Some(match rejections.filter(|before| now - before.last < OVERLOAD_GAP) {
            Some(before) => Rejections { last: now, count: before.count + 1, ..before },
            None => Rejections { first: now, last: now, count: 1 },
        });
    }

    /// For how long this member has been rejecting requests for overload.
    pub fn overloaded_for(&self) -> Option<Duration> {
        let Rejections { first, last, count } = (*self.rejections.lock())?;
        (count >= OVERLOAD_REJECTIONS_MIN && rt::elapsed_since(last) < OVERLOAD_GAP).then(|| rt::elapsed_since(first))
    }
}

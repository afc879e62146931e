//! The constructors of restore targets. `text` reads and writes them.

use crate::v1::RestoreTarget;
use crate::v1::restore_target::Point;

impl RestoreTarget {
    pub const LATEST: Self = Self { point: None, fraction_ms: 0 };

    pub fn revision(revision: i64) -> Self {
        Self { point: Some(Point::Revision(revision)), fraction_ms: 0 }
    }

    pub fn time(unix_s: u64) -> Self {
        Self { point: Some(Point::UnixS(unix_s)), fraction_ms: 0 }
    }

    /// The state with all writes before this millisecond.
    pub fn time_ms(unix_ms: u64) -> Self {
        Self { fraction_ms: (unix_ms % 1000) as u32, ..Self::time(unix_ms / 1000) }
    }

    /// `None` unless it is a time.
    pub fn unix_ms(&self) -> Option<u64> {
        let Some(Point::UnixS(unix_s)) = self.point else { return None };
        Some(unix_s.saturating_mul(1000).saturating_add(self.fraction_ms.into()))
    }
}

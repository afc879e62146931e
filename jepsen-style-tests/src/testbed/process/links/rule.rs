//! Rules for the bytes in one direction of a link.

use std::time::Duration;

use holdfast_base::rt::TestRng;

/// TCP's shortest retransmission timeout.
const RETRANSMISSION: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkMode {
    #[default]
    Open,
    /// Connections stay open; the data arrives when the link is open again.
    Held,
    /// Existing and new connections are reset.
    Rejected,
}

/// The default has no faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    pub mode: LinkMode,
    pub delay: Duration,
    /// Random addition to the delay, at most. The order of bytes is kept.
    pub jitter: Duration,
    pub bytes_per_s: Option<u32>,
    /// Pieces that are lost at first and arrive with a retransmission.
    pub retransmits_per_mille: u32,
    /// Incremented to reset all connections.
    pub(super) resets: u64,
}

impl Rule {
    #[must_use]
    pub fn held() -> Self {
        Self { mode: LinkMode::Held, ..Self::default() }
    }

    #[must_use]
    pub fn rejected() -> Self {
        Self { mode: LinkMode::Rejected, ..Self::default() }
    }

    #[must_use]
    pub fn delayed(delay: Duration, jitter: Duration) -> Self {
        Self { delay, jitter, ..Self::default() }
    }

    #[must_use]
    pub fn throttled(bytes_per_s: u32) -> Self {
        Self { bytes_per_s: Some(bytes_per_s), ..Self::default() }
    }

    #[must_use]
    pub fn losing(self, retransmits_per_mille: u32) -> Self {
        Self { retransmits_per_mille, ..self }
    }

    #[must_use]
    pub fn lossy(retransmits_per_mille: u32) -> Self {
        Self::default().losing(retransmits_per_mille)
    }

    pub(super) fn has_no_faults(&self) -> bool {
        *self == Self { resets: self.resets, ..Self::default() }
    }

    pub(super) fn transfer_time(&self, bytes: usize, rng: &mut TestRng) -> Duration {
        let mut takes = self.delay;
        if !self.jitter.is_zero() {
            takes += self.jitter.mul_f64(rng.fraction());
        }
        // Retransmissions may be lost too; TCP doubles its timeout every time.
        let mut retransmission_timeout = RETRANSMISSION;
        while retransmission_timeout < RETRANSMISSION * 16
            && rng.fraction() * 1000.0 < f64::from(self.retransmits_per_mille)
        {
            takes += retransmission_timeout;
            retransmission_timeout *= 2;
        }
        if let Some(bytes_per_s) = self.bytes_per_s {
            takes += Duration::from_secs(bytes as u64) / bytes_per_s.max(1);
        }
        takes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(rule: Rule, pieces: usize) -> Duration {
        let mut rng = TestRng::new(7);
        (0..pieces).map(|_| rule.transfer_time(1000, &mut rng)).sum()
    }

    #[test]
    fn transfer_time_follows_link_rule() {
        assert!(Rule::default().has_no_faults() && sum(Rule::default(), 10).is_zero());
        assert!(!Rule::held().has_no_faults() && !Rule::lossy(1).has_no_faults());
        let ms = Duration::from_millis;
        assert_eq!(sum(Rule { bytes_per_s: Some(10_000), ..Rule::default() }, 10), ms(1000));
        let jittered = sum(Rule::delayed(ms(10), ms(10)), 1000);
        assert!(jittered > ms(14_000) && jittered < ms(16_000), "{jittered:?}");
        // A tenth of 1000 pieces waits 200 ms, a tenth of those 400 ms more, and so on: about 24 s.
        let lossy = sum(Rule::lossy(100), 1000);
        assert!(lossy > ms(15_000) && lossy < ms(35_000), "{lossy:?}");
    }
}

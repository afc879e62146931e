//! Limits the rate at which snapshots and comparisons read the source.
//!
//! Sending costs etcd's member several milliseconds of a core for each megabyte. Whether clients notice that depends
//! on its spare capacity. So the rate follows its latency: it grows slowly, and drops after each slow answer.
//!
//! The rate has a floor, at which a read still ends before etcd's compactions overtake it. Snapshots after the first
//! have the full rate, because clients wait for them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_base::rt;
use holdfast_proto::etcdserverpb::AlarmRequest;
use parking_lot::Mutex;

use super::source::{Connection, Source};
use crate::member::Deadline;

/// A slower read could be overtaken by the source's compactions, and a long snapshot makes etcd's file grow.
const BYTES_PER_S_MIN: u64 = 25 * 1024 * 1024;
/// After each answer in time.
const BYTES_PER_S_STEP: u64 = 2 * 1024 * 1024;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Taken before the read begins.
const USUAL_SAMPLES: usize = 5;
/// An answer is slow if it takes this much more than twice the usual time.
const LATENCY_MARGIN: Duration = Duration::from_millis(1);

pub(super) struct Pacer {
    /// 0: no limit.
    bytes_per_s_max: u64,
    bytes_per_s: AtomicU64,
    /// Fills at the highest rate. At a lower one, bytes count for more.
    bucket: Mutex<rt::TokenBucket>,
}

impl Pacer {
    pub fn new(bytes_per_s_max: u64) -> Self {
        let bucket = Mutex::new(rt::TokenBucket::new(bytes_per_s_max, rt::now()));
        Self { bytes_per_s_max, bytes_per_s: AtomicU64::new(bytes_per_s_max), bucket }
    }

    pub async fn wait_after(&self, bytes: usize) {
        if let Some(delay) = self.delay_after(bytes, rt::now()) {
            rt::sleep(delay).await;
        }
    }

    fn delay_after(&self, bytes: usize, now: rt::Instant) -> Option<Duration> {
        let weight = self.bytes_per_s_max as f64 / self.bytes_per_s.load(Ordering::Relaxed).max(1) as f64;
        let mut bucket = self.bucket.lock();
        bucket.take((bytes as f64 * weight) as usize);
        bucket.time_to_token(now)
    }

    /// Runs `read`, and meanwhile adapts the rate to the latency of the member at `endpoint`.
    pub async fn adapt_during<T>(&self, source: &Source, endpoint: &str, read: impl Future<Output = T>) -> T {
        if self.bytes_per_s_max <= BYTES_PER_S_MIN {
            return read.await;
        }
        self.bytes_per_s.store(BYTES_PER_S_MIN, Ordering::Relaxed);
        // On the connection of the read, an answer would wait behind its data.
        let Ok(connection) = Box::pin(source.connect_to(endpoint)).await else { return read.await };
        let mut samples = Vec::new();
        while samples.len() < USUAL_SAMPLES {
            let Some(latency) = sample_latency(&connection).await else { return read.await };
            samples.push(latency);
        }
        samples.sort_unstable();
        let adapting = async {
            loop {
                let latency = sample_latency(&connection).await;
                self.adapt(latency.unwrap_or(Duration::MAX), samples[USUAL_SAMPLES / 2]);
            }
        };
        tokio::select! {
            biased;
            never = adapting => never,
            result = read => result,
        }
    }

    fn adapt(&self, latency: Duration, usual: Duration) {
        let rate = self.bytes_per_s.load(Ordering::Relaxed);
        let rate = if latency > usual * 2 + LATENCY_MARGIN { rate / 3 * 2 } else { rate + BYTES_PER_S_STEP };
        self.bytes_per_s.store(rate.clamp(BYTES_PER_S_MIN, self.bytes_per_s_max), Ordering::Relaxed);
    }
}

/// etcd passes the list of its alarms through its log, so that takes as long as a write, and changes nothing.
async fn sample_latency(connection: &Connection) -> Option<Duration> {
    rt::sleep(SAMPLE_INTERVAL).await;
    let begun = rt::now();
    connection.call(AlarmRequest::default(), Deadline::after(SAMPLE_TIMEOUT)).await.ok()?;
    Some(rt::elapsed_since(begun))
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;
    const USUAL: Duration = Duration::from_millis(2);

    /// The mebibytes of the last 10 s of 20, if each `nth` answer is slow.
    fn read_with_slow_answers(nth: u32) -> usize {
        let (pacer, start) = (Pacer::new(100 * MIB as u64), rt::now());
        let (mut elapsed, mut samples, mut read) = (Duration::ZERO, 0_u32, 0);
        while elapsed.as_secs() < 20 {
            while SAMPLE_INTERVAL * samples <= elapsed {
                samples += 1;
                pacer.adapt(if samples.is_multiple_of(nth) { USUAL * 3 } else { USUAL * 2 }, USUAL);
            }
            elapsed += pacer.delay_after(MIB, start + elapsed).unwrap_or_default();
            read += usize::from(elapsed.as_secs() >= 10);
        }
        read
    }

    #[test]
    fn rate_follows_the_latency_between_its_bounds() {
        for (nth, expected) in [(u32::MAX, 990..1010), (100, 900..1000), (10, 400..550), (1, 245..255)] {
            let read = read_with_slow_answers(nth);
            assert!(expected.contains(&read), "{read} MiB with one slow answer in {nth}");
        }
    }
}

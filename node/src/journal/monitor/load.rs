//! A sample of this member's calls during the last hour, in memory.
//!
//! A call is kept with a chance in proportion to its cost, and then stands for all calls like it that were not kept:
//! *priority sampling* (Duffield, Lund and Thorup, JACM 2007). Any sum over the sample, such as the bytes of one user
//! below one prefix, estimates the true sum without bias.
//!
//! ```text
//!   priority = cost / a random number in (0, 1]      a window keeps the calls with the highest ones
//!   weight   = max(1, threshold / cost)              the threshold is the highest priority that was dropped
//! ```
//!
//! Most calls are below the threshold, and cost two atomic loads.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use holdfast_base::types::Revision;
use holdfast_proto::peer::{MemberLoad, MemberLoadRequest, member_load};
use holdfast_proto::v1::SampledCall;
use holdfast_store::mvcc::author;
use parking_lot::Mutex;

/// Of a finished window. All windows together take about 5 MB.
const SAMPLES_MAX: usize = 256;
const SLOWEST_MAX: usize = 10;
/// Of a second, and of a minute. One more than a full period, which need not begin with a window.
const WINDOWS_MAX: usize = 61;
pub const MINUTE_S: u64 = 60;
pub const KEY_BYTES_MAX: usize = 96;
/// So many bytes, or so much time, cost as much as one call.
const COST_BYTES: f32 = 4096.0;
const COST_TIME_US: f32 = 10_000.0;

/// A call that has ended, or a response on a stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct Call<'c> {
    pub method: &'static str,
    pub user: Option<&'c Arc<str>>,
    pub client: Option<IpAddr>,
    /// The first one.
    pub key: &'c [u8],
    pub bytes: u64,
    pub time_us: u64,
    pub is_on_stream: bool,
}

#[derive(Clone, Debug)]
struct Sample {
    method: &'static str,
    user: Option<Arc<str>>,
    client: Option<IpAddr>,
    key: Box<[u8]>,
    bytes: u64,
    time_us: u64,
    is_on_stream: bool,
    unix_s: u64,
    priority: f32,
}

fn cost(bytes: u64, time_us: u64) -> f32 {
    1.0 + bytes as f32 / COST_BYTES + time_us as f32 / COST_TIME_US
}

/// A number in (0, 1] that does not depend on the neighbors of `seed`: the finalizer of SplitMix64.
fn uniform(seed: u64) -> f32 {
    let mut mixed = seed.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    ((mixed >> 40) + 1) as f32 / (1 << 24) as f32
}

pub fn user_label(user: Option<&str>) -> String {
    author::cut_user(user.unwrap_or_default()).to_owned()
}

impl Sample {
    fn is_wanted(&self, request: &MemberLoadRequest) -> bool {
        let prefix = &request.prefix[..request.prefix.len().min(KEY_BYTES_MAX)];
        self.key.starts_with(prefix) && request.user.as_deref().is_none_or(|user| self.user.as_deref() == Some(user))
    }

    fn to_wire(&self) -> SampledCall {
        SampledCall {
            unix_s: self.unix_s,
            member: String::new(),
            method: self.method.to_owned(),
            user: user_label(self.user.as_deref()),
            client: self.client.map(|client| client.to_canonical().to_string()).unwrap_or_default(),
            key: Bytes::copy_from_slice(&self.key),
            bytes: self.bytes,
            time_us: self.time_us,
        }
    }
}

/// The calls of a second or of a minute.
#[derive(Clone, Debug, Default)]
struct Window {
    unix_s: u64,
    /// All calls with a priority above `threshold`.
    samples: Vec<Sample>,
    threshold: f32,
    /// Slowest first.
    slowest: Vec<Sample>,
}

impl Window {
    fn thin_out(&mut self) {
        if self.samples.len() > SAMPLES_MAX {
            let by_priority = |a: &Sample, b: &Sample| b.priority.total_cmp(&a.priority);
            self.threshold = self.samples.select_nth_unstable_by(SAMPLES_MAX, by_priority).1.priority;
            self.samples.truncate(SAMPLES_MAX);
        }
    }

    /// A call must be slower to be among the slowest.
    fn slow_us(&self) -> u64 {
        self.slowest.get(SLOWEST_MAX - 1).map_or(0, |last| last.time_us)
    }

    fn add_if_slow(&mut self, sample: &Sample) {
        if sample.time_us > self.slow_us() {
            let position = self.slowest.partition_point(|other| other.time_us >= sample.time_us);
            self.slowest.insert(position, sample.clone());
            self.slowest.truncate(SLOWEST_MAX);
        }
    }

    fn merge(&mut self, other: &Self) {
        let threshold = self.threshold.max(other.threshold);
        self.samples.extend_from_slice(&other.samples);
        self.samples.retain(|sample| sample.priority > threshold);
        self.threshold = threshold;
        self.thin_out();
        other.slowest.iter().for_each(|sample| self.add_if_slow(sample));
    }
}

#[derive(Debug, Default)]
struct Windows {
    second: Window,
    /// Without `second`.
    minute: Window,
    seconds: VecDeque<Arc<Window>>,
    minutes: VecDeque<Arc<Window>>,
    /// The revision at the start of the previous second, and of this one.
    revisions: [Revision; 2],
}

fn finish(window: &mut Window, finished: &mut VecDeque<Arc<Window>>, next_unix_s: u64) {
    let mut window = std::mem::replace(window, Window { unix_s: next_unix_s, ..Window::default() });
    window.samples.shrink_to_fit();
    if finished.len() == WINDOWS_MAX {
        finished.pop_front();
    }
    finished.push_back(Arc::new(window));
}

#[derive(Debug, Default)]
pub struct LoadSampler {
    windows: Mutex<Windows>,
    /// Copies from the current second, for calls that need no lock. The first has the bits of an `f32`.
    threshold: AtomicU32,
    slow_us: AtomicU64,
}

impl LoadSampler {
    /// `seed` differs for each call.
    pub fn record(&self, seed: u64, call: &Call<'_>) {
        let Call { method, user, client, key, bytes, time_us, is_on_stream } = *call;
        let priority = cost(bytes, time_us) / uniform(seed);
        let threshold = f32::from_bits(self.threshold.load(Ordering::Relaxed));
        if priority <= threshold && time_us <= self.slow_us.load(Ordering::Relaxed) {
            return;
        }
        let (user, key) = (user.cloned(), key[..key.len().min(KEY_BYTES_MAX)].into());
        let window = &mut self.windows.lock().second;
        let sample =
            Sample { method, user, client, key, bytes, time_us, is_on_stream, unix_s: window.unix_s, priority };
        window.add_if_slow(&sample);
        if priority > window.threshold {
            window.samples.push(sample);
        }
        if window.samples.len() >= 2 * SAMPLES_MAX {
            window.thin_out();
        }
        self.publish(window);
    }

    fn publish(&self, second: &Window) {
        self.threshold.store(second.threshold.to_bits(), Ordering::Relaxed);
        self.slow_us.store(second.slow_us(), Ordering::Relaxed);
    }

    /// Finishes the windows whose time is over. `revision` is the member's.
    pub(super) fn advance_to(&self, unix_s: u64, revision: Revision) {
        let Windows { second, minute, seconds, minutes, revisions } = &mut *self.windows.lock();
        if second.unix_s == unix_s {
            return;
        }
        second.thin_out();
        minute.merge(second);
        finish(second, seconds, unix_s);
        if minute.unix_s != unix_s - unix_s % MINUTE_S {
            finish(minute, minutes, unix_s - unix_s % MINUTE_S);
        }
        *revisions = [revisions[1], revision];
        self.publish(second);
    }

    /// The member's revision of one to two seconds ago.
    pub(super) fn earlier_revision(&self) -> Revision {
        self.windows.lock().revisions[0]
    }

    /// Without the name of the member and its watchers.
    pub(super) fn load(&self, request: &MemberLoadRequest) -> MemberLoad {
        let mut windows: Vec<Arc<Window>> = {
            let Windows { second, minute, seconds, minutes, .. } = &*self.windows.lock();
            let (finished, open) = if request.step_s == 1 { (seconds, None) } else { (minutes, Some(minute)) };
            finished.iter().cloned().chain(open.into_iter().chain([second]).cloned().map(Arc::new)).collect()
        };
        windows.retain(|window| (request.from_unix_s..request.to_unix_s).contains(&window.unix_s));
        let (mut load, mut slow) = (MemberLoad::default(), Window::default());
        for window in windows {
            for sample in window.samples.iter().filter(|sample| sample.is_wanted(request)) {
                let weight = (window.threshold / cost(sample.bytes, sample.time_us)).max(1.0).into();
                let (call, is_on_stream) = (Some(sample.to_wire()), sample.is_on_stream);
                load.samples.push(member_load::Sample { call, weight, is_on_stream });
            }
            // The slowest of one user or prefix may be only among the samples.
            let others = window.samples.iter().filter(|sample| sample.time_us < window.slow_us());
            let wanted = window.slowest.iter().chain(others).filter(|sample| sample.is_wanted(request));
            wanted.for_each(|sample| slow.add_if_slow(sample));
        }
        MemberLoad { slowest: slow.slowest.iter().map(Sample::to_wire).collect(), ..load }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_S: u64 = 6000;

    /// Requests and bytes.
    fn sums(sampler: &LoadSampler, seconds: u64, step_s: u32, user: &str) -> [f64; 2] {
        let (from_unix_s, to_unix_s, user) = (START_S, START_S + seconds, Some(user.to_owned()));
        let load = sampler.load(&MemberLoadRequest { from_unix_s, to_unix_s, step_s, user, ..Default::default() });
        let bytes = |sample: &member_load::Sample| sample.weight * sample.call.as_ref().unwrap().bytes as f64;
        [load.samples.iter().map(|sample| sample.weight).sum(), load.samples.iter().map(bytes).sum()]
    }

    /// Each second, ann makes `calls` small calls, and bob one large and slow one.
    fn sampler_after(seconds: u64, calls: u64) -> LoadSampler {
        let (sampler, [ann, bob]) = (LoadSampler::default(), ["ann", "bob"].map(Arc::from));
        for second in 0..seconds {
            sampler.advance_to(START_S + second, Revision(second as i64));
            for number in 0..=calls {
                let (user, bytes, time_us) = if number == calls / 2 { (&bob, 1 << 26, 900) } else { (&ann, 100, 50) };
                let call = Call { user: Some(user), key: &[7; 200], bytes, time_us, ..Call::default() };
                sampler.record(second * (calls + 1) + number, &call);
            }
        }
        sampler
    }

    #[test]
    fn few_calls_are_counted_exactly() {
        assert_eq!(sums(&sampler_after(3, 200), 3, 1, "ann"), [600.0, 60_000.0]);
    }

    #[test]
    fn many_calls_are_estimated_and_rare_heavy_ones_are_kept() {
        let sampler = sampler_after(50, 10_000);
        for (step_s, error_max) in [(1, 0.03), (60, 0.2)] {
            let [requests, bytes] = sums(&sampler, 50, step_s, "ann");
            assert!((requests / 500_000.0 - 1.0).abs() < error_max, "{requests} in steps of {step_s} s");
            assert!((bytes / requests - 100.0).abs() < 0.1);
            assert_eq!(sums(&sampler, 50, step_s, "bob")[0], 50.0);
        }
        let all = MemberLoadRequest { to_unix_s: u64::MAX, step_s: 60, ..MemberLoadRequest::default() };
        let slowest = sampler.load(&all).slowest;
        assert!(slowest.len() == SLOWEST_MAX && slowest.iter().all(|call| call.user == "bob"), "{slowest:?}");
        assert_eq!(sampler.earlier_revision(), Revision(48));
    }

    #[test]
    fn memory_is_bounded() {
        let sampler = sampler_after(2 * 3600, 20);
        let Windows { seconds, minutes, .. } = &*sampler.windows.lock();
        assert_eq!([seconds.len(), minutes.len()], [WINDOWS_MAX; 2]);
        assert!(minutes.iter().all(|it| it.samples.len() == SAMPLES_MAX && it.samples[0].key.len() == KEY_BYTES_MAX));
    }
}

//! Keys, values and requests. Requests depend only on seed, round and client number, so they are the same for every
//! contender.
//!
//! Values are slices of one random block: they do not compress and need no copy. A key contains the size of its value,
//! `bench/4096/00000017`, so that the null server can answer a get.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{Rng, RngExt, SeedableRng};
use serde::Serialize;

/// Much more than a server compresses at a time.
const NOISE_BYTES: usize = 4 * 1024 * 1024;
const MIXED_PUT_PERCENT: u32 = 20;
/// The default of Kubernetes' clients.
const PAGE_KEYS: u32 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum BenchWorkload {
    Put,
    /// Linearizable read.
    Get,
    /// Serializable read, from the member's own state.
    SerializableGet,
    /// 80 % linearizable gets, 20 % puts.
    Mixed,
    /// The first page of a list from a random key on, with the count. The null server cannot answer it.
    FirstPage,
    /// All clients add to one counter.
    Add,
}

impl fmt::Display for BenchWorkload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Put => "put",
            Self::Get => "linearizable get",
            Self::SerializableGet => "serializable get",
            Self::Mixed => "mixed (80 % linearizable get, 20 % put)",
            Self::FirstPage => "first page",
            Self::Add => "addition to one counter",
        })
    }
}

/// Clients that each have one request in flight.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct ClosedLoop {
    pub workload: BenchWorkload,
    pub value_bytes: u32,
    pub clients: u32,
}

impl fmt::Display for ClosedLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {} B, {} clients", self.workload, self.value_bytes, self.clients)
    }
}

#[derive(Clone)]
pub struct Dataset {
    pub value_bytes: u32,
    keys: Arc<[Bytes]>,
    /// Whether each put creates a key beside the one that it has drawn.
    is_growing: bool,
    noise: Bytes,
    seed: u64,
}

pub enum BenchRequest {
    Put(PutRequest),
    Add,
    Get(RangeRequest),
    /// With the number of its first key.
    Page(RangeRequest, usize),
}

impl Dataset {
    pub fn new(keys: u32, value_bytes: u32, seed: u64) -> Arc<Self> {
        let mut noise = vec![0; NOISE_BYTES + value_bytes as usize];
        SmallRng::seed_from_u64(seed).fill_bytes(&mut noise);
        let keys = (0..keys).map(|number| format!("bench/{value_bytes}/{number:08}").into()).collect();
        Arc::new(Self { value_bytes, keys, is_growing: false, noise: noise.into(), seed })
    }

    /// The same, but puts create keys all over the existing ones.
    pub fn growing(&self) -> Arc<Self> {
        Arc::new(Self { is_growing: true, ..self.clone() })
    }

    /// In ascending order.
    pub fn keys(&self) -> &[Bytes] {
        &self.keys
    }

    /// At most `limit` keys, of the range from the key with the number `first` to the end of the prefix.
    pub fn page(&self, first: usize, limit: u32) -> RangeRequest {
        let range_end = format!("bench/{}0", self.value_bytes).into();
        RangeRequest { key: self.keys[first].clone(), range_end, limit: limit.into(), ..RangeRequest::default() }
    }

    /// Every `stride`th key from `first` on.
    pub fn fill(self: &Arc<Self>, first: usize, stride: usize) -> impl Iterator<Item = PutRequest> + Send + use<> {
        let dataset = Arc::clone(self);
        let mut rng = SmallRng::seed_from_u64(self.seed ^ first as u64);
        (first..self.keys.len()).step_by(stride).map(move |at| PutRequest {
            key: dataset.keys[at].clone(),
            value: dataset.value(&mut rng),
            ..PutRequest::default()
        })
    }

    /// Every key once, in random order, which is the expensive case for an LSM tree.
    pub fn scattered(&self) -> impl Iterator<Item = (&Bytes, Bytes)> {
        let (mut rng, mut order) = (SmallRng::seed_from_u64(self.seed), Vec::from_iter(&*self.keys));
        order.shuffle(&mut rng);
        order.into_iter().map(move |key| (key, self.value(&mut rng)))
    }

    pub fn requests(self: &Arc<Self>, case: &ClosedLoop, round: u32, client: u32) -> Requests {
        let stream = (u64::from(round) << 32) | u64::from(client);
        let seed = self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(stream);
        Requests { dataset: Arc::clone(self), workload: case.workload, rng: SmallRng::seed_from_u64(seed) }
    }

    fn value(&self, rng: &mut SmallRng) -> Bytes {
        let from = rng.random_range(0..NOISE_BYTES);
        self.noise.slice(from..from + self.value_bytes as usize)
    }
}

/// Size of the value that the null server returns for this key.
pub fn value_bytes_of(key: &[u8]) -> Option<usize> {
    let mut parts = std::str::from_utf8(key).ok()?.split('/');
    (parts.next()? == "bench").then_some(())?;
    parts.next()?.parse().ok()
}

pub struct Requests {
    dataset: Arc<Dataset>,
    workload: BenchWorkload,
    rng: SmallRng,
}

impl Requests {
    pub fn draw(&mut self) -> BenchRequest {
        let at = self.rng.random_range(0..self.dataset.keys.len());
        let key = self.dataset.keys[at].clone();
        match self.workload {
            BenchWorkload::Put => self.put(key),
            BenchWorkload::Get => get(key, Consistency::Linearizable),
            BenchWorkload::SerializableGet => get(key, Consistency::Serializable),
            BenchWorkload::Mixed if self.rng.random_ratio(MIXED_PUT_PERCENT, 100) => self.put(key),
            BenchWorkload::Mixed => get(key, Consistency::Linearizable),
            BenchWorkload::FirstPage => BenchRequest::Page(self.dataset.page(at, PAGE_KEYS), at),
            BenchWorkload::Add => BenchRequest::Add,
        }
    }

    pub fn dataset(&self) -> &Dataset {
        &self.dataset
    }

    fn put(&mut self, key: Bytes) -> BenchRequest {
        let value = self.dataset.value(&mut self.rng);
        let key = if self.dataset.is_growing { [&key[..], &self.rng.random::<[u8; 4]>()].concat().into() } else { key };
        BenchRequest::Put(PutRequest { key, value, ..PutRequest::default() })
    }
}

#[derive(PartialEq)]
enum Consistency {
    Linearizable,
    Serializable,
}

fn get(key: Bytes, consistency: Consistency) -> BenchRequest {
    BenchRequest::Get(RangeRequest {
        key,
        serializable: consistency == Consistency::Serializable,
        ..RangeRequest::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn case(workload: BenchWorkload) -> ClosedLoop {
        ClosedLoop { workload, value_bytes: 256, clients: 2 }
    }

    fn draws(seed: u64, workload: BenchWorkload, client: u32) -> Vec<(Bytes, Bytes)> {
        let mut requests = Dataset::new(100, 256, seed).requests(&case(workload), 0, client);
        let drawn = (0..1000).map(|_| match requests.draw() {
            BenchRequest::Put(put) => (put.key, put.value),
            BenchRequest::Get(get) | BenchRequest::Page(get, _) => (get.key, Bytes::new()),
            BenchRequest::Add => Default::default(),
        });
        drawn.collect()
    }

    #[test]
    fn requests_depend_on_seed_and_client() {
        assert_eq!(draws(1, BenchWorkload::Mixed, 0), draws(1, BenchWorkload::Mixed, 0));
        assert_ne!(draws(1, BenchWorkload::Mixed, 0), draws(2, BenchWorkload::Mixed, 0));
        assert_ne!(draws(1, BenchWorkload::Mixed, 0), draws(1, BenchWorkload::Mixed, 1));
    }

    #[test]
    fn mixed_workload_has_one_fifth_puts() {
        let puts = draws(1, BenchWorkload::Mixed, 0).iter().filter(|(_, value)| !value.is_empty()).count();
        assert!((150..250).contains(&puts), "{puts} of 1000");
        assert!(draws(1, BenchWorkload::Put, 0).iter().all(|(_, value)| value.len() == 256));
    }

    #[test]
    fn fill_writes_every_key_once_with_its_size() {
        let dataset = Dataset::new(10, 4096, 1);
        let mut keys: Vec<_> = (0..3).flat_map(|first| dataset.fill(first, 3)).map(|put| put.key).collect();
        keys.sort();
        assert_eq!(keys, *dataset.keys);
        assert_eq!(value_bytes_of(&keys[9]), Some(4096));
        assert_eq!(value_bytes_of(b"else/4096/1"), None);
    }
}

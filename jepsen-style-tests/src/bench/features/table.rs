//! The features. To measure a new one, add a row to [`FEATURES`].

use bytes::Bytes;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use serde::Serialize;

use super::interfaces::Interface::{self, Agent, Client, Ctl, Grpc, Http, Json};
use super::keys::Keys;
use crate::bench::cases::VALUE_BYTES;

pub const LARGE_VALUE_BYTES: usize = 1_000_000;
pub const LARGE_VALUES: u32 = 16;

#[derive(Serialize)]
pub struct Feature {
    pub name: &'static str,
    pub clients: usize,
    #[serde(skip)]
    pub writes: bool,
    #[serde(skip)]
    pub interfaces: &'static [Interface],
    /// The steps of one operation.
    #[serde(skip)]
    pub draw: fn(&mut Turn<'_>) -> Vec<Step>,
}

/// A request, or a few that an interface makes in its own way.
pub enum Step {
    Read(Read),
    Put(String, Bytes),
    /// With the number of keys that it must delete.
    DeletePrefix(String, usize),
    /// Of reads and puts.
    Txn(Vec<Step>),
    /// The names of one level, with their number.
    List(String, usize),
    /// Grants a lease, and revokes it.
    Lease,
    /// Takes a lock, and releases it.
    Lock(String),
    /// Starts a watch of a key, puts that key, and waits for the event.
    Watch(String),
    /// A login, if there are users, and a new stream that renews a lease.
    Renewal,
    Hash,
    Snapshot,
}

#[derive(Default)]
pub struct Read {
    pub key: String,
    pub is_prefix: bool,
    pub limit: i64,
    pub revision: i64,
    pub keys_only: bool,
    pub serializable: bool,
    /// How many keys it must return.
    pub expected: usize,
}

/// What the next operation of a client is drawn from.
pub struct Turn<'k> {
    pub keys: &'k Keys,
    pub rng: SmallRng,
    pub client: usize,
    /// Has all keys, and is not the newest one.
    pub revision: i64,
    /// Of earlier operations.
    pub number: u64,
}

impl Turn<'_> {
    fn get(&mut self) -> Read {
        Read { key: self.keys.any_key(&mut self.rng), expected: 1, ..Read::default() }
    }

    fn prefix(&mut self, keys: u32) -> Read {
        let key = self.keys.any_prefix(&mut self.rng, keys);
        Read { key, is_prefix: true, expected: keys as usize, ..Read::default() }
    }

    fn large_prefix(&mut self) -> Read {
        self.prefix(self.keys.large_prefix_keys())
    }

    fn page(&mut self, limit: usize) -> Read {
        Read { limit: limit as i64, expected: limit, ..self.large_prefix() }
    }

    fn put(&mut self) -> Step {
        let key = self.keys.any_key(&mut self.rng);
        self.put_at(key)
    }

    fn put_at(&mut self, key: String) -> Step {
        Step::Put(key, self.keys.value(&mut self.rng, VALUE_BYTES as usize))
    }

    /// A transaction with 100 puts below a prefix of this client.
    fn bulk(&mut self, name: &str) -> (Step, String) {
        let prefix = self.keys.other(format_args!("{name}/{}/", self.client));
        (Step::Txn((0..100).map(|number| self.put_at(format!("{prefix}{number}"))).collect()), prefix)
    }

    fn large_key(&mut self) -> String {
        self.keys.other(format_args!("large/{}", self.rng.random_range(0..LARGE_VALUES)))
    }

    fn head_of_queue(&self) -> Step {
        Step::Read(Read { key: self.keys.other("queue/"), is_prefix: true, limit: 1, expected: 1, ..Read::default() })
    }
}

const ALL: &[Interface] = &[Grpc, Json, Http, Client, Agent, Ctl];
const LIBRARIES: &[Interface] = &[Grpc, Client, Agent];

const fn reads(
    name: &'static str,
    clients: usize,
    interfaces: &'static [Interface],
    draw: fn(&mut Turn<'_>) -> Vec<Step>,
) -> Feature {
    Feature { name, clients, writes: false, interfaces, draw }
}

const fn writes(
    name: &'static str,
    clients: usize,
    interfaces: &'static [Interface],
    draw: fn(&mut Turn<'_>) -> Vec<Step>,
) -> Feature {
    Feature { name, clients, writes: true, interfaces, draw }
}

pub static FEATURES: &[Feature] = &[
    reads("get", 256, ALL, |turn| vec![Step::Read(turn.get())]),
    reads("get alone", 1, LIBRARIES, |turn| vec![Step::Read(turn.get())]),
    reads("serializable get", 256, &[Grpc], |turn| vec![Step::Read(Read { serializable: true, ..turn.get() })]),
    reads("get at an old revision", 64, &[Grpc], |turn| {
        vec![Step::Read(Read { revision: turn.revision, ..turn.get() })]
    }),
    reads("get of 1 MB", 4, &[Grpc, Http, Client], |turn| {
        vec![Step::Read(Read { key: turn.large_key(), ..turn.get() })]
    }),
    reads("prefix of 10 keys", 64, ALL, |turn| vec![Step::Read(turn.prefix(10))]),
    reads("large prefix", 2, &[Grpc, Json, Ctl], |turn| vec![Step::Read(turn.large_prefix())]),
    reads("keys of a large prefix", 2, &[Grpc], |turn| {
        vec![Step::Read(Read { keys_only: true, ..turn.large_prefix() })]
    }),
    reads("page of 500 keys", 8, &[Grpc], |turn| vec![Step::Read(turn.page(500))]),
    reads("page in a transaction", 8, &[Grpc], |turn| vec![Step::Txn(vec![Step::Read(turn.page(10))])]),
    reads("50 gets in a transaction", 16, &[Grpc], |turn| {
        vec![Step::Txn((0..50).map(|_| Step::Read(turn.get())).collect())]
    }),
    reads("head of a long-used queue", 16, &[Grpc], |turn| vec![turn.head_of_queue()]),
    reads("ls", 2, &[Ctl], |turn| vec![Step::List(turn.prefix(1000).key, 1000)]),
    reads("HashKV", 1, &[Grpc], |_| vec![Step::Hash]),
    reads("snapshot file", 1, &[Grpc, Ctl], |_| vec![Step::Snapshot]),
    reads("new lease stream", 8, &[Grpc], |_| vec![Step::Renewal]),
    writes("put", 256, ALL, |turn| vec![turn.put()]),
    writes("put alone", 1, LIBRARIES, |turn| vec![turn.put()]),
    writes("put of 1 MB", 4, &[Grpc], |turn| {
        vec![Step::Put(turn.large_key(), turn.keys.value(&mut turn.rng, LARGE_VALUE_BYTES))]
    }),
    writes("put and page in a transaction", 16, &[Grpc], |turn| {
        vec![Step::Txn(vec![turn.put(), Step::Read(turn.page(10))])]
    }),
    writes("100 puts in a transaction", 8, &[Grpc, Json], |turn| vec![turn.bulk("kept").0]),
    writes("100 puts, then their deletion", 8, &[Grpc], |turn| {
        let (puts, prefix) = turn.bulk("deleted");
        vec![puts, Step::DeletePrefix(prefix, 100)]
    }),
    writes("lease", 64, &[Grpc, Client], |_| vec![Step::Lease]),
    writes("contended lock", 16, LIBRARIES, |turn| vec![Step::Lock(turn.keys.other("lock"))]),
    writes("new watch and its event", 16, LIBRARIES, |turn| {
        vec![Step::Watch(turn.keys.other(format_args!("watched/{}", turn.client)))]
    }),
];

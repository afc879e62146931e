//! The keyring: all data keys of an archive, and the newest one wrapped by each master key.
//!
//! ```text
//! key     = keyring/<number>-<copy>-<digest>
//! object  = "HFKEYS01" | Keyring
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_backup::encryption::{Key, KeyId};
use holdfast_base::codec::hex;
use holdfast_base::rt;
use holdfast_proto::archive::{self as wire, DataKey, DataKeys, KeyringHeader, WrappedKey};
use holdfast_proto::v1::MasterKey;
use prost::Message as _;

use super::master_keys::MasterKeys;
use crate::archive::objects::{key_of, numbers_in, sha256};

pub(super) const KEYRING: &str = "keyring";
const MAGIC: &[u8; 8] = b"HFKEYS01";
/// Without the keyring nothing can be read, so one damaged object must not lose it.
const COPIES: u64 = 2;
pub(super) const MASTER_KEYS_MAX: usize = 16;

/// A keyring whose digest is right. Nothing in it is authenticated yet.
pub(super) struct Locked {
    key: String,
    stored: Bytes,
    wire: wire::Keyring,
    header: KeyringHeader,
}

impl Locked {
    pub fn decode(key: &str, stored: Bytes) -> Result<Self, &'static str> {
        if !key.ends_with(&hex(&sha256(&stored))) {
            return Err("content does not match the digest in the name");
        }
        let wire = stored.strip_prefix(MAGIC).and_then(|rest| wire::Keyring::decode(rest).ok());
        let wire = wire.ok_or("unknown format; use the version that wrote it")?;
        let header = KeyringHeader::decode(wire.header.clone()).map_err(|_| "invalid header")?;
        if numbers_in(key, KEYRING).is_none_or(|[number, _copy]| number != header.number) {
            return Err("content does not match the name");
        }
        if header.wrapped.len() > MASTER_KEYS_MAX {
            return Err("too many master keys");
        }
        Ok(Self { key: key.to_owned(), stored, wire, header })
    }

    pub fn number(&self) -> u64 {
        self.header.number
    }

    pub async fn open(self, masters: &MasterKeys) -> Result<Keyring, String> {
        let newest = masters.unwrap_any(&self.header.wrapped).await;
        let newest = newest.map_err(|error| format!("wrong key for {}: {error}", self.key))?;
        let opened = DataKey::decode(newest.as_slice()).ok().and_then(|newest| {
            let key = Key::from_bytes(&newest.key)?;
            let all = DataKeys::decode(key.open(&self.wire.header, &self.wire.sealed)?.as_slice()).ok()?;
            Some(Keyring { stored: self.stored, header: self.header, key, newest, all: by_id(all.keys) })
        });
        opened.ok_or_else(|| format!("{} is forged: authentication failed; delete it", self.key))
    }
}

fn by_id(keys: impl IntoIterator<Item = DataKey>) -> BTreeMap<KeyId, DataKey> {
    keys.into_iter().filter_map(|it| Some((Key::from_bytes(&it.key)?.id(), it))).collect()
}

pub(super) struct Keyring {
    stored: Bytes,
    header: KeyringHeader,
    /// That of `newest`.
    key: Key,
    newest: DataKey,
    all: BTreeMap<KeyId, DataKey>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Keyring({})", self.header.number)
    }
}

pub(super) fn new_data_key(generation: u64) -> DataKey {
    DataKey { generation, key: Key::random().bytes().to_vec().into(), created_unix_ms: rt::wall_unix_ms() }
}

impl Keyring {
    /// `header` wraps `newest`, which [`new_data_key`] has made.
    pub fn new(header: KeyringHeader, newest: DataKey, older: Vec<DataKey>) -> Self {
        let key = Key::from_bytes(&newest.key).expect("a whole key");
        let all = by_id(older.into_iter().chain([newest.clone()]));
        let encoded = Bytes::from(header.encode_to_vec());
        let sealed = key.seal(&encoded, &DataKeys { keys: all.values().cloned().collect() }.encode_to_vec()).into();
        let stored = [MAGIC.as_slice(), &wire::Keyring { header: encoded, sealed }.encode_to_vec()].concat().into();
        Self { stored, header, key, newest, all }
    }

    pub async fn first(masters: &MasterKeys) -> Result<Self, String> {
        let newest = new_data_key(1);
        let mut wrapped = Vec::new();
        add_wrapped(&mut wrapped, masters.wrap_with_all(&newest.encode_to_vec()).await?)?;
        Ok(Self::new(KeyringHeader { number: 1, wrapped }, newest, Vec::new()))
    }

    /// With the same master keys and the same newest data key.
    pub fn merged_with(&self, others: &[Arc<Self>]) -> Self {
        let number = others.iter().map(|other| other.number()).fold(self.number(), u64::max).saturating_add(1);
        let older = others.iter().flat_map(|other| other.data_keys()).chain(self.data_keys()).cloned().collect();
        Self::new(KeyringHeader { number, ..self.header.clone() }, self.newest.clone(), older)
    }

    pub fn has_data_keys_of(&self, other: &Self) -> bool {
        other.all.keys().all(|id| self.all.contains_key(id))
    }

    pub fn master_ids(&self) -> BTreeSet<String> {
        self.wrapped().iter().map(|wrapped| master_of(wrapped).id).collect()
    }

    pub fn number(&self) -> u64 {
        self.header.number
    }

    /// The highest one is used for new objects. The generation comes first, because the master keys authenticate it:
    /// the holder of a removed key can forge any number, but only with a data key that it knows.
    pub fn rank(&self) -> (u64, u64, Bytes) {
        (self.newest.generation, self.header.number, self.stored.clone())
    }

    pub fn is_from(&self, locked: &Locked) -> bool {
        self.stored == locked.stored
    }

    pub fn stored(&self) -> Bytes {
        self.stored.clone()
    }

    pub fn object_keys(&self) -> Vec<String> {
        (0..COPIES).map(|copy| key_of(KEYRING, &[self.header.number, copy], &sha256(&self.stored))).collect()
    }

    pub fn wrapped(&self) -> &[WrappedKey] {
        &self.header.wrapped
    }

    pub fn newest(&self) -> &DataKey {
        &self.newest
    }

    pub fn newest_key(&self) -> &Key {
        &self.key
    }

    pub fn data_keys(&self) -> impl Iterator<Item = &DataKey> {
        self.all.values()
    }

    pub fn data_key(&self, id: KeyId) -> Option<Key> {
        Key::from_bytes(&self.all.get(&id)?.key)
    }
}

pub(super) fn master_of(wrapped: &WrappedKey) -> MasterKey {
    wrapped.master.clone().unwrap_or_default()
}

/// Adds those whose master keys are new.
pub(super) fn add_wrapped(all: &mut Vec<WrappedKey>, added: Vec<WrappedKey>) -> Result<(), String> {
    for wrapped in added {
        if all.iter().all(|known| master_of(known).id != master_of(&wrapped).id) {
            all.push(wrapped);
        }
    }
    if all.len() > MASTER_KEYS_MAX {
        return Err(format!("too many master keys: an archive has at most {MASTER_KEYS_MAX}"));
    }
    Ok(())
}

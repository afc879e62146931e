//! The keys of an encrypted archive (decisions/0039).
//!
//! ```text
//!   master keys      in key files or a KMS (master_keys.rs); each alone is enough
//!       | wrap
//!   data keys        in the keyring, an object at the top of the store (keyring.rs)
//!       | seal
//!   objects          of all timelines (objects.rs)
//! ```
//!
//! An archive is encrypted from its first object on, or never. A member with a key neither writes nor accepts plain
//! objects, and a member without one does not write into an archive that has a keyring.

mod changes;
mod keyring;
mod kms;
mod master_keys;
#[cfg(all(test, not(madsim)))]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_backup::encryption::{Key, KeyId};
use holdfast_base::env::Disk;
use holdfast_base::rt;
use holdfast_proto::archive::WrappedKey;
use tokio::sync::Mutex;

use self::keyring::{KEYRING, Keyring};
use self::master_keys::MasterKeys;
pub use self::master_keys::{KeySources, read_key_file};
use super::objects::{OBJECT_TIMEOUT, numbers_in, store_error};
use super::{Archive, ArchiveError, ObjectStore, PutMode};

/// A member that writes looks for a new keyring after this time.
const KEYRING_AGE_MAX: Duration = Duration::from_secs(30);
/// The newest ones are read. A change leaves two.
const KEYRING_OBJECTS_MAX: usize = 32;
const NO_KEY: &str = "archive is encrypted: give its key with --archive-key-file or --archive-kms-socket";
const NO_KEYRING: &str = "archive has no keyring: either it is not encrypted, or its directory `keyring` was lost; to \
                          read a plain archive, give no key; to switch encryption on, use a new --archive-url";

/// An object store with the keys of the archive in it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ArchiveStore {
    pub(super) objects: Arc<dyn ObjectStore>,
    /// `None` without a key.
    sources: Option<(KeySources, Arc<dyn Disk>)>,
    /// Locked during reads of the keyring, so that concurrent downloads share one.
    known: Arc<Mutex<Known>>,
}

impl ArchiveStore {
    /// Key files are read from `disk`.
    pub fn new(objects: Arc<dyn ObjectStore>, sources: &KeySources, disk: &Arc<dyn Disk>) -> Self {
        Self { sources: sources.is_any().then(|| (sources.clone(), Arc::clone(disk))), ..Self::without_key(objects) }
    }

    pub fn without_key(objects: Arc<dyn ObjectStore>) -> Self {
        Self { objects, sources: None, known: Arc::default() }
    }

    async fn master_keys(&self) -> Result<MasterKeys, ArchiveError> {
        let not_encrypted = || ArchiveError::Key("this member has no key; see docs/operate/encryption.md".to_owned());
        let (sources, disk) = self.sources.clone().ok_or_else(not_encrypted)?;
        rt::spawn_blocking(move || MasterKeys::read(&sources, &*disk)).await?.map_err(ArchiveError::Key)
    }
}

/// What the last listing of the keyring has shown.
#[derive(Debug, Default)]
struct Known {
    listed_at: Option<rt::Instant>,
    /// By the keys of their objects. Usually the copies of one; more during a change, or if two members began at once.
    opened: BTreeMap<String, Arc<Keyring>>,
    /// Kept when its objects vanish, so that they can be put back.
    newest: Option<Arc<Keyring>>,
    /// Number and error of the newest keyring that none of our keys opens.
    locked: Option<(u64, String)>,
    damaged: Vec<String>,
}

impl Known {
    fn keyrings(&self) -> impl Iterator<Item = &Arc<Keyring>> {
        self.newest.iter().chain(self.opened.values())
    }

    fn data_key(&self, id: KeyId) -> Option<Key> {
        self.keyrings().find_map(|keyring| keyring.data_key(id))
    }

    /// Fails unless all locked keyrings are older. This member's key may be removed, and its data key may have leaked.
    fn for_writing(&self) -> Result<Arc<Keyring>, ArchiveError> {
        match (&self.newest, &self.locked) {
            (Some(newest), locked) if locked.as_ref().is_none_or(|(number, _)| *number < newest.number()) => {
                Ok(Arc::clone(newest))
            }
            _ => Err(self.error()),
        }
    }

    /// The newest keyring must have all data keys, because only it is put back. Two members that begin an archive at
    /// once have the same master keys, so theirs are merged. With other master keys, one is from another archive.
    fn choose_newest(&mut self) {
        let Some(best) = self.keyrings().max_by_key(|keyring| keyring.rank()).cloned() else { return };
        let others: Vec<_> = self.keyrings().filter(|other| !best.has_data_keys_of(other)).cloned().collect();
        if let Some(foreign) = others.iter().find(|other| other.master_ids() != best.master_ids()) {
            let [one, other] = [&best, foreign].map(|keyring| keyring.object_keys().remove(0));
            let error = format!("keyrings of two archives: {one} and {other}; move the foreign one and its copy away");
            self.locked = Some((u64::MAX, error));
        } else {
            self.newest = Some(if others.is_empty() { best } else { Arc::new(best.merged_with(&others)) });
        }
    }

    fn error(&self) -> ArchiveError {
        ArchiveError::Key(match (&self.locked, self.damaged.first()) {
            (Some((_, error)), _) => error.clone(),
            (None, Some(damage)) => format!("keyring damaged: {damage}; copy the directory `keyring` from a backup"),
            (None, None) => NO_KEYRING.to_owned(),
        })
    }
}

/// How to decode an object.
pub(super) enum Decoding {
    Plain,
    /// `None` if the object names no key of the archive.
    Encrypted(Option<Key>),
}

impl Archive {
    /// `id` is the data key that the object names, if any.
    pub(super) async fn decoding(&self, id: Option<KeyId>) -> Result<Decoding, ArchiveError> {
        if self.keys().sources.is_none() {
            self.check_plain().await?;
            // Not damage, after which a member would upload a plain base.
            let no_keyring = || ArchiveError::Key(format!("{NO_KEY}, and bring its directory `keyring` back"));
            return if id.is_some() { Err(no_keyring()) } else { Ok(Decoding::Plain) };
        }
        let mut known = self.keys().known.lock().await;
        let is_unknown = |known: &Known| id.is_some_and(|id| known.data_key(id).is_none());
        let is_closed = |known: &Known| known.keyrings().next().is_none();
        if is_closed(&known) || is_unknown(&known) {
            self.read_keyrings(&mut known).await?;
        }
        if is_closed(&known) || (is_unknown(&known) && known.locked.is_some()) {
            return Err(known.error());
        }
        Ok(Decoding::Encrypted(id.and_then(|id| known.data_key(id))))
    }

    /// The data key of new objects; `None` if the archive is plain. Creates the keyring of an empty archive.
    pub(super) async fn key_for_writing(&self) -> Result<Option<Key>, ArchiveError> {
        if self.keys().sources.is_none() {
            return self.check_plain().await.map(|()| None);
        }
        let mut known = self.keys().known.lock().await;
        let is_fresh = known.listed_at.is_some_and(|at| rt::elapsed_since(at) < KEYRING_AGE_MAX);
        let keyring = match known.for_writing() {
            Ok(keyring) if is_fresh => keyring,
            _ => self.refresh_keyring(&mut known).await?,
        };
        Ok(Some(keyring.newest_key().clone()))
    }

    /// Like [`Archive::key_for_writing`], but reads the keyring now, and replaces damaged copies of it.
    pub(super) async fn key_for_base(&self) -> Result<Option<Key>, ArchiveError> {
        if self.keys().sources.is_some() {
            let mut known = self.keys().known.lock().await;
            known.opened.clear();
            self.refresh_keyring(&mut known).await?;
        }
        self.key_for_writing().await
    }

    /// Opens the keyring as a restore would, without the keys in memory. Returns its damaged objects.
    pub(super) async fn verify_keyring(&self) -> Result<Vec<String>, ArchiveError> {
        if self.keys().sources.is_none() {
            return Ok(Vec::new());
        }
        let mut known = Known::default();
        self.read_keyrings(&mut known).await?;
        known.for_writing()?;
        Ok(known.damaged.into_iter().chain(known.locked.map(|(_, error)| error)).collect())
    }

    /// The wrappings of the newest data key; empty if the archive is plain. Fails unless this member could read the
    /// archive after a restart.
    pub async fn read_wrapped_keys(&self) -> Result<Vec<WrappedKey>, ArchiveError> {
        if self.keys().sources.is_none() {
            return self.check_plain().await.map(|()| Vec::new());
        }
        let mut known = Known::default();
        self.read_keyrings(&mut known).await?;
        Ok(known.for_writing()?.wrapped().to_vec())
    }

    /// The same from memory, so it is empty before the first use of the archive.
    pub async fn known_wrapped_keys(&self) -> Vec<WrappedKey> {
        let known = self.keys().known.lock().await;
        known.newest.as_ref().map(|keyring| keyring.wrapped().to_vec()).unwrap_or_default()
    }

    /// Until the archive has a timeline, another member may still give it a keyring.
    async fn check_plain(&self) -> Result<(), ArchiveError> {
        let mut known = self.keys().known.lock().await;
        if known.listed_at.is_none() {
            let is_begun = self.has_timeline().await?;
            if !self.list_keyrings().await?.is_empty() {
                return Err(ArchiveError::Key(NO_KEY.to_owned()));
            }
            known.listed_at = is_begun.then(rt::now);
        }
        Ok(())
    }

    /// Call it before the keyring is listed, which a member writes before any timeline.
    async fn has_timeline(&self) -> Result<bool, ArchiveError> {
        Ok(!self.list_timelines(OBJECT_TIMEOUT).await?.is_empty())
    }

    /// Returns the keyring for writing, after all its copies are in the store.
    async fn refresh_keyring(&self, known: &mut Known) -> Result<Arc<Keyring>, ArchiveError> {
        let is_empty = known.newest.is_none() && !self.has_timeline().await?;
        self.read_keyrings(known).await?;
        if is_empty && known.opened.is_empty() && known.locked.is_none() && known.damaged.is_empty() {
            let first = Keyring::first(&self.keys().master_keys().await?).await.map_err(ArchiveError::Key)?;
            self.put_keyring(&Arc::new(first), known).await?;
            // Another member may have done the same, with another master key.
            self.read_keyrings(known).await?;
        }
        let keyring = known.for_writing()?;
        self.put_keyring(&keyring, known).await?;
        known.listed_at = Some(rt::now());
        Ok(keyring)
    }

    /// Writes the copies that are missing or damaged.
    async fn put_keyring(&self, keyring: &Arc<Keyring>, known: &mut Known) -> Result<(), ArchiveError> {
        let mut missing = keyring.object_keys();
        missing.retain(|key| !known.opened.contains_key(key));
        for key in missing {
            let put = || self.store().put(&key, keyring.stored(), PutMode::Overwrite);
            self.attempts(OBJECT_TIMEOUT, put).await.map_err(|error| store_error("put", &key, &error))?;
            known.opened.insert(key, Arc::clone(keyring));
        }
        Ok(())
    }

    /// Newest first.
    async fn list_keyrings(&self) -> Result<Vec<String>, ArchiveError> {
        let listed = self.attempts(OBJECT_TIMEOUT, || self.store().list(KEYRING)).await;
        let listed = listed.map_err(|error| store_error("list", KEYRING, &error))?.into_iter();
        let mut keys: Vec<String> =
            listed.map(|it| it.key).filter(|it| numbers_in::<2>(it, KEYRING).is_some()).collect();
        keys.sort_by(|a, b| b.cmp(a));
        keys.truncate(KEYRING_OBJECTS_MAX);
        Ok(keys)
    }

    /// Needs the master keys only for a keyring that is new, so uploads go on while a KMS is away.
    async fn read_keyrings(&self, known: &mut Known) -> Result<(), ArchiveError> {
        self.read_keyrings_with(known, &[]).await
    }

    /// Tries the `given` master keys beside those of this member.
    async fn read_keyrings_with(&self, known: &mut Known, given: &[Key]) -> Result<(), ArchiveError> {
        let keys = self.list_keyrings().await?;
        // First, because a store may list a new object only after a moment.
        known.choose_newest();
        known.opened.retain(|key, _| keys.contains(key));
        (known.locked, known.damaged) = (None, Vec::new());
        for key in keys {
            if known.opened.contains_key(&key) {
                continue;
            }
            match self.attempts(OBJECT_TIMEOUT, || self.store().get(&key)).await {
                Ok(stored) => self.open_keyring(key, stored, known, given).await?,
                // Also if a change has just replaced it, because the listing may then lack the new one.
                Err(error) => return Err(store_error("get", &key, &error)),
            }
        }
        known.choose_newest();
        Ok(())
    }

    async fn open_keyring(
        &self,
        key: String,
        stored: Bytes,
        known: &mut Known,
        given: &[Key],
    ) -> Result<(), ArchiveError> {
        let locked = match keyring::Locked::decode(&key, stored) {
            Ok(locked) => locked,
            Err(detail) => {
                known.damaged.push(format!("{key}: {detail}"));
                return Ok(());
            }
        };
        let (number, same) = (locked.number(), known.keyrings().find(|it| it.is_from(&locked)).cloned());
        let opened = match same {
            Some(keyring) => Ok(keyring),
            None => locked.open(&self.keys().master_keys().await?.with(given)).await.map(Arc::new),
        };
        match opened {
            Ok(keyring) => drop(known.opened.insert(key, keyring)),
            Err(error) => drop(known.locked.get_or_insert((number, error))),
        }
        Ok(())
    }
}

//! Master keys, which wrap the data key: those of a key file, and that of a KMS plugin.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_backup::encryption::Key;
use holdfast_base::env::{Disk, read_file};
use holdfast_base::rt;
use holdfast_proto::archive::WrappedKey;
use holdfast_proto::v1::{MasterKey, MemberKeys};

use super::keyring::{MASTER_KEYS_MAX, master_of};
use super::kms;

const KEY_FILE_BYTES_MAX: u64 = 64 * 1024;
const CONTEXT: &[u8] = b"data key";

/// Where a member finds its master keys. It reads them at each use, so they can change without a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySources {
    pub file: Option<PathBuf>,
    /// Of a Kubernetes KMS v2 plugin.
    pub kms_socket: Option<PathBuf>,
}

impl KeySources {
    pub fn is_any(&self) -> bool {
        self.file.is_some() || self.kms_socket.is_some()
    }

    /// The keys in the file, those of `wrapped` that the plugin unwraps, and the plugin's current one. Without a name.
    pub async fn member_keys(&self, disk: &Arc<dyn Disk>, wrapped: &[WrappedKey]) -> MemberKeys {
        let mut found = MemberKeys { has_answered: true, ..MemberKeys::default() };
        if let Some(path) = self.file.clone() {
            let disk = Arc::clone(disk);
            let read = rt::spawn_blocking(move || read_key_file(&*disk, &path)).await;
            match read.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(keys) => found.ids.extend(keys.iter().map(|key| key.id().to_string())),
                Err(error) => found.error = error,
            }
        }
        let Some(socket) = &self.kms_socket else { return found };
        for wrapped in wrapped.iter().take(MASTER_KEYS_MAX) {
            if is_of_kms(wrapped) {
                match kms::unwrap_key(socket, wrapped).await {
                    Ok(_) => found.ids.push(master_of(wrapped).id),
                    Err(error) => found.error = error,
                }
            }
        }
        match kms::current_id(socket).await {
            Ok(id) if wrapped.iter().any(|it| master_of(it).id == id) => {}
            Ok(id) => found.ids.push(id),
            Err(error) => found.error = error,
        }
        found
    }
}

pub(super) fn is_of_kms(wrapped: &WrappedKey) -> bool {
    !master_of(wrapped).kms_key_id.is_empty()
}

/// At least one key.
pub fn read_key_file(disk: &dyn Disk, path: &Path) -> Result<Vec<Key>, String> {
    let content = read_file(disk, path, KEY_FILE_BYTES_MAX);
    let content = content.map_err(|error| format!("key file unreadable: {}: {error}", path.display()))?;
    Key::parse_file(&content).map_err(|error| format!("invalid key file {}: {error}", path.display()))
}

#[derive(Clone, Debug, Default)]
pub(super) struct MasterKeys {
    pub keys: Vec<Key>,
    pub kms_socket: Option<PathBuf>,
}

fn wrap(key: &Key, plain: &[u8]) -> WrappedKey {
    let master = MasterKey { id: key.id().to_string(), added_unix_ms: rt::wall_unix_ms(), kms_key_id: String::new() };
    WrappedKey { master: Some(master), ciphertext: key.seal(CONTEXT, plain).into(), ..WrappedKey::default() }
}

impl MasterKeys {
    /// Blocks.
    pub fn read(sources: &KeySources, disk: &dyn Disk) -> Result<Self, String> {
        let keys = sources.file.as_deref().map(|path| read_key_file(disk, path)).transpose()?;
        Ok(Self { keys: keys.unwrap_or_default(), kms_socket: sources.kms_socket.clone() })
    }

    pub fn with(&self, given: &[Key]) -> Self {
        Self { keys: [&self.keys[..], given].concat(), kms_socket: self.kms_socket.clone() }
    }

    fn key(&self, id: &str) -> Option<&Key> {
        self.keys.iter().find(|key| key.id().to_string() == id)
    }

    pub async fn wrap_with_all(&self, plain: &[u8]) -> Result<Vec<WrappedKey>, String> {
        let mut wrapped: Vec<WrappedKey> = self.keys.iter().map(|key| wrap(key, plain)).collect();
        if let Some(socket) = &self.kms_socket {
            wrapped.push(kms::wrap(socket, plain).await?);
        }
        Ok(wrapped)
    }

    /// Wraps `plain` with the master key of `earlier`; a KMS uses its current key. `None` if that key is not here.
    pub async fn wrap_like(&self, earlier: &WrappedKey, plain: &[u8]) -> Result<Option<WrappedKey>, String> {
        if self.unwrap_key(earlier).await?.is_none() {
            return Ok(None);
        }
        let master = master_of(earlier);
        match (self.key(&master.id), &self.kms_socket) {
            (Some(key), _) => Ok(Some(WrappedKey { master: Some(master), ..wrap(key, plain) })),
            (None, Some(socket)) => kms::wrap(socket, plain).await.map(Some),
            (None, None) => Ok(None),
        }
    }

    /// `None` if its master key is not here.
    pub async fn unwrap_key(&self, wrapped: &WrappedKey) -> Result<Option<Vec<u8>>, String> {
        let master = master_of(wrapped);
        match &self.kms_socket {
            Some(socket) if !master.kms_key_id.is_empty() => kms::unwrap_key(socket, wrapped).await.map(Some),
            _ => Ok(self.key(&master.id).and_then(|key| key.open(CONTEXT, &wrapped.ciphertext))),
        }
    }

    /// The error names the keys that would do.
    pub async fn unwrap_any(&self, all: &[WrappedKey]) -> Result<Vec<u8>, String> {
        // Files first, because a KMS may be slow or away.
        let (of_kms, of_files): (Vec<_>, Vec<_>) = all.iter().partition(|it| is_of_kms(it));
        let mut own: Vec<String> = self.keys.iter().map(|key| key.id().to_string()).collect();
        for wrapped in of_files.into_iter().chain(of_kms) {
            match self.unwrap_key(wrapped).await {
                Ok(Some(plain)) => return Ok(plain),
                Ok(None) => {}
                Err(error) => own.push(error),
            }
        }
        let own = if own.is_empty() { "only a KMS".to_owned() } else { own.join(", ") };
        let needed: Vec<String> = all.iter().map(|wrapped| describe(&master_of(wrapped))).collect();
        Err(format!("it opens with the master key {}; given: {own}", needed.join(" or ")))
    }
}

/// The fields may be forged.
pub(super) fn describe(master: &MasterKey) -> String {
    let id = format!("{:.16}", master.id.escape_debug().to_string());
    if master.kms_key_id.is_empty() { id } else { format!("{id} (KMS)") }
}

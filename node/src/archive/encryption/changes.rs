//! `backup keys`. A change writes a new keyring, and rewrites no other object.

use std::sync::Arc;

use holdfast_proto::archive::{DataKey, KeyringHeader, WrappedKey};
use holdfast_proto::encryption::Key;
use holdfast_proto::v1::keyring_request::Action;
use holdfast_proto::v1::{KeyringListing, KeyringRequest};
use prost::Message as _;

use super::Known;
use super::keyring::{Keyring, MASTER_KEYS_MAX, add_wrapped, master_of, new_data_key};
use super::master_keys::{MasterKeys, describe};
use crate::archive::objects::OBJECT_TIMEOUT;
use crate::archive::{Archive, ArchiveError};

impl Archive {
    /// Returns the keyring afterwards.
    pub async fn change_keyring(&self, request: &KeyringRequest) -> Result<KeyringListing, ArchiveError> {
        let own = self.keys().master_keys().await?;
        let mut known = self.keys().known.lock().await;
        let mut keyring = self.refresh_keyring(&mut known).await?;
        if let Some((newest, wrapped)) = changed(&keyring, &own, request).await.map_err(ArchiveError::Key)? {
            let number = known.keyrings().map(|it| it.number()).max().unwrap_or(0).saturating_add(1);
            let older = keyring.data_keys().cloned().collect();
            keyring = Arc::new(Keyring::new(KeyringHeader { number, wrapped }, newest, older));
            if own_ids(&keyring, &own).await.is_empty() {
                let error = "this member would have no key: add the new key first, and give it to all members";
                return Err(ArchiveError::Key(error.to_owned()));
            }
            self.replace_keyring(&keyring, &mut known).await?;
        }
        Ok(KeyringListing {
            master_keys: keyring.wrapped().iter().map(master_of).collect(),
            own_ids: own_ids(&keyring, &own).await,
            rotated_unix_ms: keyring.newest().created_unix_ms,
        })
    }

    /// Deletes the earlier keyrings, whose data keys are all in the new one, so that a removed key opens nothing.
    async fn replace_keyring(&self, keyring: &Arc<Keyring>, known: &mut Known) -> Result<(), ArchiveError> {
        let earlier: Vec<String> = known.opened.keys().cloned().collect();
        self.put_keyring(keyring, known).await?;
        known.newest = Some(Arc::clone(keyring));
        for key in earlier {
            let deleted = self.attempts(OBJECT_TIMEOUT, || self.store().delete(&key)).await;
            let advice = "the change is made, but a removed master key still opens it; delete it by hand";
            deleted.map_err(|error| ArchiveError::Key(format!("{key} not deleted: {error}; {advice}")))?;
        }
        self.refresh_keyring(known).await?;
        if known.keyrings().any(|other| other.number() >= keyring.number() && other.rank() != keyring.rank()) {
            let error = "another change was made at the same time: list the keys, and repeat the one that is missing";
            return Err(ArchiveError::Key(error.to_owned()));
        }
        Ok(())
    }
}

async fn own_ids(keyring: &Keyring, own: &MasterKeys) -> Vec<String> {
    let mut ids = Vec::new();
    for wrapped in keyring.wrapped() {
        if matches!(own.unwrap_key(wrapped).await, Ok(Some(_))) {
            ids.push(master_of(wrapped).id);
        }
    }
    ids
}

/// The newest data key and its wrappings after the request. `None` if nothing changes.
async fn changed(
    keyring: &Keyring,
    own: &MasterKeys,
    request: &KeyringRequest,
) -> Result<Option<(DataKey, Vec<WrappedKey>)>, String> {
    let given: Option<Vec<Key>> = request.master_keys.iter().map(|key| Key::from_bytes(key)).collect();
    let given = given.filter(|keys| keys.len() <= MASTER_KEYS_MAX);
    let given = given.ok_or_else(|| format!("invalid master keys: expected up to {MASTER_KEYS_MAX} of 32 bytes"))?;
    let mut kept = keyring.wrapped().to_vec();
    match request.action() {
        Action::List => return Ok(None),
        Action::Add => {
            let added = if given.is_empty() { own.clone() } else { MasterKeys { keys: given, kms_socket: None } };
            add_wrapped(&mut kept, added.wrap_with_all(&keyring.newest().encode_to_vec()).await?)?;
            return Ok((kept.len() > keyring.wrapped().len()).then(|| (keyring.newest().clone(), kept)));
        }
        Action::Rotate => {}
        Action::Remove => {
            let position = kept.iter().position(|wrapped| master_of(wrapped).id == request.id);
            kept.remove(position.ok_or("no such master key: `holdfastctl backup keys list` shows their ids")?);
        }
    }
    let masters = MasterKeys { keys: [own.keys.clone(), given].concat(), ..own.clone() };
    let newest = new_data_key(keyring.newest().generation + 1);
    let (mut wrapped, mut missing) = (Vec::new(), Vec::new());
    for earlier in &kept {
        match masters.wrap_like(earlier, &newest.encode_to_vec()).await? {
            Some(again) => add_wrapped(&mut wrapped, vec![again])?,
            None => missing.push(describe(&master_of(earlier))),
        }
    }
    if !missing.is_empty() {
        return Err(format!(
            "a new data key needs every master key that stays, and this member lacks {}; give their files with --with",
            missing.join(", ")
        ));
    }
    Ok(Some((newest, wrapped)))
}

//! `backup keys`. A change writes a new keyring, and rewrites no other object.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_backup::encryption::Key;
use holdfast_proto::archive::{DataKey, KeyringHeader, WrappedKey};
use holdfast_proto::v1::doctor_check::Result as CheckResult;
use holdfast_proto::v1::keyring_request::Action;
use holdfast_proto::v1::{DoctorCheck, KeyringListing, KeyringRequest};
use prost::Message as _;

use super::keyring::{Keyring, MASTER_KEYS_MAX, add_wrapped, master_of, new_data_key};
use super::master_keys::{MasterKeys, describe, is_of_kms};
use super::{Known, kms};
use crate::archive::objects::OBJECT_TIMEOUT;
use crate::archive::{Archive, ArchiveError};

impl Archive {
    /// Returns the keyring afterwards. Before a master key is given up, `check_readers` gets those that stay.
    pub async fn change_keyring<F: Future<Output = Result<(), String>>>(
        &self,
        request: &KeyringRequest,
        check_readers: impl FnOnce(Vec<WrappedKey>) -> F,
    ) -> Result<KeyringListing, ArchiveError> {
        let given = given_keys(request).map_err(ArchiveError::Key)?;
        let own = self.keys().master_keys().await?;
        let mut known = self.keys().known.lock().await;
        if request.action() == Action::Rotate && own.kms_socket.is_some() {
            // The plugin may have only the new key, and this member may have restarted since it had the old one.
            self.read_keyrings_with(&mut known, &given).await?;
        }
        let mut keyring = self.refresh_keyring(&mut known).await?;
        if let Some((newest, wrapped)) = changed(&keyring, &own, given, request).await.map_err(ArchiveError::Key)? {
            let number = known.keyrings().map(|it| it.number()).max().unwrap_or(0).saturating_add(1);
            let older = keyring.data_keys().cloned().collect();
            let earlier_ids = keyring.master_ids();
            keyring = Arc::new(Keyring::new(KeyringHeader { number, wrapped }, newest, older));
            if own_ids(&keyring, &own).await.is_empty() {
                let error = "this member would have no key: add the new key first, and give it to all members";
                return Err(ArchiveError::Key(error.to_owned()));
            }
            if !request.force && !earlier_ids.is_subset(&keyring.master_ids()) {
                check_readers(keyring.wrapped().to_vec()).await.map_err(ArchiveError::Key)?;
            }
            self.replace_keyring(&keyring, &mut known).await?;
        }
        Ok(KeyringListing {
            master_keys: keyring.wrapped().iter().map(master_of).collect(),
            own_ids: own_ids(&keyring, &own).await,
            rotated_unix_ms: keyring.newest().created_unix_ms,
        })
    }

    /// For `backup doctor`: whether the plugin's current key wraps the data key. `None` without a plugin.
    pub(in crate::archive) async fn check_kms(&self) -> Option<DoctorCheck> {
        let (sources, _disk) = self.keys().sources.as_ref()?;
        let current_id = kms::current_id(sources.kms_socket.as_ref()?).await;
        let wrapped = self.known_wrapped_keys().await;
        let (result, detail) = match current_id {
            Err(error) => (CheckResult::Failed, error),
            Ok(id) if kms_ids(&wrapped).contains(&id) => (CheckResult::Passed, String::new()),
            Ok(_) if kms_ids(&wrapped).is_empty() => {
                (CheckResult::Warning, "its key is not in the keyring; run `holdfastctl backup keys add`".to_owned())
            }
            Ok(_) => {
                let advice = "keep the old one until `holdfastctl backup keys rotate` has succeeded";
                (CheckResult::Warning, format!("the plugin has a new key; {advice}"))
            }
        };
        Some(DoctorCheck { name: "kms".to_owned(), result: result.into(), detail })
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

fn kms_ids(wrapped: &[WrappedKey]) -> BTreeSet<String> {
    wrapped.iter().filter(|it| is_of_kms(it)).map(|it| master_of(it).id).collect()
}

fn given_keys(request: &KeyringRequest) -> Result<Vec<Key>, String> {
    let given: Option<Vec<Key>> = request.master_keys.iter().map(|key| Key::from_bytes(key)).collect();
    let given = given.filter(|keys| keys.len() <= MASTER_KEYS_MAX);
    given.ok_or_else(|| format!("invalid master keys: expected up to {MASTER_KEYS_MAX} of 32 bytes"))
}

/// The newest data key and its wrappings after the request. `None` if nothing changes.
async fn changed(
    keyring: &Keyring,
    own: &MasterKeys,
    given: Vec<Key>,
    request: &KeyringRequest,
) -> Result<Option<(DataKey, Vec<WrappedKey>)>, String> {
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
    let masters = own.with(&given);
    let newest = new_data_key(keyring.newest().generation + 1);
    let plain = newest.encode_to_vec();
    let is_rotation = request.action() == Action::Rotate;
    // A plugin that serves one version of its key, like Azure's, cannot show that the earlier version was its own. Of
    // several keys, one may be that of another region's service.
    let replaces_kms_key = is_rotation && kms_ids(&kept).len() == 1;
    let (mut wrapped, mut missing) = (Vec::new(), Vec::new());
    for earlier in &kept {
        let again = match &masters.kms_socket {
            Some(socket) if replaces_kms_key && is_of_kms(earlier) => Some(kms::wrap(socket, &plain).await?),
            _ => masters.wrap_like(earlier, &plain).await.map_err(|error| {
                format!("master key {} not usable: {error}; remove it if it is outdated", describe(&master_of(earlier)))
            })?,
        };
        match again {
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
    let has_same_kms_key = !kms_ids(&kept).is_empty() && kms_ids(&kept) == kms_ids(&wrapped);
    if is_rotation && has_same_kms_key && !request.same_kms_key {
        return Err("KMS key unchanged: the plugin still uses the key that the archive has, so do not destroy that; \
                    start the plugins with the new version, or give --same-kms-key to change only the data key"
            .to_owned());
    }
    Ok(Some((newest, wrapped)))
}

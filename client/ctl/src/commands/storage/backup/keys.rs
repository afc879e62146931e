//! `backup keys`: the master keys of an encrypted archive.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use holdfast_admin::prelude::*;
use holdfast_backup::encryption::Key;
use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::keyring_request::Action;
use holdfast_client::proto::v1::{KeyringListing, KeyringRequest, MasterKey};

use crate::failure::{Failure, warn};
use crate::output::age::when;
use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, ToJson};
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Lists the master keys; each of them alone opens the whole archive
    List,
    /// Adds the master keys of a file; without one, those that the member has been given
    Add { file: Option<PathBuf> },
    /// Starts a new data key for new objects, and moves to the new key of a KMS plugin
    Rotate {
        /// Change only the data key if the KMS plugin has no new key
        #[arg(long)]
        same_kms_key: bool,
        #[command(flatten)]
        change: KeyChange,
    },
    /// Removes a master key, and starts a new data key
    Remove {
        /// As `list` shows it
        id: String,
        #[command(flatten)]
        change: KeyChange,
    },
}

#[derive(Debug, Args)]
pub(crate) struct KeyChange {
    /// A master key that stays and that the members do not have, such as an offline one; repeat for each
    #[arg(long, value_name = "FILE")]
    with: Vec<PathBuf>,
    /// Give up the old master key although a member or a secondary is not known to have another
    #[arg(long)]
    force: bool,
}

/// At least one key.
pub(crate) fn read_key_file(path: &Path) -> Result<Vec<Key>, Failure> {
    let content =
        std::fs::read(path).map_err(|error| Failure::file(&format!("cannot read {}", path.display()), &error))?;
    Key::parse_file(&content).map_err(|error| Failure::args(format!("invalid key file {}: {error}", path.display())))
}

pub(super) async fn keys(session: &Session, command: KeysCommand) -> Result<(), Failure> {
    let mut request = KeyringRequest::default();
    let (action, files) = match command {
        KeysCommand::List => (Action::List, Vec::new()),
        KeysCommand::Add { file } => (Action::Add, Vec::from_iter(file)),
        KeysCommand::Rotate { same_kms_key, change } => {
            request.same_kms_key = same_kms_key;
            request.force = change.force;
            (Action::Rotate, change.with)
        }
        KeysCommand::Remove { id, change } => {
            request.id = id;
            request.force = change.force;
            (Action::Remove, change.with)
        }
    };
    request.set_action(action);
    for file in files {
        request.master_keys.extend(read_key_file(&file)?.iter().map(|key| key.bytes().to_vec().into()));
    }
    session.printer.show(&session.client.archive_keyring(&request, |_| {}).await?)?;
    if matches!(action, Action::Rotate | Action::Remove) {
        warn("all members use the new data key within 30 s; `holdfastctl backup now` uploads a whole base with it");
    }
    Ok(())
}

impl Tabular for KeyringListing {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let rows = self.master_keys.iter().map(|MasterKey { id, added_unix_ms, kms_key_id }| {
            let kind =
                if kms_key_id.is_empty() { "file".to_owned() } else { format!("KMS {}", kms_key_id.escape_debug()) };
            let is_own = if self.own_ids.contains(id) { "yes" } else { "no" };
            vec![id.clone(), kind, utc_text(*added_unix_ms), is_own.to_owned()]
        });
        Some(vec![Table::new(&["MASTER KEY", "KIND", "ADDED", "ON THE MEMBER"], rows)])
    }
}

impl Simple for KeyringListing {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let table: String = self.table(bytes).iter().flatten().map(Table::text).collect();
        format!("{table}Data key made {}.\n", when(self.rotated_unix_ms)).into_bytes()
    }
}

impl ToJson for KeyringListing {
    fn json(&self) -> Json {
        let describe = |master: &MasterKey| -> Json {
            Object::default()
                .always("id", &master.id)
                .always("added_unix_ms", master.added_unix_ms)
                .unless_zero("kms_key_id", &master.kms_key_id)
                .always("on_member", self.own_ids.contains(&master.id))
                .into()
        };
        let master_keys: Vec<Json> = self.master_keys.iter().map(describe).collect();
        Object::default().always("master_keys", master_keys).always("rotated_unix_ms", self.rotated_unix_ms).into()
    }
}

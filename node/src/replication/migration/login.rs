//! Keeps the login for the source out of the log and the state, which are in every backup.
//!
//! The log has only its ID. The member that starts a migration writes the login into a file of its own, and sends it to
//! the others before it proposes. A member that lacks it fetches it from any other. Each deletes its file at the end.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::env::atomic_file::remove_file_if_exists;
use holdfast_base::env::{read_file_if_exists, replace_file};
use holdfast_base::rt;
use holdfast_base::types::{FeatureLevel, MemberId};
use holdfast_proto::log::migration_change::Change;
use holdfast_proto::peer::share_login_request::Request;
use holdfast_proto::peer::source_logins_client::SourceLoginsClient;
use holdfast_proto::peer::{KeptLogin, KeptLogins, ShareLoginRequest};
use holdfast_proto::v1::SourceLogin;
use holdfast_store::state;
use holdfast_store::storage::{EngineError, View};
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tokio::sync::Mutex;
use tonic::Status;

use super::{CALL_TIMEOUT, MigrationError, Migrator, read_state};
use crate::member::{Deadline, Member, RequestError};
use crate::raft::Purpose;

const FILE: &str = "MIGRATION-LOGIN";
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The one in use, and those of calls to start that are under way or have failed.
const LOGINS_MAX: usize = 8;
const SALT_WORDS: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Includes the other member's check of this one, and its sync.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a login may wait for the log entry that names it.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(60);

/// The content of the file, by ID. `None` until it is read.
#[derive(Default)]
pub(super) struct LoginFile(Mutex<Option<Logins>>);

type Logins = BTreeMap<u64, StoredLogin>;

#[derive(Clone)]
struct StoredLogin {
    kept: KeptLogin,
    /// Until when it waits for its log entry. `None` once the state has named it.
    awaited_until: Option<rt::Instant>,
}

/// Also a checksum: a damaged login has another ID, so it counts as missing.
fn id_of(kept: &KeptLogin) -> u64 {
    let digest: [u8; 32] = Sha256::digest(kept.encode_to_vec()).into();
    digest.first_chunk().map_or(0, |first| u64::from_be_bytes(*first)).max(1)
}

fn unused(kept: KeptLogin, wait: Duration) -> (u64, StoredLogin) {
    (id_of(&kept), StoredLogin { kept, awaited_until: Some(rt::now() + wait) })
}

impl LoginFile {
    /// Writes the file if `change` adds or removes a login.
    async fn change<T>(&self, member: &Member, change: impl FnOnce(&mut Logins) -> T) -> Result<T, RequestError> {
        let mut cached = self.0.lock().await;
        let before = match &*cached {
            Some(logins) => logins.clone(),
            None => Self::read(member).await.map_err(EngineError::Io)?,
        };
        let mut logins = before.clone();
        let result = change(&mut logins);
        if !logins.keys().eq(before.keys()) {
            Self::write(member, &logins).await.map_err(EngineError::Io)?;
        }
        *cached = Some(logins);
        Ok(result)
    }

    async fn read(member: &Member) -> io::Result<Logins> {
        let (disk, path) = (Arc::clone(member.disk()), member.data_dir().join(FILE));
        let content = rt::spawn_blocking(move || read_file_if_exists(&*disk, &path, FILE_BYTES_MAX)).await??;
        let Some(content) = content else { return Ok(Logins::new()) };
        // A damaged file counts as one with an empty login, so that it is replaced or removed.
        let logins = KeptLogins::decode(&*content).map_or_else(|_| vec![KeptLogin::default()], |file| file.logins);
        // Its migration may have ended since. If one is only beginning, this member fetches the login again.
        Ok(logins.into_iter().map(|kept| unused(kept, Duration::ZERO)).collect())
    }

    async fn write(member: &Member, logins: &Logins) -> io::Result<()> {
        let (disk, dir) = (Arc::clone(member.disk()), member.data_dir().to_owned());
        let content = KeptLogins { logins: logins.values().map(|it| it.kept.clone()).collect() }.encode_to_vec();
        let write = move || match content.is_empty() {
            true => remove_file_if_exists(&*disk, &dir.join(FILE)).and_then(|()| disk.sync_dir(&dir)),
            false => replace_file(&*disk, &dir.join(FILE), |file| file.write_all_at(&content, 0)),
        };
        rt::spawn_blocking(write).await?
    }
}

impl Migrator {
    /// Stores the login here, and on all members that answer. Returns its ID.
    pub(super) async fn share_login(&self, login: SourceLogin) -> Result<u64, MigrationError> {
        let salt = (0..SALT_WORDS).flat_map(|_| rt::random_u64().to_le_bytes()).collect();
        let kept = KeptLogin { salt, login: Some(login) };
        self.store_login(kept.clone()).await?;
        let others = self.member().other_data_members();
        join_all(others.map(|member| self.call_member(member, Request::Store(kept.clone())))).await;
        Ok(id_of(&kept))
    }

    /// From this member's file, or else from another member.
    pub(super) async fn load_login(&self, id: u64) -> Result<SourceLogin, MigrationError> {
        if let Some(kept) = self.stored_login(id).await? {
            return Ok(kept.login.unwrap_or_default());
        }
        let fetching = self.member().other_data_members().map(|member| self.call_member(member, Request::Fetch(id)));
        let Some(kept) = join_all(fetching).await.into_iter().flatten().find(|kept| id_of(kept) == id) else {
            let text = "no member that answers has the login for the source; start the others, or repeat \
                        `holdfastctl migrate start`";
            return Err(MigrationError::Rejected(text.to_owned()));
        };
        self.store_login(kept.clone()).await?;
        Ok(kept.login.unwrap_or_default())
    }

    /// For another member.
    pub async fn answer_share(&self, request: ShareLoginRequest) -> Result<KeptLogin, Status> {
        let member = self.member();
        let sender = member.peers().check(request.envelope.as_ref())?;
        if !member.replica().has_member(sender) || !member.has_secret(sender, &request.member_secret).await {
            return Err(Status::permission_denied("holdfast: the sender is no member"));
        }
        match request.request.ok_or_else(|| Status::invalid_argument("holdfast: empty request"))? {
            Request::Store(kept) => Ok(self.store_login(kept).await.map(|()| KeptLogin::default())?),
            Request::Fetch(id) => self.stored_login(id).await?.ok_or_else(|| Status::not_found("holdfast: no login")),
        }
    }

    async fn call_member(&self, member: MemberId, request: Request) -> Option<KeptLogin> {
        let peers = self.member().peers();
        let mut client = SourceLoginsClient::new(peers.channel_to(member.0, Purpose::Forwarding).ok()?);
        let (envelope, member_secret) = (Some(peers.envelope(member.0)), peers.secrets().own());
        let sharing = client.share(ShareLoginRequest { envelope, member_secret, request: Some(request) });
        Some(rt::timeout(PEER_TIMEOUT, Box::pin(sharing)).await.ok()?.ok()?.into_inner())
    }

    async fn stored_login(&self, id: u64) -> Result<Option<KeptLogin>, RequestError> {
        self.logins.change(self.member(), |logins| logins.get(&id).map(|stored| stored.kept.clone())).await
    }

    async fn store_login(&self, kept: KeptLogin) -> Result<(), RequestError> {
        let ((id, mut stored), in_use) = (unused(kept, UNUSED_TIME_MAX), self.login_id());
        // Otherwise it would outlast a migration that ends before the next poll.
        stored.awaited_until.take_if(|_| id == in_use);
        let store = |logins: &mut Logins| {
            let others = logins.iter().filter(|(id, _)| **id != in_use);
            let oldest = others.min_by_key(|(_, stored)| stored.awaited_until).map(|(id, _)| *id);
            if let Some(oldest) = oldest.filter(|_| logins.len() >= LOGINS_MAX) {
                logins.remove(&oldest);
            }
            logins.entry(id).or_insert(stored);
        };
        self.logins.change(self.member(), store).await
    }

    /// 0 if this member needs none. A secondary has the row of its primary.
    fn login_id(&self) -> u64 {
        let replication = self.member().replication();
        replication.migration.as_ref().filter(|_| replication.is_primary()).map_or(0, |row| row.login_id)
    }

    /// Runs as long as the node. Fetches the login before this member needs it, and deletes it afterwards.
    pub async fn keep_login(self: Arc<Self>) {
        rt::every(POLL_INTERVAL, async move || {
            if let Err(error) = Box::pin(self.update_login_file()).await {
                tracing::debug!(%error, "login file not updated");
            }
        })
        .await;
    }

    async fn update_login_file(&self) -> Result<(), MigrationError> {
        let (member, id) = (self.member(), self.login_id());
        let is_abandoned = |it: &StoredLogin| it.awaited_until.is_some_and(|at| at <= rt::now());
        let remove_ended = |logins: &mut Logins| {
            logins.get_mut(&id).into_iter().for_each(|in_use| in_use.awaited_until = None);
            logins.retain(|other, stored| *other == id || stored.awaited_until.is_some());
            logins.values().any(is_abandoned)
        };
        if self.logins.change(member, remove_ended).await? {
            // This member may have yet to apply the entry that names it.
            self.deps.reads.read_barrier(Deadline::after(CALL_TIMEOUT)).await?;
            let id = self.login_id();
            self.logins.change(member, |logins| logins.retain(|other, it| *other == id || !is_abandoned(it))).await?;
        }
        if id == 0 { self.move_login_out_of_state().await } else { self.load_login(id).await.map(drop) }
    }

    /// For a migration that began before [`FeatureLevel::KEPT_LOGINS`].
    async fn move_login_out_of_state(&self) -> Result<(), MigrationError> {
        let (member, row) = (self.member(), self.row());
        let is_leader = member.replica().is_leader() && member.replication().is_primary();
        if !is_leader || !row.has_login() || member.feature_level()? < FeatureLevel::KEPT_LOGINS {
            return Ok(());
        }
        let load = |view: &dyn View| Ok(state::migration_login(view)?.login);
        match read_state(member, load).await?.filter(SourceLogin::has_secret) {
            Some(login) => self.propose(row.generation, Change::MoveLogin(self.share_login(login).await?)).await,
            None => Ok(()),
        }
    }
}

//! Polls what makes no event in the source's watch: users, leases and compactions.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use holdfast_base::types::LeaseId;
use holdfast_proto::etcdserverpb::{self as pb, LeaseGrantRequest, LeaseTimeToLiveRequest};
use holdfast_proto::log::migration_change::{Change, Leases, Users};
use holdfast_store::lease;
use holdfast_store::mvcc::RevisionBounds;
use holdfast_store::storage::View;
use parking_lot::Mutex;
use prost::Message as _;
use tonic::{Code, Status};

use super::copy::read_file;
use super::leader::Leader;
use super::source::{Connection, Source, any_key};
use super::{CALL_TIMEOUT, MigrationError, read_state};
use crate::etcd_snapshot::SnapshotReader;
use crate::member::Deadline;

pub(super) const CONCURRENT_CALLS: usize = 32;
/// In one command.
const LEASE_CHANGES_MAX: usize = 10_000;

/// What the source has answered about each of its leases.
pub(super) type LeaseCache = Mutex<BTreeMap<i64, SourceLease>>;

#[derive(Clone, Copy)]
pub(super) struct SourceLease {
    /// 0 if it has ended.
    ttl_s: i64,
    pub has_keys_outside_prefix: bool,
}

impl Source {
    /// Sorted.
    pub async fn leases(self: &Arc<Self>, deadline: Deadline) -> Result<Vec<i64>, MigrationError> {
        // A member of etcd answers from its own state.
        let list = |connection: Connection, by| async move {
            connection.read_barrier(by).await?;
            Ok(connection.call(pb::LeaseLeasesRequest {}, by).await?)
        };
        let mut ids: Vec<_> = self.read_with(deadline, list).await?.leases.iter().map(|lease| lease.id).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    pub async fn lease(self: &Arc<Self>, id: i64, deadline: Deadline) -> Result<SourceLease, MigrationError> {
        let prefix = &self.settings.prefix;
        let response = self.read(LeaseTimeToLiveRequest { id, keys: !prefix.is_empty() }, deadline).await?;
        let has_keys_outside_prefix = response.keys.iter().any(|key| !key.starts_with(prefix));
        Ok(SourceLease { ttl_s: response.granted_ttl, has_keys_outside_prefix })
    }

    /// Changes with the users and roles, and is not 0.
    pub async fn users_version(self: &Arc<Self>, deadline: Deadline) -> Result<u64, MigrationError> {
        let mut hasher = DefaultHasher::new();
        match self.read(pb::AuthStatusRequest {}, deadline).await {
            Ok(status) => (status.enabled, status.auth_revision).hash(&mut hasher),
            Err(error) if error.answer().is_some_and(|it| it.code() == Code::Unimplemented) => {
                self.list_users(deadline).await?.hash(&mut hasher);
            }
            Err(error) => return Err(error),
        }
        Ok(hasher.finish().max(1))
    }

    /// From the answer to a login, because etcd 3.4 has no other way to show it.
    pub async fn has_authentication(self: &Arc<Self>, deadline: Deadline) -> Result<bool, MigrationError> {
        let is_enabled = |connection: Connection, by| async move {
            match self.log_in(&connection, by).await {
                Err(status) if status.code() == Code::InvalidArgument => Ok(true),
                token => Ok(token?.is_some()),
            }
        };
        self.read_with(deadline, is_enabled).await
    }

    /// Encodes all that etcd 3.4 shows of its users. That includes no password.
    async fn list_users(self: &Arc<Self>, deadline: Deadline) -> Result<Vec<u8>, MigrationError> {
        let mut encoded = vec![self.has_authentication(deadline).await?.into()];
        for name in self.read(pb::AuthUserListRequest {}, deadline).await?.users {
            encoded.extend(name.encode_to_vec());
            let user = self.read(pb::AuthUserGetRequest { name }, deadline).await?;
            encoded.extend(pb::AuthUserGetResponse { header: None, ..user }.encode_to_vec());
        }
        for role in self.read(pb::AuthRoleListRequest {}, deadline).await?.roles {
            encoded.extend(role.encode_to_vec());
            let role = self.read(pb::AuthRoleGetRequest { role }, deadline).await?;
            encoded.extend(pb::AuthRoleGetResponse { header: None, ..role }.encode_to_vec());
        }
        Ok(encoded)
    }

    async fn has_revision(self: &Arc<Self>, revision: i64) -> Result<bool, MigrationError> {
        match self.read(any_key(revision), Deadline::after(CALL_TIMEOUT)).await {
            Err(error) if error.answer().map(Status::message).is_some_and(|it| it.ends_with("compacted")) => Ok(false),
            response => response.map(|_| true),
        }
    }
}

impl Leader<'_> {
    pub async fn has_present_users(&self, deadline: Deadline) -> Result<bool, MigrationError> {
        Ok(self.source.users_version(deadline).await? == self.migrator.row().users_version)
    }

    pub async fn mirror_users(&self) -> Result<(), MigrationError> {
        if !self.has_present_users(Deadline::after(CALL_TIMEOUT)).await? {
            self.copy_users().await?;
            self.workspace.clear(None).await?;
        }
        Ok(())
    }

    /// Only a snapshot has the hashes of their passwords. Returns that.
    pub async fn copy_users(&self) -> Result<Arc<SnapshotReader>, MigrationError> {
        // First, so that a change during the download causes another one.
        let version = self.source.users_version(Deadline::after(CALL_TIMEOUT)).await?;
        let file = Arc::new(self.download().await?);
        if version != self.migrator.row().users_version {
            let file = Arc::clone(&file);
            let read = move || {
                let (state, users, roles) = (file.auth()?, file.users()?, file.roles()?);
                Ok(Users { version, is_enabled: state.is_enabled, auth_revision: state.revision, users, roles })
            };
            let users: Users = read_file(read).await?;
            if !users.is_enabled && self.migrator.member().auth_cache().is_enabled() {
                tracing::warn!(event = "migration", doc = super::DOC, "authentication disabled, as at the source");
            }
            self.propose(Change::Users(users)).await?;
            tracing::info!(event = "migration", "users copied from the source");
        }
        Ok(file)
    }

    pub async fn mirror_leases(&self) -> Result<(), MigrationError> {
        self.propose_leases(self.compare_leases(false).await?).await
    }

    pub async fn propose_leases(&self, Leases { granted, ended }: Leases) -> Result<(), MigrationError> {
        for granted in granted.chunks(LEASE_CHANGES_MAX) {
            self.propose(Change::Leases(Leases { granted: granted.to_vec(), ended: Vec::new() })).await?;
        }
        for ended in ended.chunks(LEASE_CHANGES_MAX) {
            self.propose(Change::Leases(Leases { granted: Vec::new(), ended: ended.to_vec() })).await?;
        }
        Ok(())
    }

    /// The changes that make this cluster's leases those of the source. `is_final` if no event follows.
    pub async fn compare_leases(&self, is_final: bool) -> Result<Leases, MigrationError> {
        // First, so that a lease which the source does not list has ended, and is not new.
        let read = |view: &dyn View| Ok(lease::leases(view)?.into_iter().map(|(id, ttl_s)| (id.0, ttl_s)).collect());
        let own: BTreeMap<i64, i64> = read_state(self.migrator.member(), read).await?;
        let listed = self.source.leases(Deadline::after(CALL_TIMEOUT)).await?;
        let unknown: Vec<_> = {
            let mut cache = self.lease_cache.lock();
            // One that was of other keys is here because it has got a key in the prefix.
            let is_valid = |id, it: &SourceLease| !(it.has_keys_outside_prefix && own.contains_key(&id));
            cache.retain(|id, lease| listed.binary_search(id).is_ok() && is_valid(*id, lease));
            listed.into_iter().filter(|id| !cache.contains_key(id)).collect()
        };
        let query = |id| self.query_lease(id).boxed();
        stream::iter(unknown).map(query).buffer_unordered(CONCURRENT_CALLS).try_collect::<()>().boxed().await?;

        let (mut changes, mut foreign) = (Leases::default(), BTreeSet::new());
        let mut ended: BTreeSet<_> = own.keys().copied().collect();
        for (&id, lease) in self.lease_cache.lock().iter().filter(|(_, lease)| lease.ttl_s > 0) {
            if lease.has_keys_outside_prefix {
                foreign.insert(id);
                continue;
            }
            ended.remove(&id);
            if own.get(&id) != Some(&lease.ttl_s) {
                changes.granted.push(LeaseGrantRequest { id, ttl: lease.ttl_s });
            }
        }
        for id in ended {
            // A fenced etcd lacks a lease with keys only if it has lost it. Otherwise their deletion is still to come.
            let has_keys = self.migrator.member().key_counts().lease_weight(LeaseId(id)) != Some(0);
            let has_keys = has_keys && self.has_keys(id).await?;
            if has_keys && is_final && foreign.contains(&id) {
                return Err(MigrationError::Rejected(format!("lease {id:x} has keys inside and outside the prefix")));
            }
            if !has_keys || is_final && self.row.prefix().is_empty() {
                changes.ended.push(id);
            }
        }
        Ok(changes)
    }

    async fn query_lease(&self, id: i64) -> Result<(), MigrationError> {
        let lease = self.source.lease(id, Deadline::after(CALL_TIMEOUT)).await?;
        self.lease_cache.lock().insert(id, lease);
        Ok(())
    }

    async fn has_keys(&self, id: i64) -> Result<bool, MigrationError> {
        Ok(read_state(self.migrator.member(), move |view| Ok(lease::has_key_in(view, LeaseId(id), &[], None)?)).await?)
    }

    /// etcd does not report its compacted revision, so this searches for the oldest one that it can read.
    pub async fn mirror_compaction(&self) -> Result<(), MigrationError> {
        let bounds = read_state(self.migrator.member(), |view| Ok(RevisionBounds::load(view)?)).await?;
        let (mut compacted, mut kept) = (bounds.oldest().0.max(1), bounds.revision.0);
        if compacted >= kept || self.source.has_revision(compacted).await? {
            return Ok(());
        }
        while kept - compacted > 1 {
            let middle = compacted + (kept - compacted) / 2;
            *if self.source.has_revision(middle).await? { &mut kept } else { &mut compacted } = middle;
        }
        self.propose(Change::Compact(kept)).await
    }
}

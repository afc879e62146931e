//! Passes the requests of clients to the source, with the migration's login. The API has checked their permissions.
//!
//! Each method returns `None` if the source no longer decides, and nothing was executed. Then the request takes its
//! usual way. Each needs a read barrier first: a member that has missed the promotion would get old data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, stream};
use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_base::types::{LeaseId, Revision};
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{
    CompactionRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, RangeRequest, ResponseHeader,
};
use holdfast_proto::log::Command;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::migration_change::Change;
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_proto::v1::MigrationPhase as Phase;
use holdfast_store::auth::{self, RequiredAccess};
use holdfast_store::policy::is_within_prefix;
use holdfast_store::state::command;
use tonic::Status;

use super::source::{Connection, Source, within};
use super::{MigrationError, Migrator, fence};
use crate::member::{Deadline, RequestError};
use crate::requests::LeaseTtl;

/// How long the response to a write waits until this member has its events.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(1);
/// While the fence of an undone attempt is lifted.
const FENCE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Migrator {
    /// Waits until this member has all writes that the source has acknowledged.
    pub async fn catch_up(&self, deadline: Deadline) -> Result<Option<()>, MigrationError> {
        if mutant_active!(ReadIgnoresSource) {
            return Ok(Some(()));
        }
        let waiting =
            async { Ok(self.wait_for_revision(self.source().await?.revision(deadline).await?, deadline).await?) };
        Ok(self.while_forwarding(waiting).await?.filter(|()| self.member().forwards()))
    }

    /// The new TTLs in seconds. A promotion restarts all leases, so a renewal holds if it has begun before that.
    pub async fn renew(&self, ids: &[LeaseId], deadline: Deadline) -> Result<Option<Vec<i64>>, MigrationError> {
        let renewing = async {
            let (source, mut own) = (self.source().await?, Vec::new());
            for id in ids {
                own.extend((!self.stays_at_source(&source, *id, deadline).await?).then_some(*id));
            }
            let renew = |connection: Connection, by| {
                let own = &own;
                async move { Ok(within(by, renew_at(&connection, own)).await?) }
            };
            let ttls: BTreeMap<_, _> = own.iter().zip(source.read_with(deadline, renew).await?).collect();
            Ok(ids.iter().map(|id| ttls.get(id).copied().unwrap_or(0)).collect())
        };
        self.while_forwarding(renewing).await
    }

    /// Whether a read of this key outside the prefix is only a probe, and the source lacks the key too. Checks of
    /// health read `health` or `/registry/health`, and Kubernetes gets the revision from its prefix without the slash.
    pub async fn is_probe_of_missing_key(&self, key: &Bytes, deadline: Deadline) -> bool {
        let is_health = key.rsplit(|byte| *byte == b'/').next() == Some(b"health");
        let is_probe = is_health || self.row().prefix().strip_suffix(b"/") == Some(key);
        let request = RangeRequest { key: key.clone(), count_only: true, ..RangeRequest::default() };
        let counting = async { self.source().await?.read(request, deadline).await };
        is_probe && self.member().forwards() && counting.await.is_ok_and(|response| response.count == 0)
    }

    /// Whether the lease has keys outside the prefix. Their permissions cannot be checked here.
    async fn stays_at_source(
        &self,
        source: &Arc<Source>,
        id: LeaseId,
        deadline: Deadline,
    ) -> Result<bool, MigrationError> {
        let is_unknown = !source.settings.prefix.is_empty() && !self.member().has_lease(id);
        Ok(is_unknown && source.lease(id.0, deadline).await?.has_keys_outside_prefix)
    }

    /// Other keys stay at the source, and no fence stops writes to them.
    async fn check_prefix(
        &self,
        source: &Arc<Source>,
        request: &Request,
        deadline: Deadline,
    ) -> Result<(), MigrationError> {
        let prefix = &source.settings.prefix;
        if prefix.is_empty() {
            return Ok(());
        }
        for need in auth::required_access_of_command(request, None) {
            let is_outside = match (need, request) {
                (RequiredAccess::WriteKeysOf(id), Request::LeaseRevoke(_)) => {
                    source.lease(id.0, deadline).await?.has_keys_outside_prefix
                }
                (RequiredAccess::WriteKeysOf(id), _) => self.stays_at_source(source, id, deadline).await?,
                (need, _) => need.keys().is_some_and(|keys| !is_within_prefix(keys, prefix)),
            };
            if is_outside {
                return Err(MigrationError::Rejected(self.row().describe_other_keys()));
            }
        }
        Ok(())
    }

    pub async fn lease_remaining(
        &self,
        id: LeaseId,
        deadline: Deadline,
    ) -> Result<Option<Option<LeaseTtl>>, MigrationError> {
        let request = LeaseTimeToLiveRequest { id: id.0, keys: false };
        let response = self.while_forwarding(async { self.source().await?.read(request, deadline).await }).await?;
        Ok(response
            .map(|it| (it.granted_ttl > 0).then_some(LeaseTtl { remaining_s: it.ttl, granted_s: it.granted_ttl })))
    }

    pub async fn leases(&self, deadline: Deadline) -> Result<Option<Vec<i64>>, MigrationError> {
        self.while_forwarding(async { self.source().await?.leases(deadline).await }).await
    }

    async fn while_forwarding<T>(
        &self,
        read: impl Future<Output = Result<T, MigrationError>>,
    ) -> Result<Option<T>, MigrationError> {
        let has_ended = || !self.member().replication().forwards_renewals();
        let result = tokio::select! {
            biased;
            ended = self.wait_until(has_ended) => return Ok(ended.map(|()| None)?),
            result = Box::pin(read) => result,
        };
        if has_ended() { Ok(None) } else { result.map(Some) }
    }

    /// A write that meets the fence waits for the end of the attempt. See `Source::write` for unknown outcomes.
    pub async fn write(&self, request: &Request, deadline: Deadline) -> Result<Option<Outcome>, MigrationError> {
        loop {
            let replication = self.member().replication();
            let Some(row) = replication.migration.as_ref().filter(|_| replication.forwards()) else { return Ok(None) };
            let source = self.source().await?;
            self.check_prefix(&source, request, deadline).await?;
            let error = match send(&source, request, deadline).await {
                Ok(outcome) => return self.complete(request, outcome, deadline).await.map(Some),
                Err(error) if error.answer().is_some_and(fence::is_rejection) => error,
                Err(MigrationError::Unreachable(_)) if !self.member().forwards() => return Ok(None),
                Err(error) => return Err(error),
            };
            self.wait_for_end_of_attempt(deadline).await?;
            if self.generation() == row.generation {
                // Without an attempt, or after the fences of all are lifted, the alarm is a real one.
                if row.fence_id == 0 || deadline.remaining() <= FENCE_RETRY_INTERVAL {
                    return Err(error);
                }
                rt::sleep(FENCE_RETRY_INTERVAL).await;
            }
        }
    }

    async fn wait_for_end_of_attempt(&self, deadline: Deadline) -> Result<(), RequestError> {
        self.deps.reads.read_barrier(deadline).await?;
        let waiting = self.wait_until(|| self.member().replication().migration_phase() != Phase::CuttingOver);
        rt::timeout(deadline.remaining(), waiting).await.map_err(|_| RequestError::DeadlineExceeded)?
    }

    /// After the source has executed a write, so that any failure is an unknown outcome.
    async fn complete(
        &self,
        request: &Request,
        mut outcome: Outcome,
        deadline: Deadline,
    ) -> Result<Outcome, MigrationError> {
        let Some(header) = header_of(&mut outcome) else { return Ok(outcome) };
        let by = Deadline::after(CATCH_UP_TIME_MAX.min(deadline.remaining() / 2));
        if self.wait_for_revision(header.revision, by).await.is_err() {
            self.deps.reads.record_proxied_revision(Revision(header.revision));
        }
        let has_prefix = !self.row().prefix().is_empty();
        let needs_repeat = match request {
            Request::Compact(_) => true,
            // The fence of a prefix lets them pass, so the last list of leases may lack their effect.
            Request::LeaseGrant(_) | Request::LeaseRevoke(_) => has_prefix,
            _ => false,
        };
        if needs_repeat && self.repeat_here(request, deadline).await.map_err(|_| RequestError::OutcomeUnknown)? {
            // The source's later revisions mean something else here.
            let own = self.member().revision().map_err(|_| RequestError::OutcomeUnknown)?;
            header.revision = header.revision.min(own.0);
        }
        Ok(outcome)
    }

    /// Returns whether this cluster decides by now. A rejection means that it has the effect already.
    async fn repeat_here(&self, request: &Request, deadline: Deadline) -> Result<bool, MigrationError> {
        loop {
            self.wait_for_end_of_attempt(deadline).await?;
            if self.member().check_primary().is_ok() {
                let command = command::as_internal(Command { request: Some(request.clone()), ..Command::default() });
                return Ok(self.deps.writes.propose(command, deadline).await.map(|_| true)?);
            }
            let (Request::Compact(compaction), generation) = (request, self.generation()) else { return Ok(false) };
            match self.propose(generation, Change::Compact(compaction.revision)).await {
                Err(MigrationError::NotApplied(_)) if self.generation() != generation => {}
                Ok(()) | Err(MigrationError::NotApplied(_)) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }
}

async fn send(source: &Arc<Source>, request: &Request, deadline: Deadline) -> Result<Outcome, MigrationError> {
    Ok(match request {
        Request::Put(put) => Outcome::Put(source.write(put, deadline).await?),
        Request::DeleteRange(delete) => Outcome::DeleteRange(source.write(delete, deadline).await?),
        Request::Txn(txn) => Outcome::Txn(source.write(txn, deadline).await?),
        Request::LeaseGrant(grant) => Outcome::LeaseGrant(source.write(grant, deadline).await?),
        Request::LeaseRevoke(revoke) => Outcome::LeaseRevoke(source.write(revoke, deadline).await?),
        Request::Compact(compaction) => {
            Outcome::Compact(source.write(&CompactionRequest { physical: false, ..*compaction }, deadline).await?)
        }
        _ => return Err(MigrationError::Rejected("the request cannot be passed to the source".to_owned())),
    })
}

fn header_of(outcome: &mut Outcome) -> Option<&mut ResponseHeader> {
    match outcome {
        Outcome::Put(response) => response.header.as_mut(),
        Outcome::DeleteRange(response) => response.header.as_mut(),
        Outcome::Txn(response) => response.header.as_mut(),
        Outcome::LeaseGrant(response) => response.header.as_mut(),
        Outcome::LeaseRevoke(response) => response.header.as_mut(),
        Outcome::Compact(response) => response.header.as_mut(),
        _ => None,
    }
}

/// On a stream of their own, because etcd answers in order, and waits for the end of a lease that has expired.
async fn renew_at(connection: &Connection, ids: &[LeaseId]) -> Result<Vec<i64>, Status> {
    let requests: Vec<_> = ids.iter().map(|id| LeaseKeepAliveRequest { id: id.0 }).collect();
    let mut client = LeaseClient::new(connection.channel.clone());
    let request = connection.request(tonic::Request::new(stream::iter(requests)));
    let (mut responses, mut ttls) = (client.lease_keep_alive(request).boxed().await?.into_inner(), Vec::new());
    while ttls.len() < ids.len() {
        let response = responses.message().await?.ok_or_else(|| Status::unavailable("the stream has ended"))?;
        connection.check_cluster(response.header)?;
        ttls.push(response.ttl.max(0));
    }
    Ok(ttls)
}

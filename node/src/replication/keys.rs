//! Whether all readers of an encrypted archive have one of its master keys: the cluster's members, and those of its
//! secondaries. Members are queried. A secondary shares only the archive, so it lists its members' keys in its reports.

use std::time::Duration;

use futures::future::{join, join_all};
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::archive::archiver_client::ArchiverClient;
use holdfast_proto::archive::{KeysRequest, WrappedKey};
use holdfast_proto::v1::keyring_request::Action;
use holdfast_proto::v1::{KeyringListing, KeyringRequest, MemberKeys, ReplicatedCluster, Secondary};

use super::{Replicator, within};
use crate::archive::{Archive, ArchiveError};
use crate::raft::Purpose;

/// Uploads wait meanwhile.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Of a query that delays a report or a switchover.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// A KMS charges for each call, so reports repeat its answers for this long.
const KMS_ANSWER_AGE_MAX: Duration = Duration::from_secs(60);
/// From a promotion until the secondaries have reported to the new primary.
const FIRST_REPORT_TIME: Duration = Duration::from_secs(60);

pub(super) struct ReportedKeys {
    queried_at: rt::Instant,
    members: Vec<MemberKeys>,
}

fn has_any(member: &MemberKeys, wrapped: &[WrappedKey]) -> bool {
    wrapped.iter().filter_map(|it| it.master.as_ref()).any(|master| member.ids.contains(&master.id))
}

fn describe(member: &MemberKeys) -> String {
    let state = if member.has_answered { "lacks the key" } else { "does not answer" };
    let cause = if member.error.is_empty() { String::new() } else { format!(" ({})", member.error) };
    format!("member {} {state}{cause}", member.name)
}

fn describe_reported(secondary: &Secondary, member: &MemberKeys) -> String {
    let cluster = secondary.cluster.clone().unwrap_or_default();
    format!("the last report of secondary {cluster} shows that {}", describe(member))
}

impl Replicator {
    /// For another member.
    pub async fn own_keys(&self, wrapped: &[WrappedKey]) -> MemberKeys {
        self.deps.access.keys.member_keys(self.member().disk(), wrapped).await
    }

    async fn keys_of(&self, member: MemberId, wrapped: &[WrappedKey]) -> Result<MemberKeys, String> {
        if member == self.member().member_id() {
            return Ok(self.own_keys(wrapped).await);
        }
        let peers = self.member().peers();
        let channel = peers.channel_to(member.0, Purpose::Forwarding).map_err(|status| status.message().to_owned())?;
        let request = KeysRequest { envelope: Some(peers.envelope(member.0)), wrapped: wrapped.to_vec() };
        let answer = ArchiverClient::new(channel).keys(request).await;
        Ok(answer.map_err(|status| status.message().to_owned())?.into_inner())
    }

    /// Of all members with data.
    async fn query_keys(&self, wrapped: &[WrappedKey], timeout: Duration) -> Vec<MemberKeys> {
        let query = |member: MemberId| async move {
            let keys = match rt::timeout(timeout, Box::pin(self.keys_of(member, wrapped))).await {
                Ok(Ok(keys)) => keys,
                Ok(Err(error)) => MemberKeys { error, ..MemberKeys::default() },
                Err(_elapsed) => MemberKeys::default(),
            };
            MemberKeys { name: self.member().peers().name_or_id(member.0), ..keys }
        };
        let mut members: Vec<MemberId> = self.member().other_data_members().collect();
        members.push(self.member().member_id());
        join_all(members.into_iter().map(query)).await
    }

    /// On the leader of a secondary.
    pub(super) async fn keys_for_report(&self, primary: &Archive) -> Vec<MemberKeys> {
        let sources = &self.deps.access.keys;
        if !sources.is_any() {
            return Vec::new();
        }
        if let Some(reported) = &*self.reported_keys.lock()
            && rt::elapsed_since(reported.queried_at) < KMS_ANSWER_AGE_MAX
        {
            return reported.members.clone();
        }
        let wrapped = rt::timeout(QUERY_TIMEOUT, Box::pin(primary.known_wrapped_keys())).await.unwrap_or_default();
        let members = self.query_keys(&wrapped, QUERY_TIMEOUT).await;
        if sources.kms_socket.is_some() && !wrapped.is_empty() {
            *self.reported_keys.lock() = Some(ReportedKeys { queried_at: rt::now(), members: members.clone() });
        }
        members
    }

    /// `backup keys`, in this cluster's own archive.
    pub async fn change_keyring(
        &self,
        own: &Archive,
        request: &KeyringRequest,
    ) -> Result<KeyringListing, ArchiveError> {
        let may_give_up_key = matches!(request.action(), Action::Remove | Action::Rotate);
        // First, because the change locks the keys that reports need. Its error counts only if a key is given up.
        let reports_read = if may_give_up_key && self.member().replication().is_primary() {
            within(CHANGE_TIMEOUT, self.read_reports()).await
        } else {
            Ok(())
        };
        let listing = own.change_keyring(request, |staying| self.check_readers(staying, reports_read)).await?;
        if request.action() != Action::List {
            let ids: Vec<&str> = listing.master_keys.iter().map(|master| master.id.as_str()).collect();
            let (action, master_keys) = (request.action().as_str_name(), ids.join(","));
            tracing::info!(event = "archive", action, master_keys, "keyring changed");
        }
        Ok(listing)
    }

    /// Fails unless each reader is known to have one of the `staying` keys.
    async fn check_readers(
        &self,
        staying: Vec<WrappedKey>,
        reports_read: Result<(), ArchiveError>,
    ) -> Result<(), String> {
        let members = self.query_keys(&staying, CHANGE_TIMEOUT).await;
        let mut problems: Vec<String> = members.iter().filter(|it| !has_any(it, &staying)).map(describe).collect();
        let (row, secondaries) = (self.member().replication(), self.secondaries());
        for secondary in &secondaries {
            let lacking = secondary.member_keys.iter().filter(|it| !has_any(it, &staying));
            problems.extend(lacking.map(|member| describe_reported(secondary, member)));
            if secondary.member_keys.is_empty() {
                problems
                    .push(format!("secondary {} has reported no keys", secondary.cluster.clone().unwrap_or_default()));
            }
        }
        let since_change = Duration::from_millis(rt::wall_unix_ms().saturating_sub(row.changed_unix_ms));
        if row.is_primary() && row.epoch_number() > 0 && secondaries.is_empty() && since_change < FIRST_REPORT_TIME {
            problems.push("this cluster was just promoted, and no secondary has reported yet".to_owned());
        }
        problems.extend(reports_read.err().map(|error| format!("the reports of secondaries are unreadable ({error})")));
        if problems.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the old master key may still be needed: {}; give all members a key that stays, allow a secondary 90 \
             seconds to report that, and try again, or give --force",
            problems.join("; ")
        ))
    }

    /// Before a demotion: fails if a member of either cluster lacks the keys of the other's archive. A member that does
    /// not answer is no obstacle, because its failure may be the reason for the switch.
    pub(super) async fn check_keys_for_switch(&self, successor: &ReplicatedCluster) -> Result<(), ArchiveError> {
        let theirs = self.archive_of(successor)?.read_wrapped_keys().await?;
        let Some(own) = self.own_archive().filter(|_| !theirs.is_empty()) else { return Ok(()) };
        let (members, reports_read) = join(self.query_keys(&theirs, QUERY_TIMEOUT), self.read_reports()).await;
        reports_read?;
        let lacking = members.iter().filter(|it| it.has_answered && !has_any(it, &theirs));
        let mut problems: Vec<String> = lacking.map(describe).collect();
        let ours = own.read_wrapped_keys().await?;
        for secondary in &self.secondaries() {
            if secondary.cluster.as_ref().is_some_and(|it| it.timeline == successor.timeline) {
                let lacking = secondary.member_keys.iter().filter(|it| it.has_answered && !has_any(it, &ours));
                problems.extend(lacking.map(|it| describe_reported(secondary, it)));
            }
        }
        if problems.is_empty() { Ok(()) } else { Err(ArchiveError::Key(problems.join("; "))) }
    }
}

//! Compares the data of all members, to find what no checksum can: a lost write, or a row that is valid but wrong.
//!
//! ```text
//!   leader, daily, or a member on an operator's request (pass.rs)
//!     for each 16 MiB of keys:   one member after the other: hash this range, of the history at <compaction, revision>
//!                                (chunk.rs, mvcc/integrity/chunk_hash.rs)
//!                                equal to a majority of the voters?  (compare.rs)
//!     leases, users, alarms:     the same, as of a marker in the log (metadata.rs)
//!     at the end:                result ---> every member; a different one marks its state as damaged
//!                                            repair/state/mod.rs replaces it by that of a verified member
//! ```
//!
//! - The hash of keys at an agreed point is equal whenever it is computed, so nothing pauses.
//! - Members that differ are repaired only from members that were equal to the majority in *all* ranges of the same
//!   pass: a snapshot brings all ranges.
//! - Without a majority nothing is repaired.
//! - A member whose state was copied from a peer scrubs too, until all voters were equal once.

mod chunk;
mod compare;
mod metadata;
mod pass;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::metrics::ScrubMetrics;
use holdfast_base::rt;
use holdfast_base::types::{KeyRange, MemberId, RangeEnd};
use holdfast_proto::peer;
use holdfast_proto::peer::peer_scrub_client::PeerScrubClient;
use holdfast_proto::v1::scrubbed_member::Result as MemberResult;
use holdfast_proto::v1::{LastScrubResponse, ScrubResult, ScrubbedMember};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use self::compare::{has_difference, newest_result, unequal_members, verified_members};
use self::metadata::MetadataHashes;
use crate::health::Health;
use crate::member::{Deadline, Member, PeerAnswers, RequestError, with_timeout};
use crate::net;
use crate::raft::Purpose;
use crate::requests::Writes;

pub use chunk::Pace;
pub use metadata::run as run_metadata_hashes;
pub use pass::ScrubPass;
pub use wire::{answer_to_wire, request_from_wire};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// From the end of a scrub to the next one after differences or damage, or without all members.
const INTERVAL_AFTER_DAMAGE: Duration = Duration::from_secs(1800);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrent passes started by operators, on each member.
const REQUESTED_MAX: usize = 2;

pub struct Scrubber {
    member: Arc<Member>,
    health: Arc<Health>,
    writes: Arc<Writes>,
    last: Mutex<Option<LastScrub>>,
    /// A pass over all keys is needed to repair a difference.
    full_wanted: Notify,
    completed: Notify,
    requested: Semaphore,
    metadata: MetadataHashes,
}

struct LastScrub {
    received_at: rt::Instant,
    result: ScrubResult,
}

impl Scrubber {
    pub fn new(member: Arc<Member>, health: Arc<Health>, writes: Arc<Writes>) -> Self {
        Self {
            last: Mutex::default(),
            full_wanted: Notify::new(),
            completed: Notify::new(),
            requested: Semaphore::new(REQUESTED_MAX),
            metadata: MetadataHashes::new(member.applier().markers.clone()),
            member,
            health,
            writes,
        }
    }
}

fn all_keys() -> KeyRange {
    KeyRange { start: bytes::Bytes::new(), end: RangeEnd::Unbounded }
}

/// Runs as long as the node, and scrubs while it leads or its state is unconfirmed.
pub async fn run(scrubber: Arc<Scrubber>) {
    let (started, mut confirmation_tried) = (rt::now(), None::<rt::Instant>);
    loop {
        let wanted = rt::timeout(POLL_INTERVAL, Box::pin(scrubber.full_wanted.notified())).await;
        confirmation_tried = confirmation_tried.filter(|_| scrubber.member.store().is_unconfirmed());
        let needs_confirmation = scrubber.member.store().is_unconfirmed()
            && !scrubber.health.is_degraded()
            && scrubber.member.replica().live_leader().is_some()
            && confirmation_tried.is_none_or(|at| rt::elapsed_since(at) >= INTERVAL_AFTER_DAMAGE);
        let pace = match wanted {
            Ok(()) => Some(Pace::Full),
            Err(_elapsed) if needs_confirmation => {
                confirmation_tried = Some(rt::now());
                Some(Pace::Background)
            }
            Err(_elapsed)
                if !scrubber.member.replica().is_leader()
                    || rt::elapsed_since(started) < scrubber.member.limits().scrub.first_delay =>
            {
                None
            }
            Err(_elapsed) => scrubber.due_scrub(),
        };
        let Some(pace) = pace else { continue };
        match scrub_all(&scrubber, pace).await {
            Ok(result) => scrubber.conclude_scrub(result).await,
            Err(error) => tracing::warn!(%error, "scrub failed, retrying"),
        }
    }
}

/// A difference is confirmed by a new pass at full speed, because ranges compared hours ago may have changed since.
async fn scrub_all(scrubber: &Arc<Scrubber>, pace: Pace) -> Result<ScrubResult, RequestError> {
    let mut pass = ScrubPass::new(scrubber.clone(), &all_keys(), pace);
    while let Some(range) = pass.next().await? {
        if pace == Pace::Background && has_difference(&range.members) {
            return Box::pin(scrub_all(scrubber, Pace::Full)).await;
        }
    }
    Ok(pass.finish())
}

impl Scrubber {
    /// A permit for a scrub requested by an operator.
    pub fn scrub_permit(&self) -> Result<SemaphorePermit<'_>, RequestError> {
        self.requested.try_acquire().map_err(|_busy| RequestError::Overloaded)
    }

    /// The last complete scrub that this member knows of.
    pub fn last_scrub(&self) -> Option<ScrubResult> {
        self.last.lock().as_ref().map(|last| last.result.clone())
    }

    /// The newest result of all members, because one that was restarted or frozen has none, or an old one. Sets no
    /// header.
    pub async fn newest_scrub(&self) -> LastScrubResponse {
        let query = |member| async move {
            let request = peer::LastReportRequest { envelope: Some(self.member.peers().envelope(member)) };
            Ok(self.scrub_client(MemberId(member))?.last_report(request).await?.into_inner().result)
        };
        let PeerAnswers { answers, silent_members } = self.member.query_peers(query).await;
        let result = newest_result(answers.into_iter().flatten().chain(self.last_scrub()).collect());
        LastScrubResponse { header: None, result, silent_members }
    }

    fn scrub_client(&self, member: MemberId) -> Result<PeerScrubClient<net::Channel>, tonic::Status> {
        self.member.peers().channel_to(member.0, Purpose::Forwarding).map(PeerScrubClient::new)
    }

    /// Resolves when a scrub of all keys has ended since the last call.
    pub async fn wait_for_scrub(&self) {
        self.completed.notified().await;
    }

    fn scrub_metrics(&self) -> &ScrubMetrics {
        &self.member.state_metrics().scrub
    }

    /// A learner that is down may stay so for long, and decides nothing.
    fn are_voters_equal(&self, result: &ScrubResult) -> bool {
        let verified = verified_members(result);
        self.member.members().with_data().voters().all(|voter| verified.contains(&voter.id.0))
    }

    /// The pace of the next regular scrub, if it is due.
    fn due_scrub(&self) -> Option<Pace> {
        let regular = Some(self.member.limits().scrub.interval).filter(|interval| !interval.is_zero());
        let last = self.last.lock();
        let Some(last) = last.as_ref() else { return regular.map(|_| Pace::Background) };
        let (interval, pace) = match unequal_members(&last.result) {
            0 if self.are_voters_equal(&last.result) => (regular?, Pace::Background),
            0 => (regular?.min(INTERVAL_AFTER_DAMAGE), Pace::Background),
            _ => (INTERVAL_AFTER_DAMAGE, Pace::Full),
        };
        (rt::elapsed_since(last.received_at) >= interval).then_some(pace)
    }

    /// Compares all keys soon, because a part of them differs.
    pub fn request_full_scrub(&self) {
        self.full_wanted.notify_one();
    }

    /// Reports a pass over all keys to all members, which repair themselves.
    pub async fn conclude_scrub(&self, result: ScrubResult) {
        let verified = verified_members(&result);
        if has_difference(&result.members) && verified.is_empty() {
            tracing::error!(
                event = "damage",
                doc = "docs/runbooks/corruption.md#members-differ",
                "members differ without a verified majority"
            );
        }
        let unverified = result.members.iter().filter(|member| !verified.contains(&member.id));
        let unverified =
            unverified.map(|member| self.member.peers().name_or_id(member.id)).collect::<Vec<_>>().join(",");
        tracing::info!(
            event = "scrub",
            ranges = result.ranges,
            rows = result.rows,
            bytes = result.bytes,
            verified = verified.len(),
            members = result.members.len(),
            unverified = Some(unverified).filter(|names| !names.is_empty()),
            took_s = result.finished_unix_s - result.started_unix_s,
            "members compared"
        );
        let others =
            self.member.members().members.into_iter().map(|view| view.id).filter(|id| *id != self.member.member_id());
        let reports = others.map(|member| self.send_scrub_report(member, &result, &verified));
        join_all(reports).await;
        self.accept_scrub_report(result, verified).await;
    }

    async fn send_scrub_report(&self, member: MemberId, result: &ScrubResult, verified: &[u64]) {
        let report = peer::ScrubReport {
            envelope: Some(self.member.peers().envelope(member.0)),
            result: Some(result.clone()),
            verified_members: verified.to_vec(),
        };
        let sent =
            async { self.scrub_client(member)?.report(with_timeout(report, Deadline::after(REPORT_TIMEOUT))).await };
        if let Ok(Err(error)) = rt::timeout(REPORT_TIMEOUT, Box::pin(sent)).await {
            let peer_name = self.member.peers().name_of(member);
            tracing::debug!(peer_id = %member, peer_name, %error, "scrub result not sent");
        }
    }

    /// Keeps the newer result, because a member that was frozen gets the reports of two leaders in any order.
    /// Returns whether that is `result`.
    fn record_scrub(&self, result: ScrubResult) -> bool {
        let mut last = self.last.lock();
        if last.as_ref().is_some_and(|last| is_older(&result, &last.result)) {
            return false;
        }
        let metrics = self.scrub_metrics();
        let is_compared =
            |id| result.members.iter().any(|one| one.id == id && one.result() != MemberResult::NotCompared);
        if self.member.members().with_data().voters().all(|voter| is_compared(voter.id.0)) {
            metrics.completed_at.set(result.finished_unix_s);
        }
        metrics.unequal_members.set(i64::try_from(unequal_members(&result)).unwrap_or(i64::MAX));
        *last = Some(LastScrub { received_at: rt::now(), result });
        true
    }

    /// Starts the repair if this member differs from the majority.
    pub async fn accept_scrub_report(&self, result: ScrubResult, verified: Vec<u64>) {
        let is_own = |members: &[ScrubbedMember], found| {
            members.iter().any(|member| member.id == self.member.member_id().0 && member.result() == found)
        };
        // A newer comparison of this member has started a repair, or has shown that none is needed.
        let is_compared = |last: &ScrubResult| {
            is_own(&last.members, MemberResult::Equal) || is_own(&last.members, MemberResult::Different)
        };
        let is_superseded = self.last_scrub().is_some_and(|last| is_older(&result, &last) && is_compared(&last));
        // Before any await, because the sender may give up.
        let is_newest = self.record_scrub(result.clone());
        self.completed.notify_one();
        if is_own(&result.members, MemberResult::Different) && !verified.is_empty() && !is_superseded {
            let first = result.differences.iter().find(|range| is_own(&range.members, MemberResult::Different));
            let location = match first {
                Some(range) if range.is_metadata => ", in leases, users, roles, alarms or members".to_owned(),
                Some(range) => format!(", from key \"{}\" on", range.start.escape_ascii()),
                None => String::new(),
            };
            let (store, detail) =
                (Arc::clone(self.member.store()), format!("data differs from the majority{location}"));
            // It syncs a file. The panic hook logs a failure.
            let _logged = rt::spawn_blocking(move || store.record_difference(&detail, verified)).await;
        }
        let is_confirmed = is_own(&result.members, MemberResult::Equal)
            && self.are_voters_equal(&result)
            && self.member.store().is_unconfirmed();
        // An earlier scrub may have compared the state that the copy has replaced.
        if is_confirmed && is_newest {
            let store = Arc::clone(self.member.store());
            match rt::spawn_blocking(move || store.set_unconfirmed(false)).await.and_then(|removed| removed) {
                Ok(()) => tracing::info!("copied state confirmed by scrub"),
                Err(error) => tracing::warn!(%error, "file removal failed"),
            }
        }
    }
}

fn is_older(result: &ScrubResult, other: &ScrubResult) -> bool {
    result.commit_index < other.commit_index
}

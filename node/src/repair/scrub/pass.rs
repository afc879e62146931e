//! One pass over a range of keys: all members hash the same part of the history, and the hashes are compared.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use holdfast_base::env::safety_events::{self, SafetyEvent};
use holdfast_base::rt;
use holdfast_base::types::{KeyRange, MemberId, Revision};
use holdfast_proto::peer;
use holdfast_proto::v1::{ScrubResult, ScrubbedMember, ScrubbedRange};
use holdfast_store::mvcc::{Chunk, ChunkHash, HistoryPoint, RevisionBounds};
use holdfast_store::state;
use parking_lot::Mutex;

use super::chunk::{ChunkRequest, Pace};
use super::compare::{ChunkAnswer, add_range, compare, has_difference};
use super::wire::{answer_from_wire, request_to_wire};
use crate::member::{Deadline, RequestError, with_timeout};
use crate::raft::MemberList;
use crate::repair::Scrubber;

const MARKER_TIMEOUT: Duration = Duration::from_secs(5);
/// A paced member takes seconds for a chunk; one with a slow disk, minutes. Lost connections end a call sooner.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(600);

/// Markers in one pass. A member misses one while it hashes for another scrub.
const MARKERS_MAX: usize = 3;

type Answers = BTreeMap<MemberId, ChunkAnswer>;

/// What a member is to hash.
enum HashRequest {
    Chunk(ChunkRequest),
    Metadata { index: u64 },
}

pub struct ScrubPass {
    scrubber: Arc<Scrubber>,
    pace: Pace,
    /// What is left. `None` at the end.
    rest: Option<Chunk>,
    /// A pass over all keys ends with the rows without revisions.
    is_metadata_left: bool,
    /// Members that did not answer, and why. They are not queried again in this pass, because that takes time.
    absent: BTreeMap<MemberId, String>,
    /// See [`holdfast_store::storage::Store::is_unconfirmed`].
    unconfirmed: Mutex<BTreeSet<MemberId>>,
    result: ScrubResult,
}

impl ScrubPass {
    pub fn new(scrubber: Arc<Scrubber>, keys: &KeyRange, pace: Pace) -> Self {
        let result = ScrubResult { started_unix_s: unix_s(), ..ScrubResult::default() };
        let is_metadata_left = *keys == super::all_keys();
        let (absent, unconfirmed) = Default::default();
        Self { scrubber, pace, rest: Some(Chunk::of_keys(keys)), is_metadata_left, absent, unconfirmed, result }
    }

    /// Compares the next range. `None` at the end.
    pub async fn next(&mut self) -> Result<Option<ScrubbedRange>, RequestError> {
        let members = self.scrubber.member.members().with_data();
        let range = match self.rest.take() {
            Some(chunk) => self.compare_keys(&members, chunk).await?,
            None if std::mem::take(&mut self.is_metadata_left) => self.compare_metadata(&members).await,
            None => return Ok(None),
        };
        if has_difference(&range.members) {
            report_difference(&range);
            let revision = Revision(range.revision);
            safety_events::emit(self.scrubber.member.member_id(), || SafetyEvent::HistoryDiffers { revision });
            self.scrubber.scrub_metrics().differences.inc();
        }
        add_range(&mut self.result, &range);
        Ok(Some(range))
    }

    /// Complete once [`ScrubPass::next`] has returned `None`.
    pub fn finish(self) -> ScrubResult {
        let status = self.scrubber.member.status();
        let commit_index = status.committed_index.max(status.leader_committed_index);
        ScrubResult { finished_unix_s: unix_s(), commit_index, ..self.result }
    }

    /// Compares the first part of `chunk`, and keeps the rest.
    async fn compare_keys(&mut self, members: &MemberList, chunk: Chunk) -> Result<ScrubbedRange, RequestError> {
        let (at, answers) = self.hash_on_all(members, &chunk).await?;
        // Without any hash, the rest cannot be divided into ranges.
        let end = first_hash(&answers).map_or_else(|| chunk.end.clone(), |hash| hash.end.clone());
        let range = ScrubbedRange {
            start: Chunk::key_at(&chunk.start)?,
            end: Chunk::key_at(&end)?,
            revision: at.revision.0,
            compact_revision: at.compacted.0,
            ..self.compare_answers(members, &answers)
        };
        if end != chunk.end {
            self.rest = Some(Chunk { start: end, end: chunk.end });
        }
        Ok(range)
    }

    async fn compare_metadata(&self, members: &MemberList) -> ScrubbedRange {
        let ids: Vec<_> = members.members.iter().map(|entry| entry.id).collect();
        let mut answers = Answers::new();
        for _ in 0..MARKERS_MAX {
            let marker = self.scrubber.writes.propose_marker(Deadline::after(MARKER_TIMEOUT)).await;
            let hashes = match &marker {
                &Ok(index) => {
                    join_all(ids.iter().map(|id| self.request_hash(*id, HashRequest::Metadata { index }))).await
                }
                // Keeps the hashes of an earlier marker.
                Err(_) if !answers.is_empty() => continue,
                Err(error) => vec![ChunkAnswer::Unavailable(format!("marker not committed: {error}")); ids.len()],
            };
            let is_final = marker.is_ok() && !hashes.contains(&ChunkAnswer::MarkerMissed);
            answers = ids.iter().copied().zip(hashes).collect();
            if is_final {
                break;
            }
        }
        ScrubbedRange { is_metadata: true, ..self.compare_answers(members, &answers) }
    }

    /// Sets the size of the range and the result of each member.
    fn compare_answers(&self, members: &MemberList, answers: &Answers) -> ScrubbedRange {
        let (rows, bytes) = first_hash(answers).map_or((0, 0), |hash| (hash.rows, hash.bytes));
        let mut unconfirmed = self.unconfirmed.lock().clone();
        unconfirmed.extend(self.scrubber.member.store().is_unconfirmed().then(|| self.scrubber.member.member_id()));
        let results = compare(answers, &self.scrubber.member.replica().voter_sets(), &unconfirmed).into_iter().map(
            |(id, (result, detail))| {
                let name = members.get(id).map_or_else(String::new, |found| found.member.name.clone());
                ScrubbedMember { id: id.0, name, result: result as i32, detail }
            },
        );
        ScrubbedRange { rows, bytes, members: results.collect(), ..ScrubbedRange::default() }
    }

    /// Repeated if a member has compacted its history further than this one.
    async fn hash_on_all(
        &mut self,
        members: &MemberList,
        chunk: &Chunk,
    ) -> Result<(HistoryPoint, Answers), RequestError> {
        let (mut compacted, mut pace) = (Revision(0), self.pace);
        loop {
            let ((at, applied_index), bytes_max) =
                (self.newest_point(compacted)?, self.scrubber.member.limits().scrub.chunk_bytes);
            let request = ChunkRequest { at, chunk: chunk.clone(), bytes_max, pace, applied_index };
            let answers = self.hash_at(members, &request).await;
            let further = answers.values().filter_map(|answer| match answer {
                ChunkAnswer::Compacted(at) => Some(*at),
                _ => None,
            });
            let Some(further) = further.max() else {
                for (member, answer) in &answers {
                    if let ChunkAnswer::Unavailable(reason) = answer {
                        self.absent.insert(*member, reason.clone());
                    }
                }
                return Ok((at, answers));
            };
            // Sooner than the next compaction.
            (compacted, pace) = (further, Pace::Full);
        }
    }

    /// All members apply the entries up to here sooner or later. With their last index, if this member has them.
    fn newest_point(&self, compacted: Revision) -> Result<(HistoryPoint, Option<u64>), RequestError> {
        let engine = self.scrubber.member.store().engine();
        let view = engine.view();
        let mut bounds = RevisionBounds::load(&*view)?;
        // An import may add to the newest revision.
        if holdfast_store::state::replication(&*view)?.is_importing() {
            bounds.revision = Revision(bounds.revision.0 - 1).max(bounds.oldest());
        }
        let compacted = compacted.max(bounds.oldest());
        let applied = state::applied(&*view)?.filter(|_| bounds.revision >= compacted);
        Ok((HistoryPoint { compacted, revision: bounds.revision.max(compacted) }, applied.map(|last| last.index)))
    }

    /// The first member that can hash the range decides where it ends, then the others hash exactly that.
    async fn hash_at(&self, members: &MemberList, request: &ChunkRequest) -> Answers {
        let mut left: VecDeque<MemberId> = members.members.iter().map(|view| view.id).collect();
        if let Some(own) = left.iter().position(|id| *id == self.scrubber.member.member_id()) {
            left.swap(0, own);
        }
        let (mut answers, mut end) = (BTreeMap::new(), None::<Bytes>);
        while end.is_none()
            && let Some(member) = left.pop_front()
        {
            let answer = self.request_hash(member, HashRequest::Chunk(request.clone())).await;
            if let ChunkAnswer::Hash(hash) = &answer {
                end = Some(hash.end.clone());
            }
            answers.insert(member, answer);
        }
        let Some(end) = end else { return answers };
        let exact = Chunk { start: request.chunk.start.clone(), end };
        let exact = ChunkRequest { chunk: exact, bytes_max: 0, ..request.clone() };
        let exact = &exact;
        let others = left
            .into_iter()
            .map(|member| async move { (member, self.request_hash(member, HashRequest::Chunk(exact.clone())).await) });
        answers.extend(join_all(others).await);
        answers
    }

    async fn request_hash(&self, member: MemberId, request: HashRequest) -> ChunkAnswer {
        if let Some(reason) = self.absent.get(&member) {
            return ChunkAnswer::Unavailable(reason.clone());
        }
        if member == self.scrubber.member.member_id() {
            return match request {
                HashRequest::Chunk(chunk) => self.scrubber.hash_chunk(chunk).await,
                HashRequest::Metadata { index } => self.scrubber.metadata_hash(index).await,
            };
        }
        let deadline = Deadline::after(CHUNK_TIMEOUT);
        let called = rt::timeout(CHUNK_TIMEOUT, Box::pin(self.call(member, request, deadline))).await;
        match called {
            Ok(Ok(response)) => {
                self.unconfirmed.lock().extend(response.is_unconfirmed.then_some(member));
                answer_from_wire(response)
            }
            Ok(Err(status)) => {
                self.scrubber.member.note_failure(member, &status);
                // Only an error of the connection has a source.
                let cause = if std::error::Error::source(&status).is_some() { "no answer: " } else { "" };
                ChunkAnswer::Unavailable(format!("{cause}{}", status.message()))
            }
            Err(_elapsed) => ChunkAnswer::Unavailable("no answer in time".to_owned()),
        }
    }

    async fn call(
        &self,
        member: MemberId,
        request: HashRequest,
        deadline: Deadline,
    ) -> Result<peer::HashChunkResponse, tonic::Status> {
        let (mut client, envelope) =
            (self.scrubber.scrub_client(member)?, self.scrubber.member.peers().envelope(member.0));
        let response = match request {
            HashRequest::Chunk(chunk) => {
                client.hash_chunk(with_timeout(request_to_wire(envelope, chunk), deadline)).await
            }
            HashRequest::Metadata { index } => {
                let request = peer::HashMetadataRequest { envelope: Some(envelope), index };
                client.hash_metadata(with_timeout(request, deadline)).await
            }
        };
        Ok(response?.into_inner())
    }
}

fn first_hash(answers: &Answers) -> Option<&ChunkHash> {
    answers.values().find_map(|answer| if let ChunkAnswer::Hash(hash) = answer { Some(hash) } else { None })
}

fn unix_s() -> i64 {
    i64::try_from(rt::wall_unix_ms() / 1000).unwrap_or(i64::MAX)
}

fn report_difference(range: &ScrubbedRange) {
    let names = |member_result| {
        let found = range.members.iter().filter(|member| member.result() == member_result);
        found.map(|member| member.name.as_str()).collect::<Vec<_>>().join(",")
    };
    let (different, disputed) = (
        names(holdfast_proto::v1::scrubbed_member::Result::Different),
        names(holdfast_proto::v1::scrubbed_member::Result::Disputed),
    );
    tracing::error!(
        event = "damage",
        different,
        disputed,
        start_key = %range.start.escape_ascii(),
        end_key = %range.end.escape_ascii(),
        revision = range.revision,
        metadata = range.is_metadata,
        doc = "docs/runbooks/corruption.md#members-differ",
        "members differ"
    );
}

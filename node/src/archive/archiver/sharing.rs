//! Finds members whose URL leads to another store than that of the others, such as a directory on each machine.
//!
//! All uploads succeed then, but the leader's store has the log and a follower's the bases. Objects never come back, so
//! one that is missing here and found elsewhere afterwards proves two stores.

use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::archive::FindRequest;
use holdfast_proto::archive::archiver_client::ArchiverClient;
use holdfast_proto::v1::DoctorCheck;
use holdfast_proto::v1::doctor_check::Result as CheckResult;
use tonic::{Code, Status};

use super::Archiver;
use crate::archive::ArchiveError;
use crate::raft::Purpose;

/// Longer than the other member waits for its store.
const FIND_TIMEOUT: Duration = Duration::from_secs(15);
const ADVICE: &str = "the --archive-url must be one store, such as a volume that all members mount";

impl Archiver {
    /// For another member.
    pub async fn has_object(&self, key: &str) -> Result<bool, ArchiveError> {
        self.archive()?.has(key).await
    }

    /// Queries the members that have the same URL, and answer.
    async fn find_on_others(&self, key: &str) -> Vec<(MemberId, Result<bool, Status>)> {
        let find = |member: MemberId| async move {
            let peers = self.member().peers();
            let mut client = ArchiverClient::new(peers.channel_to(member.0, Purpose::Forwarding)?);
            let request = FindRequest { envelope: Some(peers.envelope(member.0)), key: key.to_owned() };
            let answer = rt::timeout(FIND_TIMEOUT, Box::pin(client.find(request))).await;
            Ok::<_, Status>(answer.map_err(|_elapsed| Status::deadline_exceeded("no answer"))??.into_inner().is_found)
        };
        let members: Vec<MemberId> = self.roles().others.into_iter().map(|(member, _)| member).collect();
        let answers = join_all(members.iter().copied().map(find)).await;
        members.into_iter().zip(answers).collect()
    }

    /// Whether the object is missing in this member's store, and not in that of another.
    pub(super) async fn is_only_elsewhere(&self, key: &str) -> bool {
        matches!(self.has_object(key).await, Ok(false))
            && self.find_on_others(key).await.iter().any(|(_, found)| matches!(found, Ok(true)))
    }

    /// For `backup doctor`, with an object that this member has just written.
    pub(super) async fn check_shared(&self, key: String) -> DoctorCheck {
        let (mut result, mut details) = (CheckResult::Passed, Vec::new());
        for (member, found) in self.find_on_others(&key).await {
            let (level, detail) = match found {
                Ok(true) => continue,
                Ok(false) => {
                    (CheckResult::Failed, format!("does not find what {} wrote; {ADVICE}", self.member_name()))
                }
                Err(status) if status.code() == Code::FailedPrecondition => {
                    (CheckResult::Failed, format!("cannot read: {}", status.message()))
                }
                Err(status) => (CheckResult::Warning, format!("was not tested: {}", status.message())),
            };
            result = result.max(level);
            details.push(format!("{} {detail}", self.member().peers().name_or_id(member.0)));
        }
        DoctorCheck { name: "shared".to_owned(), result: result.into(), detail: details.join("; ") }
    }

    /// The same text on all members, if any has found that it has another store.
    pub(super) fn separate_stores(&self) -> Option<String> {
        let roles = self.roles();
        let members = roles.others.into_iter().chain([(roles.own_id, roles.own)]);
        let separate = members.filter(|(_, state)| state.is_separate);
        let mut names: Vec<String> = separate.map(|(member, _)| self.member().peers().name_or_id(member.0)).collect();
        names.sort();
        let text = || format!("archive not shared: the newest base is missing on {}; {ADVICE}", names.join(", "));
        (!names.is_empty()).then(text)
    }
}

//! Makes the plan of a recovery, and checks before the commit that it still holds.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{LogId, Revision};
use holdfast_proto::peer::{BackupOrigin, MemberInfo};
use holdfast_proto::v1::recovery_plan::Source as Kind;
use holdfast_proto::v1::recovery_status::Host;
use holdfast_proto::v1::{RecoveryPlan, RecoveryRequest, RestoreTarget};
use sha2::{Digest as _, Sha256};

use super::Recovery;
use super::source::{Content, Line, Source, in_time};
use super::survey::{Survey, Surveyed};
use crate::archive::{Archive, Liveness};
use crate::node::bootstrap::Rejection;

/// A member that restarts is silent for a moment.
const SILENCE_MIN: Duration = Duration::from_secs(2);

pub struct Plan {
    pub request: RecoveryRequest,
    pub shown: RecoveryPlan,
    pub content: Content,
    /// For the other members.
    pub places: Vec<MemberInfo>,
    pub replaced_cluster_id: u64,
    pub replaced_history_ids: Vec<u64>,
    pub stops_needed: u32,
    pub running_urls: Vec<String>,
    pub voter_urls: Vec<String>,
    /// `None` if the archive cannot be read.
    pub archived: Option<Liveness>,
    /// Of the host.
    last_log: LogId,
}

pub enum Planned {
    Here(Arc<Plan>),
    Elsewhere(Host),
}

/// Whether the request may stop a cluster that works.
pub fn goes_back(request: &RecoveryRequest) -> bool {
    request.to.is_some() || request.is_undo
}

fn host_of<'s>(survey: &'s Survey, request: &RecoveryRequest) -> Result<&'s Surveyed, Rejection> {
    if request.is_undo { survey.host_of_undo() } else { survey.host() }
}

fn elsewhere(host: &Surveyed) -> Planned {
    let peer_url = host.empty().map(|_| host.peer_url.clone()).unwrap_or_default();
    Planned::Elsewhere(Host { name: host.name.clone(), client_url: host.client_url(), peer_url })
}

async fn check_no_uploads(archived: Option<&Liveness>) -> Result<(), Rejection> {
    let Some(archived) = archived else { return Ok(()) };
    let observing = rt::timeout(Duration::from_secs(20), Box::pin(archived.uploading_cluster())).await;
    match observing {
        Ok(Ok(Some(cluster))) => Err(Rejection::Final(format!(
            "cluster {cluster} uploads to the archive, so it has a quorum, which this member does not reach; see \
             docs/runbooks/network.md"
        ))),
        // The operator confirms that the silent members are stopped.
        Ok(Ok(None) | Err(_)) | Err(_) => Ok(()),
    }
}

impl Recovery {
    pub(super) async fn make_plan(&self, request: &RecoveryRequest) -> Result<Planned, Rejection> {
        if request.to == Some(RestoreTarget::LATEST) || (request.to.is_some() && request.is_undo) {
            return Err(Rejection::Final("invalid request: it needs a time or a revision, or an undo".to_owned()));
        }
        let (begun, name) = (rt::now(), &self.settings.name);
        let mut survey = self.survey().await;
        if let Some(other) = survey.members.iter().find(|it| it.standing().is_recovering && it.name != *name) {
            return Ok(elsewhere(other));
        }
        survey.check_settled(name)?;
        let host = host_of(&survey, request)?;
        if host.name != *name {
            return Ok(elsewhere(host));
        }
        // Only a member that reaches a quorum knows who is root now, so only that may stop a cluster that works.
        let is_running = goes_back(request) && self.running().is_some() && survey.has_quorum();
        if !is_running {
            survey.check_no_quorum()?;
        }
        let (mut source, mut archived) = self.find_source(request, &survey).await?;
        if !is_running {
            // A leader that has just lost its quorum may still complete one upload.
            if check_no_uploads(archived.as_ref()).await.is_err() {
                (source, archived) = self.find_source(request, &survey).await?;
                check_no_uploads(archived.as_ref()).await?;
            }
            rt::sleep(SILENCE_MIN.saturating_sub(rt::elapsed_since(begun))).await;
            survey = self.survey().await;
            self.check_alone(&survey, request).map_err(|rejection| Rejection::NotYet(rejection.reason().to_owned()))?;
        }
        self.assemble(request, &survey, source, (archived, is_running)).map(Planned::Here)
    }

    /// Also returns the timelines of this cluster, if the archive can be read.
    async fn find_source(
        &self,
        request: &RecoveryRequest,
        survey: &Survey,
    ) -> Result<(Source, Option<Liveness>), Rejection> {
        let (source, line) = match self.primary().await.map_err(Rejection::Final)? {
            Some((source, _)) if !goes_back(request) => (source, None),
            _ => {
                let found = self.source_of_primary(request).await;
                if self.running().is_none() && *request == RecoveryRequest::default() {
                    survey.check_set_aside(found.as_ref().ok().and_then(|(source, _)| source.end))?;
                }
                found.map_err(Rejection::Final)?
            }
        };
        Ok((source, line.map(|line| Liveness::of(line.timelines))))
    }

    /// Whether this member is the host of a cluster without a quorum.
    fn check_alone(&self, survey: &Survey, request: &RecoveryRequest) -> Result<(), Rejection> {
        survey.check_settled(&self.settings.name).and_then(|()| survey.check_no_quorum())?;
        let host = &host_of(survey, request)?.name;
        if *host == self.settings.name { Ok(()) } else { Err(Rejection::NotYet(format!("{host} has more"))) }
    }

    /// Also returns the archive, if it can be read.
    async fn source_of_primary(&self, request: &RecoveryRequest) -> Result<(Source, Option<Line>), String> {
        let own = self.running().map(|running| running.origin()).transpose()?;
        let not_primary = |role| format!("this cluster is {role}; see docs/runbooks/recover.md#other-roles");
        if let Some(own) = own.as_ref().filter(|own| !own.other_role.is_empty()) {
            return Err(not_primary(own.other_role.escape_debug().to_string()));
        }
        let line = self.read_line(own.as_ref(), &request.timeline).await?;
        let timelines = line.iter().flat_map(|line| &line.timelines);
        if let Some(timeline) =
            timelines.clone().find(|it| own.as_ref().is_some_and(|own| own.history_id == it.history_id))
        {
            if let Some(by) = &timeline.replaced_by {
                return Err(format!("this cluster was replaced by {by}"));
            }
            // A lost primary has not learned of the promotion, so only its archive has it.
            if let Ok(Some(primary)) = in_time(timeline.archive.other_primary()).await {
                return Err(not_primary(format!("superseded by {primary}")));
            }
        }
        let mut source = Box::pin(self.source(request, &line)).await?;
        let revision = source.end.filter(|_| !goes_back(request)).map_or(i64::MAX, |(_, revision, _)| revision.0);
        for secondary in self.running().iter().flat_map(|running| running.replicator.secondaries()) {
            let cluster = secondary.cluster.unwrap_or_default();
            let advice = "promote it instead, see docs/runbooks/region-lost.md";
            if secondary.revision > revision && revision > 0 {
                source.warnings.push(format!("the secondary {cluster} has revision {}; {advice}", secondary.revision));
            } else if line.is_err() {
                source.warnings.push(format!("if the secondary {cluster} has a higher revision, {advice}"));
            }
        }
        Ok((source, line.ok()))
    }

    /// The inner error is that of an archive which is absent or cannot be read.
    async fn read_line(&self, own: Option<&BackupOrigin>, chosen: &str) -> Result<Result<Line, String>, String> {
        let Some(archive) = &self.settings.archive else {
            return Ok(Err(format!("{} has no --archive-url", self.settings.name)));
        };
        let store = self.io.open_archive(&archive.location);
        let names = (self.settings.cluster_name.as_str(), self.settings.join_urls.as_slice());
        match in_time(Archive::read_timelines(&store)).await {
            Ok(all) => Line::select((store, all), own, names, chosen).map(Ok),
            Err(reason) => Ok(Err(reason)),
        }
    }

    pub(super) fn assemble(
        &self,
        request: &RecoveryRequest,
        survey: &Survey,
        Source { content, reason, end, mut warnings }: Source,
        (archived, is_running): (Option<Liveness>, bool),
    ) -> Result<Arc<Plan>, Rejection> {
        let host = survey.members.iter().find(|member| member.name == self.settings.name);
        let host = host.ok_or_else(|| Rejection::NotYet(format!("{} is no member yet", self.settings.name)))?;
        let (kind, timeline) = match &content {
            Content::Survivor => (Kind::Survivor, None),
            Content::SetAside(_) => (Kind::SetAside, None),
            Content::Archive(_, archive, _) => (Kind::Archive, Some(archive)),
            Content::Primary(primary) => (Kind::Primary, Some(&primary.archive)),
        };
        let (cluster, history) = match &survey.newest {
            Some(hello) => (hello.cluster_id, hello.history_id),
            None => timeline.map(Archive::ids).unwrap_or_default(),
        };
        // A secondary has inherited the list of its primary, unless it was recovered itself.
        let announced = survey.newest.iter().flat_map(|hello| &hello.replacement);
        let announced = announced.filter(|it| kind != Kind::Primary || it.is_recovery());
        let mut replaced_history_ids: Vec<u64> = announced.flat_map(|it| it.replaced_history_ids.clone()).collect();
        replaced_history_ids
            .extend(archived.iter().flat_map(|it| &it.timelines).map(|it| it.history_id).chain([history]));
        replaced_history_ids.retain(|id| *id != 0);
        warnings.extend(survey.warnings(host, kind == Kind::Survivor));
        let (last, Revision(revision), newest_unix_ms) = end.unwrap_or_default();
        let timeline = timeline.map(Archive::timeline);
        let facts = format!("{:?}", (request, cluster, history, &host.name, kind, timeline, last, is_running));
        let shown = RecoveryPlan {
            fingerprint: Sha256::digest(facts).iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
            source: kind.into(),
            reason,
            revision,
            newest_unix_ms,
            members: survey.actions(host),
            is_running,
            warnings,
            host_unix_ms: rt::wall_unix_ms(),
        };
        Ok(Arc::new(Plan {
            request: request.clone(),
            shown,
            content,
            places: if self.settings.forces_new_cluster && !is_running { Vec::new() } else { survey.places(host) },
            replaced_cluster_id: cluster,
            replaced_history_ids,
            stops_needed: if is_running && kind != Kind::Primary { survey.stops_needed(host) } else { 0 },
            voter_urls: survey.voter_urls(host),
            running_urls: survey.running_urls(host),
            archived,
            last_log: host.last_log(),
        }))
    }

    /// This member has announced its recovery before, so of two hosts at least one finds the other.
    pub(super) async fn check_again(&self, plan: &Plan) -> Result<(), Rejection> {
        if plan.shown.is_running {
            // The operator has accepted the loss of the later writes, so only a rival matters.
            let mut survey = self.survey().await;
            survey.members.retain(|member| member.standing().is_recovering);
            return survey.check_settled(&self.settings.name);
        }
        let (survey, uploads) = futures::future::join(self.survey(), check_no_uploads(plan.archived.as_ref())).await;
        uploads.and_then(|()| self.check_alone(&survey, &plan.request))?;
        let has_grown = |own: &Surveyed| own.name == self.settings.name && own.last_log() != plan.last_log;
        match survey.members.iter().any(has_grown) {
            true => Err(Rejection::NotYet("the cluster has had a leader meanwhile".to_owned())),
            false => Ok(()),
        }
    }
}

//! Chooses the source of the new cluster, on the host.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{ClusterId, LogId, Revision};
use holdfast_proto::peer::BackupOrigin;
use holdfast_proto::v1::restore_target::Point;
use holdfast_proto::v1::{RecoveryRequest, RestoreTarget};
use holdfast_store::state;

use super::{Recovery, RunningMember, set_aside};
use crate::archive::{Archive, ArchiveEnd, ArchiveError, ArchiveStore, RelatedTimeline, check_url};
use crate::node::first_state::{DataEnd, MemberData, Primary};

/// For the few small requests of a plan. A survivor must not wait long for an archive that is lost too.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Recoveries of a primary that a secondary passes over at once.
const SUCCESSORS_MAX: usize = 16;

pub enum Content {
    Survivor,
    /// The name of the directory.
    SetAside(u64),
    Archive(ArchiveStore, Archive, RestoreTarget),
    Primary(Primary),
}

pub struct Source {
    pub content: Content,
    pub reason: String,
    /// Of the newest write, as far as it is known.
    pub end: Option<(LogId, Revision, u64)>,
    pub warnings: Vec<String>,
}

impl Source {
    fn new(content: Content, reason: impl Into<String>) -> Self {
        Self { content, reason: reason.into(), end: None, warnings: Vec::new() }
    }

    fn ending_at(self, end: &DataEnd) -> Self {
        let warnings = end.stop.iter().map(|stop| format!("the rest of the log is left out: {stop}")).collect();
        Self { end: Some((end.last, end.revision, end.unix_ms)), warnings, ..self }
    }
}

/// The timelines of this cluster and of its predecessors.
pub struct Line {
    pub store: ArchiveStore,
    pub timelines: Vec<RelatedTimeline>,
}

pub async fn in_time<T>(work: impl Future<Output = Result<T, ArchiveError>>) -> Result<T, String> {
    let done = rt::timeout(ARCHIVE_TIMEOUT, Box::pin(work)).await;
    done.map_err(|_elapsed| format!("no answer in {ARCHIVE_TIMEOUT:?}"))?.map_err(|error| error.to_string())
}

pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ArchiveError> + Send + 'static,
) -> Result<T, String> {
    rt::spawn_blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

impl RunningMember {
    pub(super) fn data(&self) -> MemberData {
        MemberData { engine: self.member.store().engine(), log: Arc::clone(self.member.replica().log()) }
    }

    pub(super) fn origin(&self) -> Result<BackupOrigin, String> {
        state::origin(&*self.member.store().engine().view()).map_err(|error| error.to_string())
    }
}

fn choose_timeline(timelines: &[RelatedTimeline]) -> String {
    let names: Vec<_> = timelines.iter().map(|it| it.archive.timeline()).collect();
    format!("choose a --timeline: the archive has {}; `holdfast restore --list` shows their times", names.join(", "))
}

/// The one that was written last, and that no other has replaced.
fn newest<'t>(timelines: impl Iterator<Item = &'t RelatedTimeline>) -> Option<&'t RelatedTimeline> {
    timelines
        .filter(|it| it.base_unix_ms.is_some())
        .max_by_key(|it| (it.replaced_by.is_none(), it.last_upload_unix_ms()))
}

impl Line {
    /// `own` is absent for an empty member, which knows its cluster only by its name and its peer URLs.
    pub fn select(
        (store, all): (ArchiveStore, Vec<RelatedTimeline>),
        own: Option<&BackupOrigin>,
        (cluster_name, peer_urls): (&str, &[String]),
        chosen: &str,
    ) -> Result<Self, String> {
        let is_chosen = |it: &&RelatedTimeline| Archive::has_name(it.archive.timeline(), chosen);
        // Not by peer URLs, because clusters in two regions may have the same. A recovery stops all of its line.
        if let Some(own) = own {
            let timelines = RelatedTimeline::select(all, &BackupOrigin { peer_urls: Vec::new(), ..own.clone() });
            return match chosen.is_empty() || timelines.iter().any(|it| is_chosen(&it)) {
                true => Ok(Self { store, timelines }),
                false => Err(format!("--timeline {chosen:?} is neither this cluster nor one that it has replaced")),
            };
        }
        let mut candidates: Vec<_> = match chosen {
            "" => all.iter().filter(|it| it.cluster_name == cluster_name).collect(),
            _ => all.iter().filter(is_chosen).collect(),
        };
        let is_here = |it: &&RelatedTimeline| it.peer_urls.iter().any(|url| peer_urls.contains(url));
        if candidates.iter().any(is_here) {
            candidates.retain(is_here);
        }
        let last = newest(candidates.iter().copied());
        let (history_id, peer_urls) = last.map(|it| (it.history_id, it.peer_urls.clone())).unwrap_or_default();
        let timelines =
            RelatedTimeline::select(all.clone(), &BackupOrigin { history_id, peer_urls, ..Default::default() });
        let is_related = |it: &&RelatedTimeline| timelines.iter().any(|other| other.history_id == it.history_id);
        if (last.is_none() && all.iter().any(|it| it.base_unix_ms.is_some())) || !candidates.iter().all(is_related) {
            return Err(choose_timeline(&all));
        }
        Ok(Self { store, timelines })
    }

    fn chosen<'l>(&'l self, name: &'l str) -> impl Iterator<Item = &'l RelatedTimeline> {
        self.timelines.iter().filter(move |it| name.is_empty() || Archive::has_name(it.archive.timeline(), name))
    }

    fn content(&self, timeline: &RelatedTimeline, target: RestoreTarget) -> Content {
        Content::Archive(self.store.clone(), timeline.archive.clone(), target)
    }

    /// The timeline that the cluster had at that point.
    async fn at(&self, target: RestoreTarget, name: &str) -> Result<Source, String> {
        let mut timelines: Vec<_> = self.chosen(name).collect();
        timelines.sort_by_key(|it| it.first_unix_ms);
        for timeline in timelines.into_iter().rev() {
            if timeline.archive.catalog().await.map_err(|error| error.to_string())?.has_base_before(target) {
                let reason = format!("cluster {} as of {target}", ClusterId(timeline.cluster_id));
                return Ok(Source::new(self.content(timeline, target), reason));
            }
        }
        Err(format!("{target} is not in the archive; `holdfastctl backup list` shows what it has"))
    }

    async fn latest(&self, timeline: &RelatedTimeline, reason: &str) -> Result<Option<Source>, String> {
        let catalog = timeline.archive.catalog().await.map_err(|error| error.to_string())?;
        let Some(ArchiveEnd { last, revision, unix_ms }) = in_time(timeline.archive.end(&catalog)).await? else {
            return Ok(None);
        };
        let reason = format!("cluster {}; {reason}", ClusterId(timeline.cluster_id));
        let source = Source::new(self.content(timeline, RestoreTarget::LATEST), reason);
        let lost = |by| format!("{by} has replaced that cluster, and its writes are not in the source");
        let warnings = timeline.replaced_by.iter().map(lost).collect();
        Ok(Some(Source { end: Some((last, revision, unix_ms)), warnings, ..source }))
    }
}

impl Recovery {
    /// `line` has the reason if there is no archive to compare with.
    pub(super) async fn source(
        &self,
        request: &RecoveryRequest,
        line: &Result<Line, String>,
    ) -> Result<Source, String> {
        if request.is_undo {
            let (name, data) = set_aside::open_newest(self).await?;
            let source = Source::new(Content::SetAside(name), "the data from before the last recovery");
            return Ok(source.ending_at(&blocking(move || data.end()).await?));
        }
        let needed = || line.as_ref().map_err(|reason| format!("this needs the archive: {reason}"));
        match (request.to, self.running()) {
            (Some(target @ RestoreTarget { point: Some(Point::Revision(revision)), .. }), Some(running))
                if running.member.replica().is_live_leader() && revision > running.member.hub().published().0 =>
            {
                Err(format!("{target} is in the future"))
            }
            (Some(target), _) => needed()?.at(target, &request.timeline).await,
            (None, Some(running)) => survivor_or_archive(running, line.as_ref(), request.ignores_archive).await,
            (None, None) if request.ignores_archive => {
                Err("no member has data, and the archive is left out".to_owned())
            }
            (None, None) => {
                let others = "for a secondary, see docs/runbooks/region-lost.md, and for a snapshot file \
                              docs/operate/snapshots.md";
                let nothing = format!("no member has data, and the archive has none either; {others}");
                let line = needed().map_err(|reason| format!("no member has data, so {reason}; {others}"))?;
                let timeline = newest(line.chosen(&request.timeline)).ok_or(&nothing)?;
                line.latest(timeline, "no member has data").await?.ok_or(nothing)
            }
        }
    }

    /// The primary of this secondary, or the cluster that has been recovered in its place. `None` on a primary.
    pub(super) async fn primary(&self) -> Result<Option<(Source, u64)>, String> {
        let row = self.running().map(|running| running.member.replication());
        let Some(row) = row.filter(|row| !row.is_primary() && !row.is_migrating()) else { return Ok(None) };
        let Some(primary) = row.primary().filter(|_| row.superseded_by().is_none()) else { return Ok(None) };
        let url = check_url(&primary.archive_url).ok().filter(|_| Archive::is_timeline(&primary.timeline));
        let url = url.ok_or_else(|| format!("the primary {primary} has no archive"))?;
        let store = self.io.open_archive(&self.settings.store_access.location(&url));
        let (mut archive, mut recovered_unix_ms) = (Archive::new(&store, &primary.timeline), 0);
        for _ in 0..SUCCESSORS_MAX {
            let Some(by) = in_time(archive.find_replacement()).await?.filter(|by| by.is_recovery()) else { break };
            let timelines = in_time(Archive::timelines(&store)).await?;
            let mut archives = timelines.iter().map(|timeline| Archive::new(&store, timeline));
            let successor = archives.find(|archive| archive.ids().0 == by.cluster_id);
            archive = successor.ok_or_else(|| format!("the recovered primary {by} has archived nothing yet"))?;
            recovered_unix_ms = by.recovered_unix_ms;
        }
        let reason = format!("this cluster is a secondary of {}", ClusterId(archive.ids().0));
        let primary = Primary { archive: archive.passing_unreadable(), url, delay_ms: row.delay_ms() };
        Ok(Some((Source::new(Content::Primary(primary), reason), recovered_unix_ms)))
    }
}

async fn survivor_or_archive(
    running: &RunningMember,
    line: Result<&Line, &String>,
    ignores_archive: bool,
) -> Result<Source, String> {
    let data = running.data();
    let end = blocking(move || data.end()).await?;
    let survivor = |about_archive: &str| {
        let reason = format!("the newest log of the members that answer; {about_archive}");
        Source::new(Content::Survivor, reason).ending_at(&end)
    };
    let archived = async {
        let line = line?;
        match line.timelines.iter().find(|it| it.history_id == running.member.history_id()) {
            Some(own) => line.latest(own, "it has more than any member that answers").await,
            None => Ok(None),
        }
    };
    match archived.await {
        _ if running.archiver.is_none() => Ok(survivor("there is no archive")),
        Ok(Some(archive)) if has_more(running, archive.end.unwrap_or_default().0, end.last) => {
            Ok(match ignores_archive {
                true => survivor("the archive has MORE, and is left out"),
                false => archive,
            })
        }
        Ok(_) => Ok(survivor("the archive has no more")),
        Err(reason) => {
            let mut survivor = survivor("the archive cannot be read");
            survivor.warnings.push(format!("the archive may have more, but cannot be read: {reason}"));
            Ok(survivor)
        }
    }
}

/// The archive has only committed entries. A log that has another at their end is that of a deposed leader.
fn has_more(running: &RunningMember, archived: LogId, own: LogId) -> bool {
    let own_entry = running.member.replica().log().log_id_at(archived.index);
    archived.index > own.index || own_entry.is_some_and(|entry| entry != archived)
}

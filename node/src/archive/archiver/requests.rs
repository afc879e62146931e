//! What operators request: listings, verification, retention, tests of the store, and keys of an earlier state.

use std::sync::Arc;

use holdfast_base::rt;
use holdfast_proto::etcdserverpb::RangeRequest;
use holdfast_proto::v1::doctor_check::Result as CheckResult;
use holdfast_proto::v1::verify_archive_request::Level;
use holdfast_proto::v1::{
    ArchiveListing, ArchivedKeys, DoctorCheck, DoctorReport, PruneReport, ReadArchivedKeysRequest, VerifyReport,
};
use holdfast_store::mvcc::{RangeChunks, RangeCounts};
use tokio::sync::OwnedSemaphorePermit;

use super::Archiver;
use crate::archive::{Archive, ArchiveError, Progress, Restored};

impl Archiver {
    /// `None` while too many requests run.
    pub fn request_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.inner.requests).try_acquire_owned().ok()
    }

    pub async fn list(&self, progress: &Progress) -> Result<ArchiveListing, ArchiveError> {
        let archive = self.archive()?;
        let inspected = self.inspect(&archive, progress).await?;
        archive.listing(&inspected.catalog, inspected.archived).await
    }

    /// Damage that affects the newest state leads to a new base.
    pub async fn verify(&self, level: Level, progress: &Progress) -> Result<VerifyReport, ArchiveError> {
        let archive = self.archive()?;
        let mut inspected = self.inspect(&archive, progress).await?;
        let (catalog, verified) = (&inspected.catalog, &mut inspected.verified);
        if level >= Level::Checksum {
            archive.verify_checksums(catalog, verified, progress).await?;
        }
        if level >= Level::Replay {
            let workspace = self.new_workspace();
            workspace.remove_after(archive.verify_replay(catalog, verified, &workspace, progress)).await?;
        }
        if !verified.problems.is_empty() {
            let later = self.inspect(&archive, progress).await?;
            verified.forget_pruned(catalog, &later.catalog, later.verified);
        }
        self.record_damage(&inspected);
        Ok(inspected.verified.report(level, &inspected.catalog, inspected.archived))
    }

    pub async fn prune(&self, is_dry_run: bool, progress: &Progress) -> Result<PruneReport, ArchiveError> {
        let archive = self.archive()?;
        let mut inspected = self.inspect(&archive, progress).await?;
        self.prune_listed(&archive, &mut inspected, is_dry_run, progress).await
    }

    pub async fn doctor(&self, progress: &Progress) -> Result<DoctorReport, ArchiveError> {
        progress.begin("testing the store", 0);
        self.exchange_with_all().await;
        let mut checks = self.archive()?.doctor(|key| self.check_shared(key)).await;
        checks.extend(self.archive()?.check_kms().await);
        let (mut warnings, answering, peers) = (self.setup_warnings(), self.others(), self.member().peers());
        let silent = self
            .member()
            .other_data_members()
            .map(|id| id.0)
            .filter(|id| answering.iter().all(|(member, _)| member.0 != *id));
        warnings.extend(silent.map(|id| format!("{} does not answer", peers.name_or_id(id))));
        let result = if warnings.is_empty() { CheckResult::Passed } else { CheckResult::Warning };
        checks.push(DoctorCheck { name: "members".to_owned(), result: result.into(), detail: warnings.join("; ") });
        Ok(DoctorReport { checks })
    }

    /// Restores the target, and passes its keys to `send`, which returns whether the client still reads. Returns the
    /// last keys.
    pub async fn read_keys<F: Future<Output = bool>>(
        &self,
        request: ReadArchivedKeysRequest,
        progress: &Progress,
        send: impl Fn(ArchivedKeys) -> F,
    ) -> Result<ArchivedKeys, ArchiveError> {
        let ReadArchivedKeysRequest { target, key, range_end, timeline } = request;
        let (target, workspace) = (target.unwrap_or_default(), self.new_workspace());
        progress.begin("listing the archive", 0);
        let all = Archive::timelines(&self.inner.deps.store).await?;
        let named: Vec<_> = all.iter().filter(|it| Archive::has_name(it, &timeline)).collect();
        let archive = if timeline.is_empty() {
            // The target may be a moment ago. If the upload fails, the restore shows what is missing.
            let _not_yet = self.flush().await.and(self.record_idle_end().await);
            self.archive()?.passing_unreadable()
        } else if let [only] = named[..] {
            Archive::new(&self.inner.deps.store, only).passing_unreadable()
        } else {
            let problem = if named.is_empty() { "no timeline" } else { "several timelines of cluster" };
            return Err(ArchiveError::Local(format!("{problem} {timeline} in the archive: it has {}", all.join(", "))));
        };
        let catalog = archive.catalog().await?;
        workspace
            .remove_after(async {
                let restored = match archive.restore_keys(&catalog, target, &workspace, progress).await {
                    Err(ArchiveError::NotCovered { target, detail }) if all.len() > 1 => {
                        let others: Vec<_> =
                            all.iter().map(String::as_str).filter(|it| *it != archive.timeline()).collect();
                        let detail = format!(
                            "{detail}; the archive also has other clusters: {}; `holdfastctl restore --prefix <prefix> \
                             --to <target> --timeline <id> --dry-run` shows their keys",
                            others.join(", ")
                        );
                        return Err(ArchiveError::NotCovered { target, detail });
                    }
                    restored => restored?,
                };
                progress.begin("reading keys", 0);
                let (range, warnings) =
                    (RangeRequest { key, range_end, ..RangeRequest::default() }, &restored.warnings);
                let about = ArchivedKeys { timeline, warnings: warnings.clone(), ..ArchivedKeys::default() };
                let sent = match restored.is_complete {
                    true => send_keys(&restored, range, about, send).await,
                    false => {
                        let detail = format!("{}; use --to 'revision {}'", warnings.join("; "), restored.revision);
                        Err(ArchiveError::NotCovered { target, detail })
                    }
                };
                workspace.clear(Some(restored)).await.and(sent)
            })
            .await
    }
}

/// Each message has the fields of `about`.
async fn send_keys<F: Future<Output = bool>>(
    restored: &Restored,
    request: RangeRequest,
    about: ArchivedKeys,
    send: impl Fn(ArchivedKeys) -> F,
) -> Result<ArchivedKeys, ArchiveError> {
    let mut chunks = RangeChunks::new(request);
    loop {
        let engine = Arc::clone(&restored.engine);
        let reading = rt::spawn_blocking(move || {
            let chunk = chunks.next(&*engine.view(), &RangeCounts::default());
            (chunks, chunk)
        });
        let (rest, chunk) = reading.await?;
        let chunk = chunk?;
        let (revision, more) = (restored.revision.0, chunk.header.is_none());
        let keys = ArchivedKeys { revision, more, kvs: chunk.kvs, ..about.clone() };
        if !keys.more {
            return Ok(keys);
        }
        if !send(keys).await {
            return Err(ArchiveError::Canceled);
        }
        chunks = rest;
    }
}

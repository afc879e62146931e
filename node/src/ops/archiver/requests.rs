//! What operators request: listings, verification, retention, tests of the store, and keys of an earlier state.

use std::sync::Arc;

use holdfast_proto::etcdserverpb::RangeRequest;
use holdfast_proto::v1::doctor_check::Result as CheckResult;
use holdfast_proto::v1::verify_archive_request::Level;
use holdfast_proto::v1::{
    ArchiveListing, ArchivedKeys, DoctorCheck, DoctorReport, PruneReport, ReadArchivedKeysRequest, VerifyReport,
};
use tokio::sync::OwnedSemaphorePermit;

use super::{Archiver, finish};
use crate::archive::{Archive, ArchiveError, Progress, Restored};
use crate::mvcc::RangeChunks;
use crate::rt;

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
            finish(&workspace, archive.verify_replay(catalog, verified, &workspace, progress)).await?;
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
        let (mut warnings, answering, peers) = (self.setup_warnings(), self.others(), self.ops().peers());
        let silent = self
            .ops()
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
        let archive = self.archive()?;
        let catalog = self.inspect(&archive, progress).await?.catalog;
        let (target, ReadArchivedKeysRequest { key, range_end, .. }) = (request.target.unwrap_or_default(), request);
        let workspace = self.new_workspace();
        finish(&workspace, async {
            let restored = match archive.restore_keys(&catalog, target, &workspace, progress).await {
                Err(ArchiveError::NotCovered { target, detail }) => {
                    let has_others = Archive::timelines(&self.inner.deps.store).await.is_ok_and(|all| all.len() > 1);
                    let others =
                        if has_others { "; `holdfast restore --list` shows other clusters at this URL" } else { "" };
                    return Err(ArchiveError::NotCovered { target, detail: detail + others });
                }
                restored => restored?,
            };
            progress.begin("reading keys", 0);
            let sent = match restored.is_complete {
                true => send_keys(&restored, RangeRequest { key, range_end, ..RangeRequest::default() }, send).await,
                false => {
                    let detail = format!("the last provable point is {}", restored.point());
                    Err(ArchiveError::NotCovered { target, detail })
                }
            };
            workspace.clear(Some(restored)).await.and(sent)
        })
        .await
    }
}

async fn send_keys<F: Future<Output = bool>>(
    restored: &Restored,
    request: RangeRequest,
    send: impl Fn(ArchivedKeys) -> F,
) -> Result<ArchivedKeys, ArchiveError> {
    let mut chunks = RangeChunks::new(request);
    loop {
        let engine = Arc::clone(&restored.engine);
        let reading = rt::spawn_blocking(move || {
            let chunk = chunks.next(&*engine.view());
            (chunks, chunk)
        });
        let (rest, chunk) = reading.await?;
        let chunk = chunk?;
        let keys = ArchivedKeys { revision: restored.revision.0, more: chunk.header.is_none(), kvs: chunk.kvs };
        if !keys.more {
            return Ok(keys);
        }
        if !send(keys).await {
            return Err(ArchiveError::Canceled);
        }
        chunks = rest;
    }
}

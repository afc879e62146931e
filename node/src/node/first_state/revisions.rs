//! The operator's choice of the revisions of a restored cluster.

use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_store::state::RevisionJump;
use holdfast_store::storage::Engine;

use super::FirstStateError;
use crate::archive::{Archive, ArchiveError, ArchiveStore};

/// A restore goes on without the revisions of the archive after this time.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Of a suggested `--bump-revision`, for the writes that no backup has.
const LOST_REVISIONS_MAX: i64 = 1_000_000_000;
/// Leaves half of all revisions to the new cluster.
const FIRST_REVISION_MAX: i64 = i64::MAX / 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewRevisions {
    /// They continue those of the backup, with its history. For a source that was stopped first.
    Kept,
    /// The first one comes from the clock, and all history is compacted.
    Jump {
        /// The least distance from the revision of the backup.
        bump: u64,
        /// The highest revision of all timelines in the archive; 0 without one.
        archived: Revision,
    },
}

impl NewRevisions {
    /// A jump above all revisions in `archive`, with a warning if that cannot be read.
    pub async fn jump(bump: u64, archive: Option<&ArchiveStore>) -> (Self, Option<String>) {
        let (mut archived, mut reason) = (Revision(0), None);
        if let Some(store) = archive {
            reason = match rt::timeout(ARCHIVE_TIMEOUT, Box::pin(raise_to_archived(store, &mut archived))).await {
                Ok(read) => read.err().map(|error| error.to_string()),
                Err(_elapsed) => Some(format!("no answer in {ARCHIVE_TIMEOUT:?}")),
            };
        }
        let warning = reason.map(|reason| format!("clock not compared with the archive's revisions: {reason}"));
        (Self::Jump { bump, archived }, warning)
    }

    /// Also above this revision.
    pub fn above(self, issued: Revision) -> Self {
        match self {
            Self::Jump { bump, archived } => Self::Jump { bump, archived: archived.max(issued) },
            Self::Kept => self,
        }
    }

    /// For the cluster's token, so that members that were restored with different choices reject each other.
    pub(super) fn token_suffix(self) -> String {
        match self {
            Self::Kept => String::new(),
            Self::Jump { bump, .. } => format!("+clock+{bump}"),
        }
    }

    /// Records the choice in a state that was restored at `revision`. Fails if this machine's clock allows no jump.
    pub(super) fn store(self, engine: &dyn Engine, revision: Revision) -> Result<(), FirstStateError> {
        let Self::Jump { bump, archived } = self else { return Ok(()) };
        let at_least = revision.0.checked_add_unsigned(bump).filter(|sum| *sum <= FIRST_REVISION_MAX);
        let at_least = Revision(at_least.ok_or(FirstStateError::BumpTooFar { revision, bump })?);
        let jump = RevisionJump { issued: revision.max(archived), at_least };
        let now = rt::wall_unix_ms();
        let by_clock = RevisionJump::by_clock(now);
        // Only a backup that is ahead of the clock needs a revision that is.
        if jump.issued < by_clock && at_least > by_clock {
            return Err(FirstStateError::BumpAheadOfClock { revision, bump, by_clock });
        }
        let bump = (jump.issued.0 - revision.0).saturating_add(LOST_REVISIONS_MAX);
        jump.target(now).map_err(|behind| FirstStateError::Clock { behind, bump })?;
        Ok(jump.store(engine)?)
    }
}

/// Reads all timelines, because those of earlier restores have the highest revisions.
async fn raise_to_archived(store: &ArchiveStore, highest: &mut Revision) -> Result<(), ArchiveError> {
    for timeline in Archive::timelines(store).await? {
        let archive = Archive::new(store, &timeline).passing_unreadable();
        let catalog = archive.catalog().await?;
        let listing = archive.listing(&catalog, catalog.recorded_end).await?;
        let (bases, ranges) = (listing.bases.iter(), listing.ranges.iter());
        let revisions = bases.map(|base| base.revision).chain(ranges.map(|range| range.last_revision));
        highest.0 = revisions.fold(highest.0, i64::max);
    }
    Ok(())
}

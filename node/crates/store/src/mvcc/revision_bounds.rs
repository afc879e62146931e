//! The range of readable revisions, and its row in Meta.

use holdfast_base::env::mutant_active;
use holdfast_base::types::Revision;

use super::error::ReadError;
use super::overlay::Overlay;
use super::read::scan::AsOf;
use super::rows::corrupt_row;
use crate::storage::{Column, EngineError, View};

/// One row for both, because every read needs them.
pub(crate) const REVISIONS: &[u8] = b"revisions";
/// The first versions had a row for each.
const EARLIER_ROWS: [&[u8]; 2] = [b"revision", b"compacted"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionBounds {
    pub revision: Revision,
    /// `None` before the first compaction. Not the same as 0, which etcd accepts once.
    pub compacted: Option<Revision>,
}

impl RevisionBounds {
    const EMPTY: Self = Self { revision: Revision::FIRST, compacted: None };

    /// That of an empty store without a row. `state::check_rows` finds a row that is lost.
    pub fn load(view: &dyn View) -> Result<Self, EngineError> {
        match Self::load_row(view)? {
            Some(bounds) if bounds != Self::EMPTY => Ok(bounds),
            // Versions that overlooked the earlier rows have stored an empty store beside them.
            _ => Ok(Self::load_earlier_rows(view)?.unwrap_or(Self::EMPTY)),
        }
    }

    /// Converts the earlier rows, if [`Self::load`] uses them.
    pub(crate) fn convert_earlier_rows(overlay: &mut Overlay<'_>) -> Result<(), EngineError> {
        if Self::load_row(overlay)?.is_none_or(|bounds| bounds == Self::EMPTY)
            && let Some(bounds) = Self::load_earlier_rows(overlay)?
        {
            bounds.store(overlay);
            EARLIER_ROWS.into_iter().for_each(|key| overlay.delete(Column::Meta, key));
        }
        Ok(())
    }

    pub(crate) fn load_earlier_rows(view: &dyn View) -> Result<Option<Self>, EngineError> {
        let [revision, compacted] = EARLIER_ROWS.map(|key| {
            let Some(row) = view.get(Column::Meta, key)? else { return Ok(None) };
            let number = row.as_ref().try_into().map_err(|_| corrupt_row(Column::Meta, key))?;
            Ok::<_, EngineError>(Some(Revision(i64::from_le_bytes(number))))
        });
        let compacted = compacted?;
        Ok(revision?.map(|revision| Self { revision, compacted }))
    }

    fn load_row(view: &dyn View) -> Result<Option<Self>, EngineError> {
        let Some(row) = view.get(Column::Meta, REVISIONS)? else { return Ok(None) };
        let (numbers, rest) = row.as_chunks::<8>();
        let mut revisions = numbers.iter().map(|number| Revision(i64::from_le_bytes(*number)));
        match (revisions.next(), revisions.next(), revisions.next(), rest) {
            (Some(revision), compacted, None, []) => Ok(Some(Self { revision, compacted })),
            _ => Err(corrupt_row(Column::Meta, REVISIONS)),
        }
    }

    pub fn store(&self, overlay: &mut Overlay<'_>) {
        let revisions = std::iter::once(self.revision).chain(self.compacted);
        overlay.put(
            Column::Meta,
            REVISIONS,
            revisions.flat_map(|revision| revision.0.to_le_bytes()).collect::<Vec<_>>(),
        );
    }

    /// 0 before the first compaction.
    pub fn oldest(&self) -> Revision {
        self.compacted.unwrap_or(Revision(0))
    }

    /// 0 or less means the newest revision.
    pub fn resolve(&self, requested: Revision) -> Result<AsOf, ReadError> {
        if requested.0 <= 0 || requested == self.revision {
            return Ok(AsOf::Newest);
        }
        if requested > self.revision {
            return Err(ReadError::FutureRevision { requested, newest: self.revision });
        }
        if requested < self.oldest() && !mutant_active!(CompactedReadsAnswered) {
            return Err(ReadError::Compacted { requested, compacted: self.oldest() });
        }
        Ok(AsOf::Revision(requested))
    }

    pub fn check_compaction(&self, requested: Revision) -> Result<(), ReadError> {
        if requested.0 < 0 || self.compacted.is_some_and(|compacted| requested <= compacted) {
            return Err(ReadError::Compacted { requested, compacted: self.oldest() });
        }
        if requested > self.revision {
            return Err(ReadError::FutureRevision { requested, newest: self.revision });
        }
        Ok(())
    }
}

/// 1 in an empty store.
pub fn revision(view: &dyn View) -> Result<Revision, ReadError> {
    Ok(RevisionBounds::load(view)?.revision)
}

/// 0 before the first compaction.
pub fn compacted(view: &dyn View) -> Result<Revision, ReadError> {
    Ok(RevisionBounds::load(view)?.oldest())
}

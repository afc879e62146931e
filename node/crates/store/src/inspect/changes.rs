//! The versions of a key, and the changes of a range between two revisions.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use holdfast_base::types::{KeyRange, RangeEnd, Revision};
use holdfast_proto::v1::{DiffRequest, DiffResponse, HistoryRequest, KeyChange, KeyVersion};

use super::{PageBudget, is_partial, readable_ranges};
use crate::auth::KeySet;
use crate::mvcc::versions::{self, Order};
use crate::mvcc::{self, AsOf, EventKind, EventRevision, ReadError, RevisionBounds, VersionRow};
use crate::storage::View;

/// Events that one page of a diff visits, unless one key has more. Few enough for the queue `large` of the read pool.
const DIFF_EVENTS_MAX: usize = if cfg!(test) { 8 } else { 200_000 };

/// Versions of one key, newest first, in whole revisions.
#[derive(Debug)]
pub struct VersionPage {
    pub versions: Vec<KeyVersion>,
    /// An earlier version did not fit.
    pub more: bool,
    budget: PageBudget,
    keys_only: bool,
}

impl VersionPage {
    fn new(request: &HistoryRequest) -> Self {
        Self { versions: Vec::new(), more: false, budget: PageBudget::new(request.limit), keys_only: request.keys_only }
    }

    /// Adds the next earlier version, unless the page is full.
    fn push(&mut self, mut version: KeyVersion) -> ControlFlow<()> {
        self.more |= self.budget.is_used_up() && self.versions.last().map(revision_of) != Some(revision_of(&version));
        if self.more {
            return ControlFlow::Break(());
        }
        if self.keys_only {
            self.budget.omit_value(&mut version);
        }
        self.budget.count_entry(&version);
        self.versions.push(version);
        ControlFlow::Continue(())
    }

    /// Adds the events of a key, compacted or not.
    fn read(&mut self, view: &dyn View, key: &[u8], revs: Range<EventRevision>) -> Result<(), ReadError> {
        let mut push = |_: &[u8], row: VersionRow| Ok(self.push(versions::read(view, row.meta.mod_rev)?));
        versions::scan_key(view, key, revs, Order::NewestFirst, &mut push)
    }
}

pub fn revision_of(version: &KeyVersion) -> Revision {
    Revision(version.kv.as_ref().map_or(0, |kv| kv.mod_revision))
}

/// Where the history of a key begins that is not compacted: at the compaction, or at the version that was current then.
pub fn oldest_event(view: &dyn View, key: &Bytes) -> Result<EventRevision, ReadError> {
    let compacted = mvcc::compacted(view)?;
    let mut oldest = EventRevision::start_of(compacted);
    let single = KeyRange { start: key.clone(), end: RangeEnd::Single };
    mvcc::scan_keys(view, &single, AsOf::Revision(compacted), &mut |_, meta| {
        oldest = oldest.min(meta.mod_rev);
        Ok::<_, ReadError>(ControlFlow::Break(()))
    })?;
    Ok(oldest)
}

/// The caller has checked the permission.
pub fn history(view: &dyn View, request: &HistoryRequest) -> Result<VersionPage, ReadError> {
    let before = Revision(if request.before_revision > 0 { request.before_revision } else { i64::MAX });
    let mut page = VersionPage::new(request);
    page.read(view, &request.key, oldest_event(view, &request.key)?..EventRevision::start_of(before))?;
    Ok(page)
}

/// The events of one key, as far as they matter for a diff.
#[derive(Default)]
struct KeyEvents {
    /// The version at the start of the period.
    before: Option<EventRevision>,
    /// The last event in it.
    after: Option<VersionRow>,
    writes: u64,
}

impl KeyEvents {
    fn add(&mut self, row: VersionRow, from: Revision, to: Revision) {
        let rev = row.meta.mod_rev;
        if rev.main <= from {
            self.before = (row.kind == EventKind::Put).then_some(rev);
        } else if rev.main <= to {
            (self.after, self.writes) = (Some(row), self.writes + 1);
        }
    }

    fn read(
        self,
        view: &dyn View,
        request: &DiffRequest,
        budget: &mut PageBudget,
    ) -> Result<Option<KeyChange>, ReadError> {
        let Some(after) = self.after else { return Ok(None) };
        let is_transient = self.before.is_none() && after.kind != EventKind::Put;
        if is_transient && !request.with_transient {
            return Ok(None);
        }
        let mut before = self.before.map(|rev| versions::read(view, rev)).transpose()?;
        let mut after = versions::read(view, after.meta.mod_rev)?;
        let value = |version: &KeyVersion| version.kv.as_ref().map(|kv| kv.value.clone());
        let is_value_equal = !after.is_deletion && before.as_ref().is_some_and(|before| value(before) == value(&after));
        if request.keys_only {
            before.iter_mut().chain([&mut after]).for_each(|version| budget.omit_value(version));
        }
        let change = KeyChange { before, after: Some(after), writes: self.writes, is_value_equal };
        budget.count_entry(&change);
        Ok(Some(change))
    }
}

/// `from_revision` must be positive. Its cost depends on the events in the range, not on the length of the period.
pub fn diff(view: &dyn View, readable: &KeySet, request: &DiffRequest) -> Result<DiffResponse, ReadError> {
    let (bounds, from) = (RevisionBounds::load(view)?, Revision(request.from_revision));
    let to = if request.to_revision > 0 { Revision(request.to_revision) } else { bounds.revision };
    bounds.resolve(from).and(bounds.resolve(to))?;
    let is_partial = is_partial(readable, &request.prefix);
    let mut page = DiffResponse { to_revision: to.0, is_partial, ..DiffResponse::default() };
    let (mut budget, mut visited) = (PageBudget::new(request.limit), 0);
    let (mut last_key, mut events) = (Vec::new(), KeyEvents::default());
    for keys in readable_ranges(readable, &request.prefix, &request.start_key) {
        versions::scan(view, &keys, &mut |key, row| {
            if key != last_key {
                page.changes.extend(std::mem::take(&mut events).read(view, request, &mut budget)?);
                if budget.is_used_up() || visited >= DIFF_EVENTS_MAX {
                    page.next_key = Bytes::copy_from_slice(key);
                    return Ok(ControlFlow::Break(()));
                }
                key.clone_into(&mut last_key);
            }
            visited += 1;
            events.add(row, from, to);
            Ok(ControlFlow::Continue(()))
        })?;
        if !page.next_key.is_empty() {
            break;
        }
    }
    page.changes.extend(events.read(view, request, &mut budget)?);
    Ok(page)
}

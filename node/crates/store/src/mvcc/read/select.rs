//! Selects and sorts the keys of a range response.
//!
//! In key order the first keys are kept. In any other order the best ones are kept, and the worse half is dropped at
//! twice the limit.
//!
//! Equal keys are sorted by key. In etcd their order is unspecified if there are many.

use std::cmp::Ordering;

use bytes::Bytes;
use holdfast_proto::etcdserverpb::RangeRequest;
use holdfast_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use crate::mvcc::error::ReadError;
use crate::mvcc::rows::KeyMeta;
use crate::mvcc::value::{MatchingKey, read_value};
use crate::storage::View;

pub(super) struct KeySelector<'r> {
    request: &'r RangeRequest,
    order: Order,
    limit: usize,
    /// As in etcd for a limit and a sort target without order and filters: sorts only the first keys, one more than the
    /// limit.
    truncates_before_sort: bool,
    kept: Vec<MatchingKey>,
    /// Keys in the range.
    count: usize,
    /// Keys that match the filters.
    matched: usize,
}

pub(super) struct SelectedKeys {
    pub keys: Vec<MatchingKey>,
    pub count: usize,
    /// Whether the limit truncated the result.
    pub more: bool,
}

impl<'r> KeySelector<'r> {
    pub fn new(request: &'r RangeRequest) -> Self {
        let limit = match request.limit {
            limit if limit > 0 => usize::try_from(limit).unwrap_or(usize::MAX),
            _ => usize::MAX,
        };
        let truncates_before_sort = request.sort_order == SortOrder::None as i32 && !has_filters(request);
        Self {
            request,
            order: Order::of(request),
            limit,
            truncates_before_sort,
            kept: Vec::new(),
            count: 0,
            matched: 0,
        }
    }

    /// Whether the response has the first keys of the range, up to a limit.
    pub fn is_page(&self) -> bool {
        let request = self.request;
        request.limit > 0 && !request.count_only && !has_filters(request) && self.order.is_by_key_ascending()
    }

    /// Whether further keys would change only the count.
    pub fn is_complete(&self) -> bool {
        let takes_first_keys = self.order.is_by_key_ascending() || self.truncates_before_sort;
        self.request.count_only || (takes_first_keys && self.matched > self.limit)
    }

    /// Keys must be offered in order.
    pub fn add(&mut self, view: &dyn View, key: &[u8], meta: KeyMeta) -> Result<(), ReadError> {
        self.count += 1;
        if self.request.count_only || !self.passes_filters(&meta) {
            return Ok(());
        }
        self.matched += 1;
        let is_full = if self.order.is_by_key_ascending() {
            self.kept.len() >= self.limit
        } else {
            self.truncates_before_sort && self.kept.len() > self.limit
        };
        if is_full {
            return Ok(());
        }
        let value = match self.order.target {
            SortTarget::Value => Some(read_value(view, key, &meta)?.value),
            SortTarget::Key | SortTarget::Version | SortTarget::Create | SortTarget::Mod => None,
        };
        self.kept.push(MatchingKey { key: Bytes::copy_from_slice(key), meta, value });
        let is_picky = !self.order.is_by_key_ascending() && !self.truncates_before_sort;
        if is_picky && self.kept.len() >= self.limit.saturating_mul(2) {
            let order = self.order;
            self.kept.select_nth_unstable_by(self.limit, |a, b| order.compare(a, b));
            self.kept.truncate(self.limit);
        }
        Ok(())
    }

    pub fn finish(mut self) -> SelectedKeys {
        let order = self.order;
        if !order.is_by_key_ascending() {
            self.kept.sort_unstable_by(|a, b| order.compare(a, b));
            self.kept.truncate(self.limit);
        }
        SelectedKeys { keys: self.kept, count: self.count, more: self.matched > self.limit }
    }

    fn passes_filters(&self, meta: &KeyMeta) -> bool {
        let request = self.request;
        let (modified, created) = (meta.mod_rev.main.0, meta.create_revision.0);
        (request.max_mod_revision == 0 || modified <= request.max_mod_revision)
            && (request.min_mod_revision == 0 || modified >= request.min_mod_revision)
            && (request.max_create_revision == 0 || created <= request.max_create_revision)
            && (request.min_create_revision == 0 || created >= request.min_create_revision)
    }
}

fn has_filters(request: &RangeRequest) -> bool {
    request.max_mod_revision != 0
        || request.min_mod_revision != 0
        || request.max_create_revision != 0
        || request.min_create_revision != 0
}

/// Equal keys are sorted by key, ascending in both directions.
#[derive(Clone, Copy)]
struct Order {
    target: SortTarget,
    descending: bool,
}

impl Order {
    /// Unknown enum values, which `state/validate.rs` rejects, count as the default.
    fn of(request: &RangeRequest) -> Self {
        let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
        Self { target, descending: request.sort_order == SortOrder::Descend as i32 }
    }

    /// The order in which keys are offered.
    fn is_by_key_ascending(self) -> bool {
        self.target == SortTarget::Key && !self.descending
    }

    fn compare(self, a: &MatchingKey, b: &MatchingKey) -> Ordering {
        let by_target = match self.target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.meta.version.cmp(&b.meta.version),
            SortTarget::Create => a.meta.create_revision.cmp(&b.meta.create_revision),
            SortTarget::Mod => a.meta.mod_rev.main.cmp(&b.meta.mod_rev.main),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        let by_target = if self.descending { by_target.reverse() } else { by_target };
        by_target.then_with(|| a.key.cmp(&b.key))
    }
}

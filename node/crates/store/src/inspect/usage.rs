//! Sizes by prefix, from one scan of Versions.
//!
//! Sums in the segments of `mvcc/read/counts.rs` would answer sooner, but apply would then have to read the size of
//! each replaced value, and GC that of each deleted one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::{AddAssign, ControlFlow};

use bytes::Bytes;
use holdfast_proto::v1::{KeyUsage, UsageRequest, UsageResponse};

use super::tree::Node;
use super::{DEFAULT_DELIMITER, HeavyPrefixes, PageBudget, PrefixTree, is_partial, label, readable_ranges};
use crate::auth::KeySet;
use crate::mvcc::{EventKind, EventRevision, ReadError, author, versions};
use crate::storage::View;

/// A tenth.
const LARGEST_PARTS: u64 = 10;

#[derive(Clone, Copy, Debug, Default)]
struct Sizes {
    keys: u64,
    live_bytes: u64,
    /// Including the live ones.
    versions: u64,
    bytes: u64,
    /// Not a deletion, because the user who frees space under NOSPACE must not be named as its cause.
    newest_put: Option<EventRevision>,
    newest_deletion: Option<EventRevision>,
}

impl AddAssign for Sizes {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.versions += other.versions;
        self.bytes += other.bytes;
        self.newest_put = self.newest_put.max(other.newest_put);
        self.newest_deletion = self.newest_deletion.max(other.newest_deletion);
    }
}

impl Sizes {
    fn to_wire(self, view: &dyn View, name: Bytes, is_prefix: bool) -> Result<KeyUsage, ReadError> {
        let author_of = |event: Option<EventRevision>| -> Result<_, ReadError> {
            let encoded = event.map(|rev| versions::encoded_author(view, rev)).transpose()?;
            Ok(encoded.flatten().and_then(|encoded| author::decode(&encoded)))
        };
        Ok(KeyUsage {
            name,
            is_prefix,
            keys: self.keys,
            bytes: self.live_bytes,
            history_versions: self.versions - self.keys,
            history_bytes: self.bytes - self.live_bytes,
            last_author: author_of(self.newest_put)?,
            deletion_author: author_of(self.newest_deletion.filter(|_| self.keys == 0))?,
        })
    }
}

/// What is kept of the nodes.
struct Report {
    total: Sizes,
    /// The largest so far, by size and then in the order of their names.
    children: BTreeMap<(Reverse<u64>, u64), (Bytes, bool, Sizes)>,
    children_max: usize,
    child_count: u64,
    largest: HeavyPrefixes<Sizes>,
}

impl Report {
    fn add(&mut self, node: Node<'_, Sizes>) {
        self.largest.add(node, node.sum.bytes);
        if node.depth > 1 {
            return;
        }
        self.total += node.sum;
        self.child_count += 1;
        let rank = (Reverse(node.sum.bytes), self.child_count);
        if self.children.len() == self.children_max {
            let Some(smallest) = self.children.last_entry().filter(|smallest| rank < *smallest.key()) else { return };
            smallest.remove();
        }
        self.children.insert(rank, (label(node.name), node.is_prefix, node.sum));
    }
}

/// Counts compacted versions until GC has deleted them, because they take space until then.
pub fn usage(view: &dyn View, readable: &KeySet, request: &UsageRequest) -> Result<UsageResponse, ReadError> {
    let mut report = Report {
        total: Sizes::default(),
        children: BTreeMap::new(),
        children_max: PageBudget::new(request.limit).entries,
        child_count: 0,
        largest: HeavyPrefixes::new(LARGEST_PARTS),
    };
    let mut tree = PrefixTree::new(&request.prefix, *request.delimiter.first().unwrap_or(&DEFAULT_DELIMITER));
    let (mut last_key, mut sizes) = (Vec::new(), Sizes::default());
    for keys in readable_ranges(readable, &request.prefix, &Bytes::new()) {
        versions::scan(view, &keys, &mut |key, row| {
            if key != last_key {
                if sizes.versions > 0 {
                    tree.add(&last_key, std::mem::take(&mut sizes), &mut |node| report.add(node));
                }
                key.clone_into(&mut last_key);
            }
            let bytes = key.len() as u64 + versions::value_bytes(view, &row)?;
            // The newest event of a key decides whether it exists.
            let newest_put = (row.kind == EventKind::Put).then_some(row.meta.mod_rev);
            let newest_deletion = newest_put.is_none().then_some(row.meta.mod_rev);
            (sizes.keys, sizes.live_bytes) = if newest_put.is_some() { (1, bytes) } else { (0, 0) };
            sizes += Sizes { versions: 1, bytes, newest_put, newest_deletion, ..Sizes::default() };
            Ok(ControlFlow::Continue(()))
        })?;
    }
    if sizes.versions > 0 {
        tree.add(&last_key, sizes, &mut |node| report.add(node));
    }
    tree.finish(&mut |node| report.add(node));
    let omitted_children = report.child_count - report.children.len() as u64;
    let children = report.children.into_values().map(|(name, is_prefix, sizes)| sizes.to_wire(view, name, is_prefix));
    let largest = report.largest.finish().into_iter().map(|it| it.sum.to_wire(view, label(&it.name), it.is_prefix));
    Ok(UsageResponse {
        header: None,
        total: Some(report.total.to_wire(view, request.prefix.clone(), true)?),
        children: children.collect::<Result<_, _>>()?,
        omitted_children,
        largest: largest.collect::<Result<_, _>>()?,
        is_partial: is_partial(readable, &request.prefix),
    })
}

//! Sums over the prefixes of keys, in one pass and with bounded memory.
//!
//! Prefixes are chosen by their share, and not by a depth, so one command finds `/registry/events/` as well as `jobs/`.

use std::ops::AddAssign;

use super::NAME_BYTES_MAX;

/// Deeper prefixes count only for those above them.
const DEPTH_MAX: usize = 16;

/// A key, or a prefix that ends with the delimiter, and its sum.
#[derive(Clone, Copy, Debug)]
pub struct Node<'n, T> {
    pub name: &'n [u8],
    pub is_prefix: bool,
    /// 1 for an entry directly below the root.
    pub depth: usize,
    pub sum: T,
}

/// Takes keys in order, and reports each node once all keys below it are added:
///
/// ```text
///   added      a/b/1    a/b/2    a/c             (finish)
///   reported   a/b/1    a/b/2    a/b/  a/c       a/
/// ```
#[derive(Debug)]
pub struct PrefixTree<T> {
    root_bytes: usize,
    delimiter: u8,
    /// The longest open prefix, or the root.
    path: Vec<u8>,
    /// The length and the sum of each open prefix, shortest first.
    open: Vec<(usize, T)>,
}

impl<T: Copy + Default + AddAssign> PrefixTree<T> {
    pub fn new(root: &[u8], delimiter: u8) -> Self {
        Self { root_bytes: root.len(), delimiter, path: root.to_vec(), open: Vec::new() }
    }

    /// `key` begins with the root, and is after all earlier ones.
    pub fn add(&mut self, key: &[u8], sum: T, report: &mut impl FnMut(Node<'_, T>)) {
        while !self.open.is_empty() && !key.starts_with(&self.path) {
            self.close(report);
        }
        let end = key.len().min(self.root_bytes + NAME_BYTES_MAX);
        while self.open.len() < DEPTH_MAX
            && let Some(position) = key[self.path.len()..end].iter().position(|byte| *byte == self.delimiter)
        {
            self.path.extend_from_slice(&key[self.path.len()..=self.path.len() + position]);
            self.open.push((self.path.len(), T::default()));
        }
        report(Node { name: key, is_prefix: false, depth: self.open.len() + 1, sum });
        self.open.last_mut().into_iter().for_each(|(_, parent)| *parent += sum);
    }

    pub fn finish(mut self, report: &mut impl FnMut(Node<'_, T>)) {
        while !self.open.is_empty() {
            self.close(report);
        }
    }

    fn close(&mut self, report: &mut impl FnMut(Node<'_, T>)) {
        let Some((_, sum)) = self.open.pop() else { return };
        report(Node { name: &self.path, is_prefix: true, depth: self.open.len() + 1, sum });
        self.path.truncate(self.open.last().map_or(self.root_bytes, |(bytes, _)| *bytes));
        self.open.last_mut().into_iter().for_each(|(_, parent)| *parent += sum);
    }
}

/// A node that [`HeavyPrefixes`] has kept.
#[derive(Clone, Debug)]
pub struct Heavy<T> {
    pub name: Vec<u8>,
    pub is_prefix: bool,
    pub sum: T,
    weight: u64,
}

/// Finds the nodes that have a given share of the total, not counting such nodes below them: the hierarchical heavy
/// hitters of Cormode, Korn, Muthukrishnan and Srivastava (VLDB 2003), here exact.
///
/// For a tenth, if `a/b/` has 60 %, `a/` 65 % and `c/` 35 %, the result is `a/b/` and `c/`. A prefix that joins several
/// of them is included too, unless it has nearly all: otherwise 40 % in four parts would rank below 35 % in one.
#[derive(Debug)]
pub struct HeavyPrefixes<T> {
    /// 10 for a tenth.
    parts: u64,
    /// Of the keys so far. It only grows, so a node that is light now stays so.
    total: u64,
    /// Each after those below it.
    candidates: Vec<Heavy<T>>,
}

impl<T: Copy> HeavyPrefixes<T> {
    pub fn new(parts: u64) -> Self {
        Self { parts, total: 0, candidates: Vec::new() }
    }

    /// For each node that a [`PrefixTree`] reports.
    pub fn add(&mut self, node: Node<'_, T>, weight: u64) {
        if !node.is_prefix {
            self.total += weight;
        }
        let least = self.least_weight();
        if weight >= least {
            self.candidates.retain(|candidate| candidate.weight >= least);
            self.candidates.push(Heavy { name: node.name.to_vec(), is_prefix: node.is_prefix, sum: node.sum, weight });
        }
    }

    fn least_weight(&self) -> u64 {
        self.total.div_ceil(self.parts).max(1)
    }

    /// Heaviest first.
    pub fn finish(self) -> Vec<Heavy<T>> {
        let least = self.least_weight();
        let mut found: Vec<(Heavy<T>, u64)> = Vec::new();
        for node in self.candidates {
            let below = found.iter().filter(|(other, _)| node.is_prefix && other.name.starts_with(&node.name));
            let joins_several = below.clone().all(|(other, _)| node.weight >= other.weight + least);
            let own = node.weight.saturating_sub(below.map(|(_, own)| own).sum());
            if own >= least || (joins_several && node.weight >= least && node.weight + least <= self.total) {
                found.push((node, own));
            }
        }
        found.sort_by_key(|(node, _)| std::cmp::Reverse(node.weight));
        found.into_iter().map(|(node, _)| node).collect()
    }
}

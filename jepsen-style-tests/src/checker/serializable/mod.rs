//! Serializability of transactions that append to lists and read them, by searching for dependency cycles.
//!
//! The method is Elle's (Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations",
//! 2020): every element is appended once, so a list shows the order of its writers. Write-write (ww), write-read (wr)
//! and read-write (rw) dependencies are the edges of a graph, and a cycle is an anomaly, named after Adya, Liskov and
//! O'Neil (2000):
//!
//! ```text
//!   G1a  a read of a failed transaction     G0        a cycle of ww alone
//!   G1b  a read of an intermediate state    G1c       of ww and wr
//!                                           G-single  with one rw
//!                                           G2        with more
//! ```
//!
//! With `Order::RealTime` an edge also leads from each transaction to those that began after its end, which checks
//! strict serializability. A history without anomalies is not proved serializable.

mod graph;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use graph::{AnomalyKind, Cycle, Dependency, Edge};

use crate::history::{Completion, Operation};

pub type Element = u64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Append {
        key: String,
        element: Element,
    },
    /// `None` if the result is unknown.
    Read {
        key: String,
        seen: Option<Vec<Element>>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Free,
    RealTime,
}

/// Transactions are named by their index in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Anomaly {
    AppendedTwice {
        key: String,
        element: Element,
    },
    Unexpected {
        reader: usize,
        key: String,
        element: Element,
    },
    DuplicateElement {
        reader: usize,
        key: String,
        element: Element,
    },
    /// Neither of two reads is a prefix of the other.
    IncompatibleOrder {
        readers: [usize; 2],
        key: String,
    },
    /// A transaction misses its own appends, or reads two different lists.
    Internal {
        reader: usize,
        key: String,
    },
    G1a {
        reader: usize,
        writer: usize,
        key: String,
        element: Element,
    },
    G1b {
        reader: usize,
        writer: usize,
        key: String,
        element: Element,
    },
    Cycle(Cycle),
}

impl fmt::Display for Anomaly {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AppendedTwice { key, element } => write!(out, "duplicate append: {element} to {key}"),
            Self::Unexpected { reader, key, element } => {
                write!(out, "unknown element: T{reader} read {element} in {key}")
            }
            Self::DuplicateElement { reader, key, element } => {
                write!(out, "duplicate element: T{reader} read {element} twice in {key}")
            }
            Self::IncompatibleOrder { readers: [one, other], key } => {
                write!(out, "incompatible orders: T{one} and T{other} read lists of {key} without a common prefix")
            }
            Self::Internal { reader, key } => write!(out, "internal inconsistency: T{reader}, key {key}"),
            Self::G1a { reader, writer, key, element } => {
                write!(out, "G1a: T{reader} read {element} in {key}, from T{writer}, which failed")
            }
            Self::G1b { reader, writer, key, element } => {
                write!(out, "G1b: T{reader} read {key} up to {element}, half of what T{writer} appended")
            }
            Self::Cycle(cycle) => write!(out, "{cycle}"),
        }
    }
}

/// Returns all direct anomalies, and one cycle of the most severe kind for each strongly connected component.
pub fn check(transactions: &[Operation<Vec<Step>>], order: Order) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    let writers = Writers::of(transactions, &mut anomalies);
    let mut lists: BTreeMap<&str, (usize, &[Element])> = BTreeMap::new();
    for (reader, key, seen) in reads(transactions) {
        one_read(transactions, &writers, (reader, key, seen), &mut anomalies);
        let longest = lists.entry(key).or_insert((reader, seen));
        let (shorter, longer) = if seen.len() > longest.1.len() { (longest.1, seen) } else { (seen, longest.1) };
        if !longer.starts_with(shorter) {
            anomalies.push(Anomaly::IncompatibleOrder { readers: [longest.0, reader], key: key.to_owned() });
        } else if longer == seen {
            *longest = (reader, seen);
        }
    }
    for (reader, transaction) in transactions.iter().enumerate().filter(|(_, one)| one.completion == Completion::Ok) {
        anomalies.extend(contradictions(reader, &transaction.action));
    }
    let versions: BTreeMap<&str, &[Element]> = lists.into_iter().map(|(key, (_, list))| (key, list)).collect();
    let edges = edges(transactions, &writers, &versions, order);
    anomalies.extend(graph::cycles(transactions.len(), &edges).into_iter().map(Anomaly::Cycle));
    anomalies
}

fn reads(transactions: &[Operation<Vec<Step>>]) -> impl Iterator<Item = (usize, &str, &[Element])> {
    let answered = transactions.iter().enumerate().filter(|(_, one)| one.completion == Completion::Ok);
    answered.flat_map(|(at, one)| {
        one.action.iter().filter_map(move |step| match step {
            Step::Read { key, seen: Some(seen) } => Some((at, key.as_str(), seen.as_slice())),
            Step::Read { seen: None, .. } | Step::Append { .. } => None,
        })
    })
}

/// Includes failed transactions, so that reads of their elements are detected.
struct Writers<'a> {
    of: BTreeMap<(&'a str, Element), usize>,
    last: BTreeMap<(usize, &'a str), Element>,
}

impl<'a> Writers<'a> {
    fn of(transactions: &'a [Operation<Vec<Step>>], anomalies: &mut Vec<Anomaly>) -> Self {
        let mut writers = Self { of: BTreeMap::new(), last: BTreeMap::new() };
        for (at, one) in transactions.iter().enumerate() {
            for step in &one.action {
                let Step::Append { key, element } = step else { continue };
                if writers.of.insert((key, *element), at).is_some() {
                    anomalies.push(Anomaly::AppendedTwice { key: key.clone(), element: *element });
                }
                writers.last.insert((at, key), *element);
            }
        }
        writers
    }

    fn get(&self, key: &str, element: Element) -> Option<usize> {
        self.of.get(&(key, element)).copied()
    }
}

fn one_read(
    transactions: &[Operation<Vec<Step>>],
    writers: &Writers<'_>,
    (reader, key, seen): (usize, &str, &[Element]),
    anomalies: &mut Vec<Anomaly>,
) {
    let mut met = BTreeSet::new();
    for &element in seen {
        let key = key.to_owned();
        if !met.insert(element) {
            anomalies.push(Anomaly::DuplicateElement { reader, key: key.clone(), element });
        }
        match writers.get(&key, element) {
            None => anomalies.push(Anomaly::Unexpected { reader, key, element }),
            Some(writer) if transactions[writer].completion == Completion::Failed => {
                anomalies.push(Anomaly::G1a { reader, writer, key, element });
            }
            Some(_) => {}
        }
    }
    if let Some(&element) = seen.last()
        && let Some(writer) = writers.get(key, element)
        && writer != reader
        && writers.last[&(writer, key)] != element
    {
        anomalies.push(Anomaly::G1b { reader, writer, key: key.to_owned(), element });
    }
}

/// A read must return the list read before plus the transaction's own appends since.
fn contradictions(reader: usize, steps: &[Step]) -> Vec<Anomaly> {
    let mut found = Vec::new();
    // For each key: whether it was read already, and the list, or only its end.
    let mut lists: BTreeMap<&str, (bool, Vec<Element>)> = BTreeMap::new();
    for step in steps {
        match step {
            Step::Append { key, element } => lists.entry(key).or_default().1.push(*element),
            Step::Read { seen: None, .. } => {}
            Step::Read { key, seen: Some(seen) } => {
                let (begun, list) = lists.entry(key).or_default();
                let agrees = if *begun { seen == list } else { seen.ends_with(list) };
                if !agrees {
                    found.push(Anomaly::Internal { reader, key: key.clone() });
                }
                (*begun, *list) = (true, seen.clone());
            }
        }
    }
    found
}

fn edges(
    transactions: &[Operation<Vec<Step>>],
    writers: &Writers<'_>,
    versions: &BTreeMap<&str, &[Element]>,
    order: Order,
) -> Vec<Edge> {
    let mut edges = Vec::new();
    let mut add = |from: Option<usize>, to: Option<usize>, dependency: Dependency, about: String| {
        if let (Some(from), Some(to)) = (from, to)
            && from != to
        {
            edges.push(Edge { from, to, dependency, about });
        }
    };
    // Acknowledged elements that were never read follow all that were, as lists only grow.
    let unseen = |key: &str, list: &[Element]| -> Vec<usize> {
        let of_key = writers.of.iter().filter(|((other, element), _)| *other == key && !list.contains(element));
        of_key.map(|(_, writer)| *writer).filter(|writer| transactions[*writer].completion == Completion::Ok).collect()
    };
    for (key, list) in versions {
        for two in list.windows(2) {
            let about = format!("{key}: {} then {}", two[0], two[1]);
            add(writers.get(key, two[0]), writers.get(key, two[1]), Dependency::WriteWrite, about);
        }
        for writer in unseen(key, list) {
            let last = list.last().and_then(|last| writers.get(key, *last));
            add(last, Some(writer), Dependency::WriteWrite, format!("{key}: behind all that was read"));
        }
    }
    for (reader, key, seen) in reads(transactions) {
        if let Some(last) = seen.last() {
            add(writers.get(key, *last), Some(reader), Dependency::WriteRead, format!("{key}: {last}"));
        }
        let list = versions[key];
        if let Some(next) = list.get(seen.len()) {
            add(Some(reader), writers.get(key, *next), Dependency::ReadWrite, format!("{key}: without {next}"));
        } else {
            for writer in unseen(key, list) {
                add(Some(reader), Some(writer), Dependency::ReadWrite, format!("{key}: before T{writer}'s"));
            }
        }
    }
    if order == Order::RealTime {
        edges.extend(graph::real_time(transactions));
    }
    edges
}

#[cfg(test)]
mod tests;

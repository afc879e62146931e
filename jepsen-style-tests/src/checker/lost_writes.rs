//! The list of the writes that a forced promotion has lost is exact: each acknowledged write is either present or
//! listed, with its key, value, lease and user, and the list leads from the state that was kept to the old primary's.
//!
//! Clients put each key once, and delete it at most once.

use std::collections::BTreeMap;
use std::fmt;

/// A put or a deletion of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyChange {
    pub key: String,
    /// `None` for a deletion.
    pub value: Option<u64>,
    /// Of a put.
    pub lease: i64,
    pub user: String,
    /// `None` if the outcome is unknown.
    pub revision: Option<i64>,
}

/// A store at one revision.
#[derive(Clone, Debug, Default)]
pub struct Content {
    /// In the old primary's history.
    pub revision: i64,
    pub values: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default)]
pub struct ForkRecord {
    /// To the old primary, and not rejected.
    pub sent: Vec<KeyChange>,
    /// Of the new primary, at its promotion.
    pub kept: Content,
    pub listed: Vec<KeyChange>,
    /// Of the old primary, after it has stopped accepting writes.
    pub abandoned: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Acknowledged, but neither present nor listed.
    Missing(KeyChange),
    /// Listed, but present.
    Kept(KeyChange),
    /// Listed, but no client has sent it like this.
    NotSent(KeyChange),
    /// The list skips a revision after this one, or goes back.
    Discontinuous { after: i64 },
    /// With the list, the kept state does not become that of the old primary.
    Incomplete { key: String },
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing(change) => write!(out, "acknowledged write neither present nor listed: {change:?}"),
            Self::Kept(change) => write!(out, "listed write is not lost: {change:?}"),
            Self::NotSent(change) => write!(out, "listed write was not sent: {change:?}"),
            Self::Discontinuous { after } => write!(out, "the list does not go on after revision {after}"),
            Self::Incomplete { key } => write!(out, "the list does not lead to the old primary's state of {key}"),
        }
    }
}

#[must_use]
pub fn check(record: &ForkRecord) -> Vec<Violation> {
    let mut sent: BTreeMap<&str, Vec<&KeyChange>> = BTreeMap::new();
    record.sent.iter().for_each(|change| sent.entry(&change.key).or_default().push(change));
    let sent_for = |change: &KeyChange| sent.get(&*change.key).into_iter().flatten().copied();
    let mut violations = Vec::new();
    for change in record.sent.iter().filter(|change| change.revision.is_some()) {
        let found = record.kept.values.get(&change.key).copied();
        let may_be_deleted = sent_for(change).any(|it| it.value.is_none() || it.lease != 0);
        let is_present = change.revision <= Some(record.kept.revision)
            && (found == change.value || (found.is_none() && may_be_deleted));
        if !is_present && !record.listed.contains(change) {
            violations.push(Violation::Missing(change.clone()));
        }
    }
    let Content { mut revision, mut values } = record.kept.clone();
    for change in &record.listed {
        let is_it = |it: &KeyChange| KeyChange { revision: it.revision.or(change.revision), ..it.clone() } == *change;
        let is_expiry = |it: &KeyChange| it.lease != 0 && change.value.is_none() && change.user.is_empty();
        if !sent_for(change).any(|it| is_it(it) || is_expiry(it)) {
            violations.push(Violation::NotSent(change.clone()));
        }
        let before = match change.value {
            Some(value) => values.insert(change.key.clone(), value),
            None => values.remove(&change.key),
        };
        let at = change.revision.unwrap_or_default();
        if before == change.value || at <= record.kept.revision {
            violations.push(Violation::Kept(change.clone()));
        } else if !(revision..=revision + 1).contains(&at) {
            violations.push(Violation::Discontinuous { after: revision });
        }
        revision = revision.max(at);
    }
    if revision != record.abandoned.revision {
        violations.push(Violation::Discontinuous { after: revision });
    }
    let abandoned = &record.abandoned.values;
    let differing = values.keys().chain(abandoned.keys()).find(|key| values.get(*key) != abandoned.get(*key));
    violations.extend(differing.map(|key| Violation::Incomplete { key: key.clone() }));
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(key: &str, value: Option<u64>, revision: Option<i64>) -> KeyChange {
        KeyChange { key: key.to_owned(), value, lease: 0, user: "alice".to_owned(), revision }
    }

    /// `a` is kept. Its deletion, and a put without a response, are lost.
    fn record() -> ForkRecord {
        let content = |revision, key: &str, value| Content { revision, values: [(key.to_owned(), value)].into() };
        ForkRecord {
            sent: vec![change("a", Some(1), Some(2)), change("a", None, Some(3)), change("b", Some(2), None)],
            kept: content(2, "a", 1),
            listed: vec![change("a", None, Some(3)), change("b", Some(2), Some(4))],
            abandoned: content(4, "b", 2),
        }
    }

    fn check_with(change: impl FnOnce(&mut ForkRecord)) -> Vec<Violation> {
        let mut record = record();
        change(&mut record);
        check(&record)
    }

    #[test]
    fn exact_list_passes() {
        assert_eq!(check(&record()), []);
    }

    #[test]
    fn omitted_writes_are_reported() {
        let found = check_with(|record| drop(record.listed.remove(0)));
        assert_eq!(found[0], Violation::Missing(change("a", None, Some(3))));
        let found = check_with(|record| drop(record.listed.remove(1)));
        assert_eq!(found, [Violation::Discontinuous { after: 3 }, Violation::Incomplete { key: "b".to_owned() }]);
    }

    #[test]
    fn present_and_altered_writes_are_reported() {
        let put = change("a", Some(1), Some(2));
        assert_eq!(check_with(|record| record.listed.insert(0, put.clone())), [Violation::Kept(put)]);
        let anonymous = KeyChange { user: String::new(), ..change("b", Some(2), Some(4)) };
        assert_eq!(check_with(|record| record.listed[1] = anonymous.clone()), [Violation::NotSent(anonymous)]);
    }
}

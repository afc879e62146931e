//! Output of `import --prefix`: the keys that differ, and the totals.

use holdfast_admin::{KeyDifference, SyncPlan};

use crate::output::{ByteStyle, Json, Object, Simple, Tabular, ToJson, counted, lines, value_diff};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    DryRun,
    /// Keys have other values, and `--overwrite` is missing.
    Blocked,
    Written {
        revision: i64,
    },
}

/// The sign of a difference, and its name in JSON.
const CREATED: (char, &str) = ('+', "created");
const OVERWRITTEN: (char, &str) = ('~', "overwritten");
const DELETED: (char, &str) = ('-', "deleted");

fn kind(difference: &KeyDifference) -> (char, &'static str) {
    match (&difference.now, &difference.then) {
        (None, _) => CREATED,
        (_, None) => DELETED,
        _ => OVERWRITTEN,
    }
}

pub(super) struct ChangedKey<'a> {
    pub(super) difference: &'a KeyDifference,
    pub(super) has_values: bool,
}

impl ChangedKey<'_> {
    fn diff(&self, bytes: ByteStyle) -> Vec<String> {
        let [now, then] = [&self.difference.now, &self.difference.then].map(|kv| kv.as_ref().map(|kv| &kv.value[..]));
        if self.has_values { value_diff::between(now, then, bytes) } else { Vec::new() }
    }
}

impl Simple for ChangedKey<'_> {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let heading = format!("{} {}", kind(self.difference).0, bytes.escaped(self.difference.key()));
        lines([heading].into_iter().chain(value_diff::indented(&self.diff(bytes))))
    }
}

impl ToJson for ChangedKey<'_> {
    fn json(&self) -> Json {
        let object = Object::default().bytes("key", self.difference.key()).always("change", kind(self.difference).1);
        let values = [("before", &self.difference.now), ("after", &self.difference.then)];
        let shown = values.into_iter().filter_map(|(name, kv)| Some((name, kv.as_ref().filter(|_| self.has_values)?)));
        shown.fold(object, |object, (name, kv)| object.bytes(name, &kv.value)).into()
    }
}

pub(super) struct LoadTotals<'a> {
    pub(super) plan: &'a SyncPlan,
    pub(super) outcome: Outcome,
    pub(super) needs_overwrite: bool,
}

impl LoadTotals<'_> {
    fn count(&self, wanted: (char, &str)) -> u64 {
        self.plan.differences.iter().filter(|difference| kind(difference) == wanted).count() as u64
    }
}

impl Simple for LoadTotals<'_> {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let [created, overwritten, deleted] = [CREATED, OVERWRITTEN, DELETED].map(|kind| self.count(kind));
        let (created, equal) = (counted(created, "key"), self.plan.equal.len());
        let mut text = vec![match self.outcome {
            Outcome::Written { revision } => format!(
                "{created} created, {overwritten} overwritten, {deleted} deleted, {equal} equal, \
                 at revision {revision}."
            ),
            _ => format!("{created} to create, {overwritten} to overwrite, {deleted} to delete, {equal} equal."),
        }];
        let leased = self.plan.leased_keys;
        text.extend((leased > 0).then(|| format!("{} with a lease not pruned.", counted(leased, "key"))));
        text.extend(self.needs_overwrite.then(|| "Keys with `~` have another value; --overwrite replaces it.".into()));
        match self.outcome {
            Outcome::DryRun => text.push("Dry run: nothing was written.".to_owned()),
            Outcome::Blocked => text.push("NOTHING was written. --dry-run shows the values.".to_owned()),
            Outcome::Written { .. } => {}
        }
        lines(text.into_iter())
    }
}

impl ToJson for LoadTotals<'_> {
    fn json(&self) -> Json {
        let revision = if let Outcome::Written { revision } = self.outcome { revision } else { 0 };
        let object = Object::default().always("dry_run", self.outcome == Outcome::DryRun);
        [CREATED, OVERWRITTEN, DELETED]
            .into_iter()
            .fold(object, |object, kind| object.always(kind.1, self.count(kind)))
            .always("equal", self.plan.equal.len() as u64)
            .always("kept_with_lease", self.plan.leased_keys)
            .always("needs_overwrite", self.needs_overwrite)
            .unless_zero("revision", revision)
            .into()
    }
}

impl Tabular for ChangedKey<'_> {}
impl Tabular for LoadTotals<'_> {}

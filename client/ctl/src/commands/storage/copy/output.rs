//! Output of `export` and `import`: a line or a JSON object for each key that was not imported, then the totals.

use holdfast_admin::ImportOutcome;

use crate::output::{ByteStyle, Json, Object, Simple, Tabular, ToJson, counted, go, lines, to_json};

#[derive(Default)]
pub(super) struct ExportTotals {
    pub(super) revision: i64,
    pub(super) keys: u64,
    pub(super) keys_with_lease: u64,
    /// Of keys and values.
    pub(super) bytes: u64,
}

#[derive(Default)]
pub(super) struct ImportTotals {
    pub(super) is_dry_run: bool,
    pub(super) created: u64,
    pub(super) overwritten: u64,
    pub(super) equal: u64,
    pub(super) differing: u64,
    pub(super) lease_gone: u64,
    pub(super) not_written: u64,
}

/// A key that was not imported.
pub(super) struct SkippedKey<'a> {
    key: &'a [u8],
    /// For JSON.
    outcome: &'static str,
    reason: &'static str,
}

impl ImportTotals {
    pub(super) fn record(&mut self, outcome: ImportOutcome) {
        *match outcome {
            ImportOutcome::Created => &mut self.created,
            ImportOutcome::Overwritten => &mut self.overwritten,
            ImportOutcome::Equal => &mut self.equal,
            ImportOutcome::Differs => &mut self.differing,
            ImportOutcome::LeaseGone => &mut self.lease_gone,
            ImportOutcome::OfLock | ImportOutcome::Conflict | ImportOutcome::TooLarge => &mut self.not_written,
        } += 1;
    }

    pub(super) fn written(&self) -> u64 {
        self.created + self.overwritten
    }

    pub(super) fn skipped(&self) -> u64 {
        self.differing + self.lease_gone + self.not_written
    }

    pub(super) fn keys(&self) -> u64 {
        self.written() + self.equal + self.skipped()
    }
}

impl<'a> SkippedKey<'a> {
    /// `None` if the key has the imported value.
    pub(super) fn new(key: &'a [u8], outcome: ImportOutcome) -> Option<Self> {
        let (outcome, reason) = match outcome {
            ImportOutcome::Created | ImportOutcome::Overwritten | ImportOutcome::Equal => return None,
            ImportOutcome::Differs => ("differs", "exists with another value"),
            ImportOutcome::LeaseGone => ("lease_gone", "its lease does not exist, or belongs to the original"),
            ImportOutcome::OfLock => ("of_lock", "the key of a lock or an election"),
            ImportOutcome::Conflict => ("conflict", "changed since it was compared"),
            ImportOutcome::TooLarge => ("too_large", "too large for a transaction; use `put`"),
        };
        Some(Self { key, outcome, reason })
    }
}

impl Simple for ExportTotals {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let (keys, size) = (counted(self.keys, "key"), go::size(self.bytes));
        let mut text = format!("Exported {keys} ({size}) at revision {}.\n", self.revision);
        if self.keys_with_lease > 0 {
            let keys = counted(self.keys_with_lease, "key");
            text.push_str(&format!("{keys} with a lease: `import` skips such keys if the lease does not exist.\n"));
        }
        text.into_bytes()
    }
}

impl Simple for ImportTotals {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let (created, overwritten) =
            if self.is_dry_run { ("to create", "to overwrite") } else { ("created", "overwritten") };
        let keys = counted(self.created, "key");
        let mut text = vec![format!("{keys} {created}, {} {overwritten}, {} equal.", self.overwritten, self.equal)];
        for (count, note) in [
            (self.differing, "NOT imported, because another value exists; --overwrite replaces it."),
            (self.lease_gone, "NOT imported, because the lease does not exist; --without-lease imports such keys."),
            (self.not_written, "NOT imported for other reasons; see the lines with `!`."),
        ] {
            text.extend((count > 0).then(|| format!("{} {note}", counted(count, "key"))));
        }
        text.extend(self.is_dry_run.then(|| "Dry run: nothing was written.".to_owned()));
        lines(text.into_iter())
    }
}

impl Simple for SkippedKey<'_> {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let style = if str::from_utf8(self.key).is_ok() { bytes } else { ByteStyle::Hex };
        format!("! {}  ({})\n", style.escaped(self.key), self.reason).into_bytes()
    }
}

impl ToJson for SkippedKey<'_> {
    fn json(&self) -> Json {
        Object::default().bytes("key", self.key).always("outcome", self.outcome).into()
    }
}

to_json!(
    ExportTotals: totals => Object::default()
        .always("revision", totals.revision)
        .always("keys", totals.keys)
        .always("keys_with_lease", totals.keys_with_lease)
        .always("bytes", totals.bytes),

    ImportTotals: totals => Object::default()
        .always("dry_run", totals.is_dry_run)
        .always("created", totals.created)
        .always("overwritten", totals.overwritten)
        .always("equal", totals.equal)
        .always("differing", totals.differing)
        .always("lease_gone", totals.lease_gone)
        .always("not_written", totals.not_written),
);

impl Tabular for ExportTotals {}
impl Tabular for ImportTotals {}
impl Tabular for SkippedKey<'_> {}

//! Output of `restore`: a line or a JSON object for each key that differs, then the totals.

use holdfast_admin::{KeyDifference, KeyOutcome, RestoreSummary};
use holdfast_client::proto::v1::RestoreTarget;
use holdfast_client::proto::v1::restore_target::Point;

use crate::output::{ByteStyle, Json, Object, Simple, Tabular, ToJson, counted};

/// Of a value in a diff. JSON has all of it.
const VALUE_BYTES_SHOWN: usize = 200;

pub(super) struct RestoredKey<'a> {
    pub(super) difference: &'a KeyDifference,
    pub(super) outcome: KeyOutcome,
    pub(super) has_values: bool,
}

#[derive(Default)]
pub(super) struct RestoreTotals {
    pub(super) target: RestoreTarget,
    pub(super) is_dry_run: bool,
    pub(super) summary: RestoreSummary,
    pub(super) restored: u64,
    pub(super) deleted: u64,
    pub(super) kept_newer: u64,
    pub(super) lease_gone: u64,
    pub(super) not_written: u64,
}

impl RestoredKey<'_> {
    /// Sign, name in JSON, and remark.
    fn texts(&self) -> (char, &'static str, &'static str) {
        let restored = if self.difference.now.is_some() { '~' } else { '+' };
        match self.outcome {
            KeyOutcome::Restored => (restored, "restored", ""),
            KeyOutcome::RestoredWithoutLease => (restored, "restored_without_lease", "  (without its lease)"),
            KeyOutcome::Deleted => ('-', "deleted", ""),
            KeyOutcome::KeptNewer => ('=', "kept_newer", "  (created since, kept)"),
            KeyOutcome::LeaseGone => ('!', "lease_gone", "  (not restored: its lease is gone)"),
            KeyOutcome::Conflict => ('!', "conflict", "  (not written: changed since it was compared)"),
            KeyOutcome::TooLarge => {
                ('!', "too_large", "  (not written: too large for a transaction; use `get KEY --rev N` and `put`)")
            }
        }
    }
}

impl Simple for RestoredKey<'_> {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let show = |shown: &[u8]| match (bytes, std::str::from_utf8(shown)) {
            (ByteStyle::Hex, _) => String::from_utf8_lossy(&bytes.show(shown)).into_owned(),
            (ByteStyle::Raw, Ok(text)) if !text.contains(char::is_control) => text.to_owned(),
            (ByteStyle::Raw, _) => shown.escape_ascii().to_string(),
        };
        let (sign, _, remark) = self.texts();
        let mut text = format!("{sign} {}{remark}\n", show(self.difference.key()));
        for (name, kv) in [("now: ", &self.difference.now), ("then:", &self.difference.then)] {
            if let Some(value) = kv.as_ref().filter(|_| self.has_values).map(|kv| &kv.value) {
                let rest = if value.len() > VALUE_BYTES_SHOWN {
                    format!("... ({} bytes)", value.len())
                } else {
                    String::new()
                };
                text.push_str(&format!("    {name} {}{rest}\n", show(&value[..value.len().min(VALUE_BYTES_SHOWN)])));
            }
        }
        text.into_bytes()
    }
}

impl ToJson for RestoredKey<'_> {
    fn json(&self) -> Json {
        let KeyDifference { then, now } = self.difference;
        let object = Object::default().bytes("key", self.difference.key()).always("outcome", self.texts().1);
        object.message("then", then.as_ref()).message("now", now.as_ref()).into()
    }
}

impl Simple for RestoreTotals {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let RestoreSummary { revision, is_from_archive, equal_keys, transactions, .. } = self.summary;
        let time = if matches!(self.target.point, Some(Point::UnixS(_))) {
            format!(" ({})", self.target)
        } else {
            String::new()
        };
        let source = if is_from_archive { "the archive" } else { "the cluster's history" };
        let (restored, deleted) = if self.is_dry_run { ("to restore", "to delete") } else { ("restored", "deleted") };
        let mut lines = vec![format!(
            "Revision {revision}{time}, from {source}: {} {restored}, {} {deleted}, {equal_keys} equal.",
            counted(self.restored, "key"),
            self.deleted
        )];
        let notes = [
            (self.kept_newer, "created since and kept; --delete-newer deletes such keys."),
            (self.lease_gone, "NOT restored, because the lease is gone; --without-lease restores such keys."),
            (self.not_written, "NOT written; see the lines with `!`."),
        ];
        let notes = notes.into_iter().filter(|(count, _)| *count > 0);
        lines.extend(notes.map(|(count, note)| format!("{} {note}", counted(count, "key"))));
        if transactions > 1 {
            lines.push(format!("{transactions} transactions, not one: clients may read a partly restored prefix."));
        }
        if self.is_dry_run {
            let revision = self.summary.compared_revision;
            lines.push(format!("Dry run: nothing was written. To write exactly this, use --as-shown-at {revision}."));
        }
        if equal_keys + self.restored + self.deleted + self.kept_newer + self.lease_gone + self.not_written == 0 {
            lines.push("No key has this prefix, neither then nor now.".to_owned());
        }
        (lines.join("\n") + "\n").into_bytes()
    }
}

impl ToJson for RestoreTotals {
    fn json(&self) -> Json {
        Object::default()
            .always("dry_run", self.is_dry_run)
            .always("revision", self.summary.revision)
            .always("from_archive", self.summary.is_from_archive)
            .always("compared_revision", self.summary.compared_revision)
            .always("restored", self.restored)
            .always("deleted", self.deleted)
            .always("equal", self.summary.equal_keys)
            .always("kept_newer", self.kept_newer)
            .always("lease_gone", self.lease_gone)
            .always("not_written", self.not_written)
            .always("transactions", self.summary.transactions)
            .into()
    }
}

impl Tabular for RestoredKey<'_> {}
impl Tabular for RestoreTotals {}

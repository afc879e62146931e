//! Output of `history`: for each version a heading, and the difference to the version before.

use holdfast_client::proto::v1::KeyVersion;

use crate::commands::inspect::version;
use crate::failure::Failure;
use crate::output::value_diff;
use crate::output::{self, ByteStyle, Format, Json, Simple, Tabular, ToJson, author, lines};
use crate::session::Session;

/// Prints a heading at once, because the version before may take minutes to come from the archive.
pub(super) struct VersionPrinter<'a> {
    session: &'a Session,
    has_values: bool,
    /// Has its heading, and waits for the version before.
    waiting: Option<KeyVersion>,
    is_empty: bool,
}

impl<'a> VersionPrinter<'a> {
    pub(super) fn new(session: &'a Session, has_values: bool) -> Self {
        Self { session, has_values, waiting: None, is_empty: true }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(super) fn begin(&mut self, mut next: KeyVersion) -> Result<(), Failure> {
        if self.session.globals.write_out == Format::Simple {
            output::line(&heading(&next))?;
        }
        // The archive always sends values.
        next.kv.iter_mut().filter(|_| !self.has_values).for_each(|kv| kv.value.clear());
        let needs_previous = self.has_values && !version::is_creation(&next);
        (self.waiting, self.is_empty) = (Some(next), false);
        if needs_previous { Ok(()) } else { self.complete(None) }
    }

    /// Prints the rest of the version that waits, if there is one.
    pub(super) fn complete(&mut self, earlier: Option<&KeyVersion>) -> Result<(), Failure> {
        let Some(version) = self.waiting.take() else { return Ok(()) };
        self.session.printer.show(&VersionDiff { version: &version, earlier, has_values: self.has_values })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.is_empty
    }
}

fn change(version: &KeyVersion) -> &'static str {
    match (version.is_deletion, version::is_creation(version)) {
        (true, _) => "deleted",
        (false, true) => "created",
        (false, false) => "changed",
    }
}

fn heading(version: &KeyVersion) -> String {
    let lease = version.kv.as_ref().filter(|kv| kv.lease != 0).map(|kv| format!("  (lease {:016x})", kv.lease));
    let (revision, author) = (version::revision(version), author::when_and_who(version.author.as_ref()));
    format!("revision {revision}  {}  {author}{}", change(version), lease.unwrap_or_default())
}

struct VersionDiff<'a> {
    version: &'a KeyVersion,
    /// The next one that was found. The archive may lack versions between the two.
    earlier: Option<&'a KeyVersion>,
    has_values: bool,
}

impl VersionDiff<'_> {
    fn previous_value(&self) -> Option<&[u8]> {
        let (kv, earlier) = (self.version.kv.as_ref()?, self.earlier?.kv.as_ref()?);
        let is_adjacent = (earlier.create_revision, earlier.version + 1) == (kv.create_revision, kv.version);
        version::value(self.earlier?).filter(|_| is_adjacent || self.version.is_deletion)
    }

    fn diff(&self, bytes: ByteStyle) -> Vec<String> {
        let (before, after) = (self.previous_value(), version::value(self.version));
        if !self.has_values {
            return Vec::new();
        }
        if before.is_some() || version::is_creation(self.version) {
            return value_diff::between(before, after, bytes);
        }
        let value = after.map(|value| value_diff::alone(value, bytes)).unwrap_or_default();
        [vec!["(the value before is unknown)".to_owned()], value].concat()
    }
}

impl Simple for VersionDiff<'_> {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        lines(value_diff::indented(&self.diff(bytes)))
    }
}

impl ToJson for VersionDiff<'_> {
    fn json(&self) -> Json {
        let object = version::object(self.version).always("change", change(self.version));
        object.unless_zero("diff", &self.diff(ByteStyle::Raw)).into()
    }
}

impl Tabular for VersionDiff<'_> {}

#[cfg(test)]
mod tests {
    use holdfast_client::proto::mvccpb::KeyValue;
    use holdfast_client::proto::v1::Author;
    use holdfast_client::proto::v1::author::Cause;

    use super::*;

    fn put(version: i64, value: &'static str) -> KeyVersion {
        let kv = KeyValue { create_revision: 2, version, value: value.into(), ..KeyValue::default() };
        KeyVersion { kv: Some(kv), ..KeyVersion::default() }
    }

    fn diff(version: &KeyVersion, earlier: Option<&KeyVersion>) -> Vec<String> {
        VersionDiff { version, earlier, has_values: true }.diff(ByteStyle::Raw)
    }

    #[test]
    fn version_is_compared_only_with_its_predecessor() {
        assert_eq!(diff(&put(1, "a"), None), ["+a"]);
        assert_eq!(diff(&put(2, "b"), Some(&put(1, "a"))), ["-a", "+b"]);
        for earlier in [None, Some(&put(1, "a"))] {
            assert_eq!(diff(&put(3, "c"), earlier), ["(the value before is unknown)", " c"]);
        }
    }

    #[test]
    fn deletion_shows_its_cause_and_the_lost_value() {
        let deletion = KeyVersion {
            kv: Some(KeyValue { mod_revision: 9, ..KeyValue::default() }),
            is_deletion: true,
            author: Some(Author { cause: Cause::LeaseExpired.into(), ..Author::default() }),
            value_bytes: 0,
        };
        assert_eq!(heading(&deletion), "revision 9  deleted  1970-01-01T00:00:00Z  lease expired");
        assert_eq!(diff(&deletion, Some(&put(4, "d"))), ["-d"]);
    }
}

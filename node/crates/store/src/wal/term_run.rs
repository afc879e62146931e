//! Counts the entries of a term: each entry records its position, so that recovery knows where its term began.

use super::log::Wal;

/// Counts the entries of a term.
pub(super) struct TermRun {
    term: Option<u64>,
    /// 0 if unknown.
    length: u16,
}

impl TermRun {
    pub fn next(&mut self, term: u64) -> u16 {
        self.length = match self.length {
            _ if self.term != Some(term) => 1,
            0 => 0,
            length => length.saturating_add(1),
        };
        self.term = Some(term);
        self.length
    }
}

impl Wal {
    /// The position in its term of the last entry on disk.
    pub(super) fn last_term_run(&self) -> TermRun {
        let shared = self.shared.read();
        match (shared.last_record(), shared.purged) {
            (Some(last), _) => TermRun { term: Some(last.head.log_id.term), length: last.head.term_run },
            (None, Some(purged)) => TermRun { term: Some(purged.term), length: 0 },
            (None, None) => TermRun { term: None, length: 0 },
        }
    }
}

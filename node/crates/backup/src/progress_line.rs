//! Shows the progress of a long command on standard error: one line on a terminal, a line now and then in a log.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "only commands use it, with the real clock")]

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use holdfast_proto::v1::BackupProgress;

const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Clears its line when dropped.
pub struct ProgressLine {
    has_terminal: bool,
    shown_at: Instant,
    /// The terminal's last line has progress.
    is_visible: bool,
}

impl ProgressLine {
    /// Between updates on a terminal.
    pub const INTERVAL: Duration = Duration::from_millis(200);

    #[must_use]
    pub fn new() -> Self {
        Self { has_terminal: std::io::stderr().is_terminal(), shown_at: Instant::now(), is_visible: false }
    }

    pub fn show(&mut self, progress: &BackupProgress) {
        if self.shown_at.elapsed() < if self.has_terminal { Self::INTERVAL } else { LINE_INTERVAL } {
            return;
        }
        (self.shown_at, self.is_visible) = (Instant::now(), self.has_terminal);
        let (start, end) = if self.has_terminal { ("\r", "\x1b[K") } else { ("", "\n") };
        // A closed terminal is ignored.
        let _ = write!(std::io::stderr(), "{start}{progress}{end}");
    }

    /// Makes space for other output.
    pub fn clear(&mut self) {
        if std::mem::take(&mut self.is_visible) {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

impl Default for ProgressLine {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.clear();
    }
}

//! The timeline of a run: one line for each event, with the clients' time.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use parking_lot::Mutex;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// Since the start of the run.
    pub at: Duration,
    /// A client, the nemesis or the campaign.
    pub who: String,
    pub what: String,
}

/// Clones share the lines.
#[derive(Clone, Debug)]
pub struct Timeline {
    begun: rt::Instant,
    lines: Arc<Mutex<Vec<Line>>>,
    /// Of the text of each line that is recorded through this clone.
    prefix: String,
}

impl Timeline {
    pub fn begin() -> Self {
        Self { begun: rt::now(), lines: Arc::new(Mutex::new(Vec::new())), prefix: String::new() }
    }

    /// A clone that marks its lines as those of one cluster.
    pub fn of_cluster(&self, name: &str) -> Self {
        Self { prefix: format!("{name}: "), ..self.clone() }
    }

    pub fn now(&self) -> Duration {
        rt::elapsed_since(self.begun)
    }

    /// Returns the current time.
    pub fn record(&self, who: &str, what: impl Into<String>) -> Duration {
        let mut lines = self.lines.lock();
        let at = self.now();
        lines.push(Line { at, who: who.to_owned(), what: self.prefix.clone() + &what.into() });
        at
    }

    pub fn lines(&self) -> Vec<Line> {
        self.lines.lock().clone()
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        for Line { at, who, what } in self.lines.lock().iter() {
            let _cannot_fail = writeln!(text, "{:>10.6} {who:<12} {what}", at.as_secs_f64());
        }
        text
    }
}

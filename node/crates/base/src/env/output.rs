//! Writes standard error, standard output and log files, each from its own thread.
//!
//! ```text
//!   log, messages at start, audit log --push--> queue, bounded in lines and bytes --> thread --> write(2)
//!                                          `-- full: the line is dropped and counted
//! ```
//!
//! A write can fail (a full disk, a closed pipe) or block forever (a pipe that is not read). This must not affect the
//! task that logs, so [`Output::push`] only takes a mutex. Lost lines are counted ([`lines_lost`]) and reported once
//! writes succeed again. [`flush_outputs`] writes queued lines before an exit.
//!
//! `tracing-appender` only limits the number of lines, does not count failed writes, and cannot be flushed by a process
//! that exits without unwinding.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::io::Errno;

use super::real::open_to_append;
use crate::rt;

/// Queued lines per output.
const LINES_MAX: usize = 16 * 1024;
/// Maximum total size of these lines.
const BYTES_MAX: usize = 8 * 1024 * 1024;
/// How long an exiting process waits for queued lines.
const FLUSH_MAX: Duration = Duration::from_secs(1);
/// Delay before retrying a full non-blocking descriptor.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Minimum interval between reports of lost lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// All outputs, to be flushed before an exit.
static OUTPUTS: Mutex<Vec<Output>> = Mutex::new(Vec::new());
/// Those that are files, for [`reopen_outputs`].
static FILES: Mutex<Vec<(PathBuf, Output)>> = Mutex::new(Vec::new());

/// Which lines a nearly full queue still accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// May fill three quarters of the queue.
    Normal,
    /// Warnings and errors: other lines must not displace the reason for an exit.
    High,
}

/// A descriptor with queue and thread. Cheap to clone.
#[derive(Clone)]
pub struct Output {
    inner: Arc<Inner>,
    /// False if the system could not start another thread.
    has_thread: bool,
}

struct Inner {
    name: String,
    queue: Mutex<Queue>,
    /// Signalled when a line is queued.
    queued: Condvar,
    /// Signalled when everything queued is written.
    drained: Condvar,
    target: Mutex<Target>,
    /// Lines that were dropped or could not be written.
    lost: AtomicU64,
    /// Whether the last write failed because the pipe was closed.
    is_pipe_closed: AtomicBool,
}

#[derive(Default)]
struct Queue {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// When the current write began.
    writing_since: Option<rt::Instant>,
}

struct Target {
    descriptor: Box<dyn AsFd + Send>,
    /// The last write failed in the middle of a line.
    has_partial_line: bool,
    /// Lost lines reported so far, and when.
    reported: u64,
    reported_at: Option<rt::Instant>,
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Output").field(&self.inner.name).finish()
    }
}

impl Output {
    pub fn stderr() -> Self {
        Self::shared("stderr", io::stderr())
    }

    pub fn stdout() -> Self {
        Self::shared("stdout", io::stdout())
    }

    /// Creates the file if necessary.
    pub fn file(path: &Path) -> io::Result<Self> {
        let output = Self::shared(&path.display().to_string(), open_to_append(path)?);
        FILES.lock().push((path.to_owned(), output.clone()));
        Ok(output)
    }

    /// The output of this name, so that all lines for one destination share a queue.
    fn shared(name: &str, descriptor: impl AsFd + Send + 'static) -> Self {
        let mut outputs = OUTPUTS.lock();
        if let Some(known) = outputs.iter().find(|output| output.inner.name == name) {
            return known.clone();
        }
        let output = Self::start(name, descriptor);
        outputs.push(output.clone());
        output
    }

    fn start(name: &str, descriptor: impl AsFd + Send + 'static) -> Self {
        let inner = Arc::new(Inner {
            name: name.to_owned(),
            queue: Mutex::default(),
            queued: Condvar::new(),
            drained: Condvar::new(),
            target: Mutex::new(Target {
                descriptor: Box::new(descriptor),
                has_partial_line: false,
                reported: 0,
                reported_at: None,
            }),
            lost: AtomicU64::new(0),
            is_pipe_closed: AtomicBool::new(false),
        });
        let writer = Arc::clone(&inner);
        // Without threads, the process is about to exit, and `flush` writes its lines.
        let has_thread = rt::spawn_thread("log-writer", async move { writer.run() }).is_ok();
        Self { inner, has_thread }
    }

    /// Queues a line with its newline. Never blocks: lines that do not fit are dropped and counted.
    pub fn push(&self, line: &[u8], priority: Priority) {
        let (lines_max, bytes_max) = match priority {
            Priority::Normal => (LINES_MAX / 4 * 3, BYTES_MAX / 4 * 3),
            Priority::High => (LINES_MAX, BYTES_MAX),
        };
        let mut queue = self.inner.queue.lock();
        if queue.lines.len() >= lines_max || queue.bytes + line.len() > bytes_max {
            drop(queue);
            self.inner.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }
        queue.bytes += line.len();
        queue.lines.push_back(line.to_vec());
        drop(queue);
        self.inner.queued.notify_one();
    }

    /// Waits until `deadline` for queued lines, but at most [`FLUSH_MAX`] for each write.
    fn flush(&self, deadline: rt::Instant) {
        if !self.has_thread {
            while self.inner.write_next() {}
            return;
        }
        let mut queue = self.inner.queue.lock();
        while !queue.lines.is_empty() || queue.writing_since.is_some() {
            let until = queue.writing_since.map_or(deadline, |since| deadline.min(since + FLUSH_MAX));
            let now = rt::now();
            if now >= until {
                return;
            }
            self.inner.drained.wait_for(&mut queue, until - now);
        }
    }

    /// Whether this is a pipe whose reader has ended.
    pub fn is_pipe_closed(&self) -> bool {
        self.inner.is_pipe_closed.load(Ordering::Relaxed)
    }

    fn lost(&self) -> u64 {
        self.inner.lost.load(Ordering::Relaxed)
    }
}

impl Inner {
    /// Runs as long as the process.
    fn run(&self) {
        loop {
            let mut queue = self.queue.lock();
            while queue.lines.is_empty() {
                self.queued.wait(&mut queue);
            }
            drop(queue);
            self.write_next();
        }
    }

    /// Writes the oldest line. False if there is none.
    fn write_next(&self) -> bool {
        let mut target = self.target.lock();
        let line = {
            let mut queue = self.queue.lock();
            let Some(line) = queue.lines.pop_front() else { return false };
            queue.bytes -= line.len();
            queue.writing_since = Some(rt::now());
            line
        };
        let written = target.write_line(&line);
        self.is_pipe_closed.store(written == Err(Errno::PIPE), Ordering::Relaxed);
        if written.is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        let unreported = if written.is_ok() { target.take_unreported(self.lost.load(Ordering::Relaxed)) } else { 0 };
        drop(target);
        if unreported > 0 {
            tracing::warn!(
                output = self.name,
                lines = unreported,
                doc = "docs/runbooks/machine.md#log-lines-lost",
                "log lines lost"
            );
        }
        let mut queue = self.queue.lock();
        queue.writing_since = None;
        if queue.lines.is_empty() {
            self.drained.notify_all();
        }
        true
    }
}

impl Target {
    fn write_line(&mut self, line: &[u8]) -> Result<(), Errno> {
        if self.has_partial_line {
            self.write_all(b"\n")?;
            self.has_partial_line = false;
        }
        self.write_all(line)
    }

    /// Blocks like the descriptor. Other processes may have made standard error non-blocking: then it waits and
    /// retries.
    fn write_all(&mut self, mut bytes: &[u8]) -> Result<(), Errno> {
        let length = bytes.len();
        while !bytes.is_empty() {
            match rustix::io::write(self.descriptor.as_fd(), bytes) {
                Ok(written) => bytes = &bytes[written..],
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => wait_before_retry(),
                Err(error) => {
                    self.has_partial_line |= bytes.len() < length;
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    fn take_unreported(&mut self, lost: u64) -> u64 {
        let is_due = self.reported_at.is_none_or(|at| rt::elapsed_since(at) >= REPORT_INTERVAL);
        if lost == self.reported || !is_due {
            return 0;
        }
        self.reported_at = Some(rt::now());
        lost - std::mem::replace(&mut self.reported, lost)
    }
}

/// Blocks the writer thread.
fn wait_before_retry() {
    let nothing = Mutex::new(());
    Condvar::new().wait_for(&mut nothing.lock(), RETRY_INTERVAL);
}

/// Writes all queued lines before an exit, for at most one second.
pub fn flush_outputs() {
    let outputs = OUTPUTS.lock().clone();
    let deadline = rt::now() + FLUSH_MAX;
    outputs.iter().for_each(|output| output.flush(deadline));
}

/// Opens each log file again by its path, as `logrotate` needs after a rename. Returns the errors of those that keep
/// their old file. Blocks.
pub fn reopen_outputs() -> Vec<io::Error> {
    let reopen = |(path, output): (PathBuf, Output)| {
        let file = open_to_append(&path)?;
        output.inner.target.lock().descriptor = Box::new(file);
        Ok(())
    };
    let files = FILES.lock().clone();
    files.into_iter().map(reopen).filter_map(io::Result::err).collect()
}

/// Lines that this process has lost.
pub fn lines_lost() -> u64 {
    OUTPUTS.lock().iter().map(Output::lost).sum()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, PipeReader, PipeWriter, pipe};

    use super::*;

    const LINE: &[u8] = &[b'x'; 1024];

    fn piped() -> (PipeReader, Output) {
        let (reader, writer): (PipeReader, PipeWriter) = pipe().unwrap();
        (reader, Output::start("pipe", writer))
    }

    fn flush(output: &Output) {
        output.flush(rt::now() + Duration::from_secs(60));
    }

    #[test]
    fn unread_pipe_drops_lines_without_blocking() {
        let (reader, output) = piped();
        let mut line = LINE.to_vec();
        line.push(b'\n');
        let pushed = 2 * BYTES_MAX / line.len();
        (0..pushed).for_each(|_| output.push(&line, Priority::Normal));
        let lost = output.lost();
        assert!(lost > 0, "the queue is bounded");
        output.push(b"why it ends\n", Priority::High);
        assert_eq!(output.lost(), lost, "an error finds space when others do not");

        let started = rt::now();
        output.flush(started + Duration::from_millis(50));
        assert!(rt::elapsed_since(started) >= Duration::from_millis(50), "it waits, and gives up");

        let kept = pushed + 1 - usize::try_from(lost).unwrap();
        let lines: Vec<String> = BufReader::new(reader).lines().take(kept).map(Result::unwrap).collect();
        assert_eq!(lines.last().map(String::as_str), Some("why it ends"));
        flush(&output);
        assert_eq!(output.lost(), lost, "what was queued is written");
    }

    #[test]
    fn lines_lost_to_a_closed_pipe_or_full_disk_are_counted() {
        let (reader, output) = piped();
        drop(reader);
        assert!(!output.is_pipe_closed());
        let full = Output::start("full", open_to_append(Path::new("/dev/full")).unwrap());
        for output in [output, full] {
            (0..3).for_each(|_| output.push(b"a line\n", Priority::Normal));
            flush(&output);
            assert_eq!(output.lost(), 3, "{output:?}");
            assert_eq!(output.is_pipe_closed(), output.inner.name == "pipe");
        }
    }

    #[test]
    fn lost_lines_are_reported_once() {
        let (_reader, writer) = pipe().unwrap();
        let mut target =
            Target { descriptor: Box::new(writer), has_partial_line: true, reported: 0, reported_at: None };
        assert_eq!((target.take_unreported(0), target.take_unreported(3), target.take_unreported(3)), (0, 3, 0));
        assert_eq!(target.take_unreported(5), 0, "not again so soon");
        target.reported_at = None;
        assert_eq!(target.take_unreported(5), 2);
    }

    #[test]
    fn line_after_a_partial_write_starts_on_a_new_line() {
        let (reader, writer) = pipe().unwrap();
        let mut target =
            Target { descriptor: Box::new(writer), has_partial_line: true, reported: 0, reported_at: None };
        target.write_line(b"whole\n").unwrap();
        drop(target);
        let lines: Vec<String> = BufReader::new(reader).lines().map(Result::unwrap).collect();
        assert_eq!(lines, ["", "whole"]);
    }
}

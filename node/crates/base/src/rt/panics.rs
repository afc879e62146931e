//! Catches panics of tasks, with message and location.

use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, PanicHookInfo, resume_unwind, set_hook};

use futures::FutureExt as _;

thread_local! {
    /// Location of the last panic, which only the panic hook gets.
    static LOCATION: Cell<Option<String>> = const { Cell::new(None) };
}

/// A panic that was caught.
pub struct Panicked {
    payload: Box<dyn Any + Send>,
    location: Option<String>,
}

impl Panicked {
    /// Continues unwinding.
    pub fn resume(self) -> ! {
        resume_unwind(self.payload)
    }
}

impl fmt::Display for Panicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(message(self.payload.as_ref()))?;
        self.location.as_ref().map_or(Ok(()), |location| write!(f, " ({location})"))
    }
}

impl fmt::Debug for Panicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The message of a panic.
fn message(payload: &dyn Any) -> &str {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

pub async fn catch_panic<F: Future>(future: F) -> Result<F::Output, Panicked> {
    let result = AssertUnwindSafe(future).catch_unwind().await;
    result.map_err(|payload| Panicked { payload, location: LOCATION.take() })
}

pub fn catch_unwind<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let result = std::panic::catch_unwind(AssertUnwindSafe(work));
    result.map_err(|payload| Panicked { payload, location: LOCATION.take() })
}

/// Logs panics. The default hook writes to standard error directly, which may block.
pub fn log_panics() {
    set_hook(Box::new(log));
}

fn log(panic: &PanicHookInfo<'_>) {
    let location = panic.location().map(ToString::to_string).unwrap_or_default();
    let thread = std::thread::current();
    let backtrace = Backtrace::capture();
    let backtrace = (backtrace.status() == BacktraceStatus::Captured).then(|| backtrace.to_string());
    tracing::error!(
        event = "crash",
        error = message(panic.payload()),
        location,
        thread = thread.name(),
        backtrace,
        doc = "docs/runbooks/member-exits.md#halted",
        "thread panicked"
    );
    LOCATION.set(Some(location));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_message_is_kept() {
        let panic_text = |future| match futures::executor::block_on(catch_panic(future)) {
            Ok(()) => String::new(),
            Err(panic) => panic.to_string(),
        };
        let text = |number: usize| async move { assert!(number == 0, "number {number}") };
        assert!(panic_text(text(7)).starts_with("number 7"));
        assert_eq!(panic_text(text(0)), "");
    }
}

//! Signals that stop the process, and SIGHUP, which makes a member open its certificates and logs again.

use std::io;

use holdfast_base::env::reopen_outputs;
use holdfast_base::rt;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::print;

/// Installs all handlers, or prints why that has failed. The future is that of [`reload_on_hangup`].
pub fn install() -> Option<(StopSignals, impl Future<Output = ()>)> {
    let installed = StopSignals::install().and_then(|stop| Ok((stop, reload_on_hangup()?)));
    installed.inspect_err(|error| print::error(&format!("holdfast: signal handler setup failed: {error}"))).ok()
}

/// Installs the handler of SIGHUP. The future handles the signals, and never resolves.
fn reload_on_hangup() -> io::Result<impl Future<Output = ()>> {
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        while hangup.recv().await.is_some() {
            // The logs first, so that the lines about the reload are in the new files.
            let errors = rt::spawn_blocking(reopen_outputs).await.unwrap_or_else(|panicked| vec![panicked]);
            rt::request_reload();
            tracing::info!(event = "configuration", signal = "SIGHUP", "reloading certificates and logs");
            for error in errors {
                tracing::error!(%error, doc = "docs/runbooks/machine.md#log-lines-lost", "log reopening failed");
            }
        }
        std::future::pending::<()>().await;
    })
}

/// SIGTERM and SIGINT.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// SIGXFSZ, ignored: by default it kills a process whose file reaches `ulimit -f`. Now the write fails instead.
    _file_size: Signal,
}

impl StopSignals {
    /// Installs the handlers. From then on the signals no longer end the process by themselves.
    pub fn install() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            _file_size: signal(SignalKind::from_raw(libc::SIGXFSZ))?,
        })
    }

    /// Waits for a signal and returns its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

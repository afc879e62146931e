//! Signals with which a user or a supervisor ends a command.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

pub(crate) struct Interruptions {
    interrupt: Signal,
    terminate: Signal,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    Interrupt,
    Terminate,
}

impl Interruptions {
    pub(crate) fn listen() -> Result<Self, Failure> {
        let on = |kind| signal(kind).map_err(|error| Failure::error(format!("signal handler setup failed: {error}")));
        Ok(Self { interrupt: on(SignalKind::interrupt())?, terminate: on(SignalKind::terminate())? })
    }

    pub(crate) async fn next(&mut self) -> Interruption {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => Interruption::Terminate,
            _ = self.interrupt.recv() => Interruption::Interrupt,
        }
    }
}

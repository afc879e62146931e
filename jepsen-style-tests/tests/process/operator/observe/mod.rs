//! What an operator sees: the status, the journal, the log, traces and probes.

mod journal;
pub(super) mod log_output;
mod probe;
pub(super) mod status;
mod traces;

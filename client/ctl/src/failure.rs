//! Error messages, hints and exit codes. The codes are etcdctl's, plus those of checks and of a lost lock.

use std::io::Write as _;
use std::process::ExitCode;

use holdfast_admin::operator_hint;
use holdfast_client::proto::reason::Cause;
use holdfast_client::{Error, Reason};

use crate::text::printable;

/// The request failed.
const ERROR: u8 = 1;
/// No server could be reached.
const BAD_CONNECTION: u8 = 2;
/// Invalid data on standard input.
const INVALID_INPUT: u8 = 3;
/// Unsupported value or combination of flags.
const BAD_FEATURE: u8 = 4;
/// The server ended a watch or another long-running request.
const INTERRUPTED: u8 = 5;
/// Reading or writing a file or a stream failed.
const IO: u8 = 6;
/// A condition does not hold, or a key is missing. Nothing was changed.
const CONDITION_FAILED: u8 = 7;
/// `topology`: the cluster accepts writes, but would not after the loss of one more zone. `backup` and `restore`: the
/// output names a problem.
const AT_RISK: u8 = 10;
/// `topology`: the cluster accepts no writes. `backup`: the newest state cannot be restored.
const UNAVAILABLE: u8 = 11;
/// `scrub`: a member has damaged or different data.
const MEMBERS_DIFFER: u8 = 10;
/// `scrub`: no difference was found, but a member was not compared.
const NOT_COMPARED: u8 = 11;
/// `lock --wait`: the lock was not free in time. Few programs use this code, so it differs from that of the command.
const LOCK_TAKEN: u8 = 112;
/// A lock, a leadership or a lease was lost. Few programs use this code, so it differs from that of a locked command.
const LOST: u8 = 113;
/// Invalid command line.
const BAD_ARGS: u8 = 128;
/// Standard output was closed. The code is what a shell reports for a process killed by SIGPIPE.
const READER_GONE: u8 = 128 + 13;

/// What to do after a failed request. `cli/advice.rs` has it for each command.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Advice {
    /// How to find out whether the request was executed. Empty for commands that change nothing.
    pub(crate) after_unknown_outcome: &'static str,
    /// Whether the same command also works without a quorum, with other flags.
    pub(crate) may_read_locally: bool,
}

#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    /// Empty if nothing is to be printed.
    message: String,
    /// The reason, if a request failed.
    error: Option<Error>,
}

impl Failure {
    fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), error: None }
    }

    pub(crate) fn error(message: impl Into<String>) -> Self {
        Self::new(ERROR, message)
    }

    pub(crate) fn input(message: impl Into<String>) -> Self {
        Self::new(INVALID_INPUT, message)
    }

    pub(crate) fn feature(message: impl Into<String>) -> Self {
        Self::new(BAD_FEATURE, message)
    }

    pub(crate) fn interrupted(message: impl Into<String>) -> Self {
        Self::new(INTERRUPTED, message)
    }

    pub(crate) fn args(message: impl Into<String>) -> Self {
        Self::new(BAD_ARGS, message)
    }

    pub(crate) fn file(doing: &str, error: &std::io::Error) -> Self {
        Self::new(IO, format!("{doing}: {error}"))
    }

    /// Writing to standard output failed.
    pub(crate) fn answer(error: &std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            return Self::new(READER_GONE, "");
        }
        Self::file("cannot write the answer", error)
    }

    /// It works, but something needs attention, such as a zone whose loss stops writes. The output has the reason.
    pub(crate) fn at_risk() -> Self {
        Self::new(AT_RISK, "")
    }

    /// The cluster or its archive does not work. The output has the reason.
    pub(crate) fn unavailable() -> Self {
        Self::new(UNAVAILABLE, "")
    }

    /// No member has answered. The output has the reasons.
    pub(crate) fn no_answer() -> Self {
        Self::new(BAD_CONNECTION, "")
    }

    /// A signal has ended a command that is safe to repeat.
    pub(crate) fn by_signal() -> Self {
        Self::new(BAD_CONNECTION, "interrupted")
    }

    /// A member has damaged or different data. The output names it.
    pub(crate) fn members_differ() -> Self {
        Self::new(MEMBERS_DIFFER, "")
    }

    /// A member was not compared. The output has the reason.
    pub(crate) fn not_compared() -> Self {
        Self::new(NOT_COMPARED, "")
    }

    pub(crate) fn condition(message: impl Into<String>) -> Self {
        Self::new(CONDITION_FAILED, message)
    }

    pub(crate) fn lock_taken(message: impl Into<String>) -> Self {
        Self::new(LOCK_TAKEN, message)
    }

    pub(crate) fn lost(message: impl Into<String>) -> Self {
        Self::new(LOST, message)
    }

    pub(crate) fn is_loss(&self) -> bool {
        self.code == LOST
    }

    /// A command run by `lock` failed; its exit code is passed on.
    pub(crate) fn of_command(status: std::process::ExitStatus) -> Self {
        let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(ERROR);
        Self::new(code, format!("{status}"))
    }

    /// Keeps the exit code and the hints.
    pub(crate) fn with_message(self, message: String) -> Self {
        Self { message, ..self }
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// Prints the message, and what to do on lines of its own.
    pub(crate) fn report(&self, advice: Advice) -> ExitCode {
        if !self.message.is_empty() {
            warn(&format!("Error: {}", self.message));
        }
        for hint in self.error.iter().flat_map(|error| hints(error, advice)) {
            warn(&format!("Hint: {hint}"));
        }
        ExitCode::from(self.code)
    }
}

/// Prints lines to standard error. Write errors are ignored: stderr may be closed, or its disk full.
pub(crate) fn warn(text: &str) {
    let lines: Vec<_> = text.split('\n').map(printable).collect();
    let _unheard = writeln!(std::io::stderr(), "{}", lines.join("\n"));
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::Unavailable { .. } | Error::Interrupted { .. } => BAD_CONNECTION,
            Error::WatchCanceled { .. } | Error::Compacted { .. } => INTERRUPTED,
            Error::InvalidArgument(_) => BAD_ARGS,
            Error::LeaseNotRenewed { .. } => LOST,
            Error::Rejected { .. } if error.reason() == Some(Reason::Fenced) => LOST,
            Error::Write(_) | Error::Snapshot(_) => IO,
            _ => ERROR,
        };
        Self { code, message: printable(&error.to_string()), error: Some(error) }
    }
}

/// What to do after an error.
fn hints(error: &Error, advice: Advice) -> Vec<&'static str> {
    let mut hints = Vec::new();
    if matches!(error, Error::OutcomeUnknown { .. }) && !advice.after_unknown_outcome.is_empty() {
        hints.push(advice.after_unknown_outcome);
    }
    hints.extend(operator_hint(error));
    let serves_locally = [Reason::NoLeader, Reason::NotPrimary].map(Cause::Error);
    if advice.may_read_locally && serves_locally.iter().any(|cause| cause.is_in(&error.message())) {
        hints.push("with `--consistency=s`, the command reads the state of one member, which may be outdated");
    }
    hints
}

/// Reports an invalid command line. `--help` and `--version` are not failures.
pub(crate) fn usage(error: &clap::Error) -> ExitCode {
    use clap::error::ErrorKind;
    // A closed terminal is ignored.
    let _ = error.print();
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => ExitCode::SUCCESS,
        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand => ExitCode::from(ERROR),
        _ => ExitCode::from(BAD_ARGS),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use holdfast_client::Code;

    use super::*;
    use crate::cli::Cli;

    fn hints_after(command: &str, error: &Error) -> String {
        let words = std::iter::once("holdfastctl").chain(command.split(' '));
        hints(error, Advice::of(&Cli::parse_from(words))).join("; ")
    }

    #[test]
    fn hints_fit_the_command() {
        let message = "request timeout: a:1; no leader known to a:1".to_owned();
        let unknown = Error::OutcomeUnknown { code: Code::DeadlineExceeded, message: message.clone() };
        let (put, remove) = (hints_after("put k v", &unknown), hints_after("member remove 7", &unknown));
        assert!(put.starts_with("read the keys") && !put.contains("member list"), "{put}");
        assert!(hints_after("put k v --idempotency-key a", &unknown).starts_with("repeat the command with the same"));
        assert!(remove.starts_with("`member list`") && !remove.contains("key"), "{remove}");

        let unavailable = Error::Unavailable { code: Code::DeadlineExceeded, message };
        let get = hints_after("get k", &unavailable);
        assert!(get.contains("--consistency=s") && get.contains("docs/runbooks/quorum-loss.md"), "{get}");
        assert!(!hints_after("get k --consistency=s", &unavailable).contains("--consistency=s"));
        assert!(!hints_after("put k v", &unavailable).contains("--consistency=s"));
    }

    #[test]
    fn starting_member_is_no_lost_quorum() {
        let steps = [
            ("member is starting; see its log", "log of that member"),
            ("disk full, startup waiting: No space left on device", "disk-full.md"),
            ("state corrupt: installing a snapshot from another member", "corruption.md#state"),
        ];
        for (step, advice) in steps {
            let message = format!("no leader: {step}");
            let hints = hints_after("topology", &Error::Unavailable { code: Code::Unavailable, message });
            assert!(hints.contains(advice) && !hints.contains("quorum"), "{hints}");
        }
    }

    #[test]
    fn rejected_client_certificate_names_the_flag() {
        for alert in ["CertificateRequired", "CertificateUnknown", "UnknownCA", "DecryptError"] {
            let message = format!("transport error: received fatal alert: {alert}");
            let hints = hints_after("topology", &Error::Unavailable { code: Code::Unavailable, message });
            assert!(hints.contains("--cert"), "{alert}: {hints}");
        }
    }
}

//! Histories in Jepsen's log format: `INFO  jepsen.util - 3 :invoke :cas [1 4]`, with fields separated by tabs or
//! blanks.
//!
//! Lines of other loggers and of the nemesis are skipped. Any other line is an error: a truncated log must not be
//! checked as if it were complete.

use super::edn::{Edn, read_all};
use super::pairing::{Event, pair};
use super::recorded::{content, phase};
use super::register::RegisterAction;
use super::{HistoryError, Operation, Phase, Process};

const LOGGER: &str = "jepsen.util - ";
const LEVELS: [&str; 5] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR"];

/// One register. A successful read of `nil` found it empty.
pub fn register_log(text: &str) -> Result<Vec<Operation<RegisterAction>>, HistoryError> {
    let mut events = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let number = at + 1;
        if let Some((_, message)) = line.split_once(LOGGER) {
            events.extend(event(number, message)?);
        } else if !line.trim().is_empty() && !of_another_logger(line) {
            return Err(HistoryError::malformed(number, format!("not a line of a Jepsen log: {line:?}")));
        }
    }
    pair(&events)
}

fn of_another_logger(line: &str) -> bool {
    line.contains(" - ") && line.split_whitespace().take(3).any(|word| LEVELS.contains(&word))
}

/// `None` for the nemesis.
fn event(line: usize, message: &str) -> Result<Option<Event<RegisterAction>>, HistoryError> {
    let wrong = |what: String| HistoryError::malformed(line, what);
    if message.starts_with(':') {
        return Ok(None);
    }
    let (process, rest) = field(message);
    let (kind, rest) = field(rest);
    let (function, value) = field(rest);
    if value.is_empty() {
        return Err(wrong(format!("expected process, type, function and value, found {message:?}")));
    }
    let process = process.parse().map_err(|_| wrong(format!("invalid process number: {process:?}")))?;
    let phase = kind.strip_prefix(':').and_then(phase).ok_or_else(|| wrong(format!("unknown type {kind:?}")))?;
    let action = action(line, phase, function, value)?;
    Ok(Some(Event { process: Process(process), phase, action, line }))
}

/// The first word and the rest.
fn field(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim())
}

fn action(line: usize, phase: Phase, function: &str, value: &str) -> Result<RegisterAction, HistoryError> {
    let wrong = |what: String| HistoryError::malformed(line, what);
    if !matches!(function, ":read" | ":write" | ":cas") {
        return Err(wrong(format!("unknown function {function:?}; use :read, :write or :cas")));
    }
    // These may have a reason in place of the value.
    if matches!(phase, Phase::Fail | Phase::Unknown) || function == ":read" && phase == Phase::Invoke {
        return Ok(RegisterAction::Read(None));
    }
    let values = read_all(value).map_err(|_| wrong(format!("invalid value: {value:?}")))?;
    match (function, &values[..]) {
        (":read", [value]) => Ok(RegisterAction::Read(Some(content(line, value)?))),
        (":write", [value]) => Ok(RegisterAction::Write(content(line, value)?)),
        (":cas", [Edn::Sequence(pair)]) if pair.len() == 2 => {
            let [expected, new] = [content(line, &pair[0])?, content(line, &pair[1])?];
            Ok(RegisterAction::CompareAndSet { expected, new })
        }
        _ => Err(wrong(format!("invalid value for {function}: {value:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Completion, Operation};

    const LOG: &str = "INFO  jepsen.util - 0\t:invoke\t:write\t3\n\
                       2015-01-01 10:00:00,000 WARN  jepsen.client - retrying\n\
                       INFO  jepsen.util - :nemesis\t:info\t:start\tnil\n\
                       INFO  jepsen.util - 1   :invoke :cas   [3 4]\n\
                       INFO  jepsen.util - 0\t:ok\t:write\t3\n\
                       INFO  jepsen.util - 1\t:info\t:cas\t:timed-out\n\
                       INFO  jepsen.util - 0\t:invoke\t:read\tnil\n\
                       INFO  jepsen.util - 0\t:ok\t:read\tnil\n";

    #[test]
    fn jepsen_log_is_parsed_into_operations() {
        let operations = register_log(LOG).expect("it is a log");
        let shown: Vec<_> = operations
            .iter()
            .map(|Operation { process, action, completion, line, .. }| {
                (process.0, action.to_string(), *completion, *line)
            })
            .collect();
        let expected = [
            (0, "write 3".to_owned(), Completion::Ok, 1),
            (1, "cas 3 4".to_owned(), Completion::Unknown, 4),
            (0, "read nil".to_owned(), Completion::Ok, 7),
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    fn inconsistent_log_is_rejected_with_line() {
        let rejected = |text: &str| register_log(text).expect_err("it is wrong").to_string();
        assert!(rejected("INFO  jepsen.util - 0 :invoke :write 1\nINFO  jepsen.ut").starts_with("line 2: not a line"));
        assert!(rejected("INFO  jepsen.util - 0 :ok :write 1").contains("line 1: process 0 ends an operation"));
        let twice = "INFO  jepsen.util - 0 :invoke :write 1\nINFO  jepsen.util - 0 :invoke :write 1";
        assert!(rejected(twice).starts_with("line 2: process 0 invokes"));
        let other = "INFO  jepsen.util - 0 :invoke :write 1\nINFO  jepsen.util - 0 :ok :write 2";
        assert!(rejected(other).contains("write 1 is not write 2"));
        assert!(rejected("INFO  jepsen.util - 0 :invoke :push 1").contains(":push"));
        assert!(rejected("").contains("no operation"));
    }
}

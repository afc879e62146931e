//! Interactive input.

use std::io::{self, BufRead, IsTerminal, Write};
use std::process::{Command, Stdio};

use crate::failure::warn;

/// Reads one line of standard input, without its line break. At a terminal, shows a prompt first and turns the echo
/// off.
pub(crate) fn password(question: &str) -> io::Result<String> {
    let mut line = String::new();
    if !io::stdin().is_terminal() {
        io::stdin().lock().read_line(&mut line)?;
    } else {
        write!(io::stderr(), "{question}")?;
        let _quiet = EchoDisabled::begin();
        io::stdin().lock().read_line(&mut line)?;
        // The line break was not echoed either.
        warn("");
    }
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Shows `question`, and returns whether the next line of standard input is `yes`.
pub(crate) fn confirm(question: &str) -> bool {
    let mut line = String::new();
    let answered = write!(io::stderr(), "{question}").and_then(|()| io::stdin().lock().read_line(&mut line));
    if !io::stdin().is_terminal() {
        warn("");
    }
    answered.is_ok() && line.trim() == "yes"
}

/// Turns the terminal's echo off until dropped. If that fails, the input is visible.
struct EchoDisabled;

impl EchoDisabled {
    fn begin() -> Self {
        stty("-echo");
        Self
    }
}

impl Drop for EchoDisabled {
    fn drop(&mut self) {
        stty("echo");
    }
}

fn stty(setting: &str) {
    // Without stty there is no echo to turn off.
    let _ran = Command::new("stty").arg(setting).stdin(Stdio::inherit()).stderr(Stdio::null()).status();
}

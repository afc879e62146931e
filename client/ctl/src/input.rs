//! Interactive input.

use std::fs::File;
use std::io::{self, IsTerminal, Read as _, Write};
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};

use crate::failure::{Failure, warn};

/// Reads one line of standard input, without its line break. At a terminal, shows a prompt first and turns the echo
/// off.
pub(crate) fn password(question: &str) -> io::Result<String> {
    if !io::stdin().is_terminal() {
        return read_line();
    }
    write!(io::stderr(), "{question}")?;
    let _quiet = EchoDisabled::begin();
    // The line break was not echoed either.
    read_line().inspect(|_| warn(""))
}

/// For a new password. Editors add these to a file, and no one could type them later.
pub(crate) fn reject_file_marks(password: &str) -> Result<(), Failure> {
    if password.starts_with('\u{feff}') || password.ends_with('\r') || password.contains('\0') {
        return Err(Failure::args(
            "the password has a byte order mark, a carriage return or zero bytes; save its file as UTF-8 without BOM, \
             with LF",
        ));
    }
    Ok(())
}

/// Without a buffer, because the rest of the input may belong to the command of `lock`.
fn read_line() -> io::Result<String> {
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (mut line, mut byte) = (Vec::new(), [0]);
    while input.read(&mut byte)? == 1 && byte != *b"\n" {
        line.extend(byte);
    }
    let not_utf8 = |_| io::Error::new(io::ErrorKind::InvalidData, "not UTF-8; save the file as UTF-8 without BOM");
    let line = String::from_utf8(line).map_err(not_utf8)?;
    Ok(line.trim_end_matches('\r').to_owned())
}

/// Shows `question`, and returns whether the next line of standard input is `yes`.
pub(crate) fn confirm(question: &str) -> bool {
    let answer = write!(io::stderr(), "{question}").and_then(|()| read_line());
    if !io::stdin().is_terminal() {
        warn("");
    }
    answer.is_ok_and(|line| line.trim() == "yes")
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

//! Runs a command to its end.

use std::io::{Read, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use super::command::command;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandOutput {
    /// `None` if a signal ended it.
    pub code: Option<i32>,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

impl CommandOutput {
    pub fn out(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    pub fn err(&self) -> String {
        String::from_utf8_lossy(&self.stderr).into_owned()
    }

    /// For error messages.
    pub fn combined_output(&self) -> String {
        format!("exit code {:?}\nstdout: {}\nstderr: {}", self.code, self.out().trim_end(), self.err().trim_end())
    }
}

/// Blocks.
///
/// # Panics
/// If it does not start, or does not exit within `limit`; it is then killed.
pub fn run(program: &Path, args: &[String], stdin: &str, limit: Duration) -> CommandOutput {
    let mut child = command(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("start failed: {}: {error}", program.display()));
    let mut input = child.stdin.take().expect("stdin is piped");
    // The command may ignore its input.
    let _unread = input.write_all(stdin.as_bytes());
    drop(input);
    let stdout = child.stdout.take().expect("stdout is piped");
    let stderr = child.stderr.take().expect("stderr is piped");
    let reader = |mut from: Box<dyn Read + Send>| {
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            // On an error, the output up to there is kept.
            let _ended = from.read_to_end(&mut bytes);
            bytes
        })
    };
    let (out, err) = (reader(Box::new(stdout)), reader(Box::new(stderr)));
    let begun = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().expect("a child can be waited for") {
            break Some(status);
        }
        if begun.elapsed() > limit {
            child.kill().expect("a child can be killed");
            child.wait().expect("a killed child ends");
            break None;
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let stdout = out.join().expect("a reader does not panic");
    let stderr = err.join().expect("a reader does not panic");
    let ran = CommandOutput { code: status.and_then(|status| status.code()), stdout, stderr };
    assert!(status.is_some(), "timeout: {} {args:?} after {limit:?}; {}", program.display(), ran.combined_output());
    ran
}

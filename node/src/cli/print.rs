//! Output of commands. Unlike `println!`, it does not panic on a closed or full stream.

use std::io::{self, IsTerminal, Write};

use holdfast_base::env::{Output, Priority, flush_outputs};

use super::{EXIT_OK, EXIT_START_FAILED, EXIT_USAGE};

/// The exit code that a shell reports for a process killed by SIGPIPE, as most tools are when their reader is gone.
pub const EXIT_BROKEN_PIPE: u8 = 128 + 13;

/// Prints an error before the process ends. Waits at most one second for the write.
pub fn error(text: &str) {
    Output::stderr().push(format!("{}\n", text.trim_end()).as_bytes(), Priority::High);
    flush_outputs();
}

/// Prints a usage error, or the requested help.
pub fn usage(usage: &clap::Error) -> u8 {
    let text = usage.render();
    if !usage.use_stderr() {
        return output(&text.to_string());
    }
    error(&if io::stderr().is_terminal() { text.ansi().to_string() } else { text.to_string() });
    EXIT_USAGE
}

/// Prints the output of a command and returns the exit code. Blocks until it is written, like other tools.
pub fn output(text: &str) -> u8 {
    let mut out = io::stdout().lock();
    let text = text.trim_end_matches('\n');
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Ok(()) => EXIT_OK,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => EXIT_BROKEN_PIPE,
        Err(cause) => {
            error(&format!("holdfast: writing to standard output failed: {cause}"));
            EXIT_START_FAILED
        }
    }
}

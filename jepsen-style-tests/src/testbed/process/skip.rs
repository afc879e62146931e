//! Reports a test as skipped, which Rust's test harness cannot do once the test runs.

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write as _;

/// Records that this machine lacks something that the running test needs. The test may go on with what it can do.
///
/// Appends a line to the file in `HOLDFAST_SKIPPED`, from which `make test` lists the skipped tests and subtracts them
/// from the passed ones. Without that variable, the line goes to standard error, where `cargo test` does not hide it.
pub fn skip(reason: impl Display) {
    // The harness names a test's thread after the test. nextest's name is right on other threads too.
    let test = std::env::var("NEXTEST_TEST_NAME").ok().or_else(|| std::thread::current().name().map(str::to_owned));
    let line = format!("SKIPPED {} ({})\n", test.unwrap_or_default(), reason.to_string().trim().replace('\n', " "));
    let written = match std::env::var_os("HOLDFAST_SKIPPED") {
        Some(file) => OpenOptions::new().append(true).open(file).and_then(|mut file| file.write_all(line.as_bytes())),
        None => std::io::stderr().write_all(line.as_bytes()),
    };
    written.expect("a skipped test is reported");
}

//! The `holdfast` program. The commands are in `cli/`; the server is in the library.

#[cfg(not(madsim))]
mod cli;

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    cli::run()
}

/// The simulator starts nodes itself, in one process.
#[cfg(madsim)]
fn main() {}

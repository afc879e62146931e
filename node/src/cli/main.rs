//! The `holdfast` program. The commands are in this folder; the server and the agent are in the library.

#[cfg(not(madsim))]
#[path = "mod.rs"]
mod cli;

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    cli::run()
}

/// The simulator starts nodes itself, in one process.
#[cfg(madsim)]
fn main() {}

//! `completion` and `man`: shell completion and manual pages, from the definition of the commands.

use std::path::Path;

use clap_complete::Shell;

use crate::cli::help;
use crate::failure::Failure;
use crate::output;

pub(crate) fn completion(shell: Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut help::command(), "holdfastctl", &mut script);
    output::write(&script)
}

pub(crate) fn man(dir: &Path) -> Result<(), Failure> {
    // The text of `--version` has two lines, which would break the title of a page.
    let command = help::command().version(env!("CARGO_PKG_VERSION"));
    clap_mangen::generate_to(command, dir).map_err(|error| Failure::file(&dir.display().to_string(), &error))
}

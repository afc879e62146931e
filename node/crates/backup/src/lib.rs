//! What both `holdfast` and `holdfastctl` need to write and read backups: their encryption, and a line of progress.
//!
//! It is a crate of its own because neither program may depend on the other, and applications need none of it.

pub mod encryption;
mod progress_line;

pub use progress_line::ProgressLine;

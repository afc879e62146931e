//! Fuzz targets: one function for each kind of input that the server decodes.
//!
//! `make fuzz` runs them under libFuzzer, and this crate's tests replay the inputs in `corpus/`. A finding is a panic,
//! a failed assertion of the target, an input that takes seconds, or more memory than [`MEMORY_BYTES_MAX`].
//!
//! Random bytes rarely get past a checksum or a length. So a target reads its input as a program ([`input::Input`])
//! that builds a message or damages a valid file, and one instruction of each inserts raw bytes.

pub mod archive;
pub mod dispatch;
pub mod gateway;
pub mod hpack;
pub mod input;
mod memory;
mod message;
pub mod request;
pub mod snapshot;
pub mod wal;

use parking_lot::Mutex;

use input::Input;

/// For an input of a few kilobytes.
pub const MEMORY_BYTES_MAX: usize = 48 * 1024 * 1024;

/// Runs a target with one input.
pub fn run(check: fn(&mut Input<'_>), input: &[u8]) {
    // The memory of the whole process is measured.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock();
    let bytes = memory::peak_bytes_of(|| check(&mut Input::new(input)));
    assert!(bytes <= MEMORY_BYTES_MAX, "an input of {} bytes took {bytes} bytes of memory", input.len());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replay(target: &str, check: fn(&mut Input<'_>)) {
        let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
        let files: Vec<_> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert!(!files.is_empty(), "no corpus");
        for file in files {
            println!("{}", file.display());
            run(check, &std::fs::read(file).unwrap());
        }
    }

    macro_rules! corpus_tests {
        ($($target:ident)*) => {$(
            #[test]
            fn $target() {
                replay(stringify!($target), crate::$target::check);
            }
        )*};
    }

    corpus_tests!(archive dispatch gateway hpack request snapshot wal);
}

//! Runs `src/archive.rs` under libFuzzer.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| holdfast_fuzz::run(holdfast_fuzz::archive::check, input));

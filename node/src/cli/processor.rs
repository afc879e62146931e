//! Refuses to start on a processor without SSE4.2, for which RocksDB is compiled (`.cargo/config.toml`).

#![expect(unsafe_code, reason = "the check must run before `main`")]

const MESSAGE: &str = "holdfast: the processor lacks SSE4.2; give a virtual machine the CPU type x86-64-v2 or host\n";

/// The number sorts it before RocksDB's static constructors, which would die of an illegal instruction.
#[used]
#[unsafe(link_section = ".init_array.00101")]
static CONSTRUCTOR: extern "C" fn() = require_sse42;

extern "C" fn require_sse42() {
    if !std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: the pointer and the length are those of a static string, and neither call needs Rust's runtime.
        unsafe {
            libc::write(libc::STDERR_FILENO, MESSAGE.as_ptr().cast(), MESSAGE.len());
            libc::_exit(super::EXIT_USAGE.into());
        }
    }
}

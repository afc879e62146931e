//! The program's memory allocator.

use std::ffi::{c_int, c_long};

/// A server allocates on every request and thread; mimalloc takes a third of the time of the C library's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay` of mimalloc.h, for which the crate has no constant.
const OPTION_PURGE_DELAY: c_int = 15;
/// Long enough that the next log entries reuse the buffers of the last ones.
const PURGE_DELAY_MS: c_long = 50;

#[expect(unsafe_code, reason = "the crate has no safe call for it")]
unsafe extern "C" {
    fn mi_option_set_default(option: c_int, value: c_long);
    #[cfg(test)]
    safe fn mi_option_get(option: c_int) -> c_long;
}

/// Returns freed memory to the system sooner than after a second, in which a busy member frees the buffers of several
/// flushes. `MIMALLOC_PURGE_DELAY` takes precedence. Call it before other threads start.
#[expect(unsafe_code, reason = "the crate has no safe call for it")]
pub fn shorten_purge_delay() {
    // SAFETY: the call takes numbers only, and checks that of the option.
    unsafe { mi_option_set_default(OPTION_PURGE_DELAY, PURGE_DELAY_MS) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No other option has this default, so the test fails if a new version of mimalloc renumbers them.
    #[test]
    fn option_number_is_that_of_the_purge_delay() {
        let configured = std::env::var("MIMALLOC_PURGE_DELAY").map_or(1000, |ms| ms.parse().unwrap());
        assert_eq!(mi_option_get(OPTION_PURGE_DELAY), configured);
    }
}

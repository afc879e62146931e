//! Reads and corrects HTTP/2 frames before the HTTP/2 library gets them.
//!
//! `rewrite_authority.rs` corrects a `:authority` that the library would reject, with the decoder in `hpack.rs`.

#[cfg(test)]
mod tests;

pub(super) mod rewrite_authority;

mod hpack;

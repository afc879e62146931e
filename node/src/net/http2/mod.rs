//! Reads and corrects HTTP/2 frames before the HTTP/2 library gets them.

#[cfg(test)]
mod tests;

pub(super) mod rewrite_authority;

mod hpack;

//! Finds damage, and repairs it.

mod files;
pub mod scrub;

pub use files::FileCheck;
pub use scrub::{AuditPass, Pace, Scrubber, answer_to_wire, request_from_wire};

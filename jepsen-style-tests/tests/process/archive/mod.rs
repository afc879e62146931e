//! The archive, restores and drills, with real processes and a directory or a real object store.
//!
//! HOLDFAST_TEST_ARCHIVE_URL and HOLDFAST_TEST_ARCHIVE_OPTIONS name an object store and its options file.
//! `make archive` starts one, and also runs the measurements.

pub(crate) mod bucket;
mod choices;
mod earlier_data;
pub(crate) mod encryption;
mod faults;
pub(crate) mod fixture;
mod habits;
mod history;
mod kms;
mod measurements;
pub(crate) mod recovery;
mod replaced;
mod restores;
mod runbooks;
mod targets;

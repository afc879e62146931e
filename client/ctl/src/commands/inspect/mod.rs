//! Commands that show what the store holds, who has written it, and who loads it. They only read, and need Holdfast.
//!
//! Keys, values and user names come from other users, so text output escapes their control characters. Commands that
//! read in pages print each page at once, and their JSON has one object on each line.

pub(crate) mod diff;
pub(crate) mod du;
pub(crate) mod history;
mod level;
pub(crate) mod ls;
pub(crate) mod top;
mod version;

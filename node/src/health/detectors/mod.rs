//! x

pub(super) mod apply_lag;
mod joining;
pub(super) mod overload;
pub(super) mod read_stall;
pub(super) mod removal;
pub(super) mod replaying;
pub(super) mod space;

//! The machine of a measurement: its hardware, its processes, and what they use.

pub(super) mod disk_usage;
pub(super) mod machine;
pub(super) mod peer_delay;
pub(super) mod proc_stat;
pub(super) mod process;

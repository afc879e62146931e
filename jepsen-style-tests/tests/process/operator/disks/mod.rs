//! Disks that fill up or hang, and the quota.

mod disk_full;
mod engine_resume;
mod hanging_disk;
mod low_disk_space;
mod quota;
mod reclaim;

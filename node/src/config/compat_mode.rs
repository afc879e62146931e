//! Compatibility mode: native, or as etcd.
//!
//! A program called `etcd` replaces an etcd binary. It accepts etcd's flags and uses etcd's defaults where they differ
//! from ours.

use holdfast_base::types::Limits;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompatMode {
    Holdfast,
    Etcd,
}

impl CompatMode {
    /// Default data directory of the member `name`.
    pub fn data_dir(self, name: &str) -> String {
        match self {
            CompatMode::Holdfast => format!("{name}.holdfast"),
            CompatMode::Etcd => format!("{name}.etcd"),
        }
    }

    pub fn cluster_token(self) -> &'static str {
        match self {
            CompatMode::Holdfast => "holdfast-cluster",
            CompatMode::Etcd => "etcd-cluster",
        }
    }

    pub fn quota_bytes(self) -> u64 {
        match self {
            CompatMode::Holdfast => Limits::default().quota_bytes_max,
            CompatMode::Etcd => 2 * 1024 * 1024 * 1024,
        }
    }

    /// Default election timeout. Both modes are faster than etcd's 1000 ms. But a script for etcd that only raises the
    /// heartbeat interval relies on the 1000 ms, so the timeout then becomes five heartbeats.
    pub fn election_ms(self, native_ms: u64, heartbeat_ms: u64) -> u64 {
        match self {
            CompatMode::Holdfast => native_ms,
            CompatMode::Etcd if heartbeat_ms.saturating_mul(4) > native_ms => heartbeat_ms.saturating_mul(5),
            CompatMode::Etcd => native_ms,
        }
    }
}

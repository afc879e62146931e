//! Starts programs without inherited settings.

use std::path::Path;
use std::process::Command;

/// Removes settings from the environment, such as `ETCD_NAME` or `ETCDCTL_ENDPOINTS`, which must not influence tests.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    let names = std::env::vars_os().map(|(name, _)| name);
    let is_setting =
        |name: &str| ["ETCD", "HOLDFAST", "KUBERNETES_", "OTEL_"].iter().any(|prefix| name.starts_with(prefix));
    // Debian's etcd on arm64 does not start without it.
    let names = names.filter(|name| name != "ETCD_UNSUPPORTED_ARCH");
    names.filter(|name| is_setting(&name.to_string_lossy())).for_each(|name| {
        command.env_remove(name);
    });
    command
}

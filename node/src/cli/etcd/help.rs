//! The output of `etcd --help`.

use std::fmt::Write;

use holdfast_node::config::{CompatMode, ETCD_ONLY_FLAGS, EtcdFlagPolicy, FlagKind, FlagSpec};

/// Also printed after an invalid command line, as in etcd.
pub const USAGE: &str = "\
Usage:

  etcd [flags]
    Start a member. This etcd is Holdfast, and takes etcd's flags.

  etcd --version
    Show the version.

  etcd -h | --help
    Show all flags.

  etcd --config-file
    Path to a file of settings. With a file, other flags and environment variables are passed over.

  etcd grpc-proxy start [flags]
    Start the agent, which gives an application one endpoint for the cluster.
";

pub fn text() -> String {
    let mut text = USAGE.to_owned();
    let mut group = "";
    // Writing to a string cannot fail.
    for setting in CompatMode::Etcd.settings().filter(|setting| !setting.has_no_effect()) {
        if setting.group != group {
            group = setting.group;
            let _infallible = write!(text, "\n{group}:\n");
        }
        let _infallible = writeln!(text, "  --{} {}\n    {}.", setting.name, setting.placeholder, setting.help());
    }
    let _infallible = write!(text, "\nAccepted, named in the log, without effect:\n");
    for setting in CompatMode::Etcd.settings().filter(FlagSpec::has_no_effect) {
        let _infallible = writeln!(text, "  --{} {}\n    {}.", setting.name, setting.placeholder, setting.help());
    }
    for etcd_flag in ETCD_ONLY_FLAGS {
        if let EtcdFlagPolicy::Ignored(why) | EtcdFlagPolicy::AlwaysOn(why) = etcd_flag.policy {
            let _infallible = writeln!(text, "  --{}{}\n    {why}.", etcd_flag.name, placeholder(etcd_flag.kind));
        }
    }
    let _infallible = writeln!(text, "  --experimental-...\n    whatever is not listed above.");
    let _infallible = write!(text, "\nRefused:\n");
    for flag in ETCD_ONLY_FLAGS {
        let line = match flag.policy {
            EtcdFlagPolicy::Ignored(_) | EtcdFlagPolicy::AlwaysOn(_) => continue,
            EtcdFlagPolicy::FixedValue(value, instead) => format!("Anything but {value}: {instead}"),
            EtcdFlagPolicy::Rejected(instead) => instead.to_owned(),
        };
        let _infallible = writeln!(text, "  --{}{}\n    {line}.", flag.name, placeholder(flag.kind));
    }
    text
}

fn placeholder(kind: FlagKind) -> &'static str {
    match kind {
        FlagKind::Switch => " true|false",
        FlagKind::Duration => " DURATION",
        FlagKind::List | FlagKind::Text | FlagKind::Value => " ...",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_flag() {
        let text = text();
        let names = CompatMode::Etcd
            .settings()
            .map(|setting| setting.name)
            .chain(ETCD_ONLY_FLAGS.iter().map(|etcd_flag| etcd_flag.name));
        for name in names {
            assert!(text.contains(&format!("\n  --{name} ")), "{name}");
        }
    }
}

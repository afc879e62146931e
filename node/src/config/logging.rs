//! Settings of the log and of traces.

use super::flags::LoggingFlags;
use super::values::{self, InvalidValue, path, split_list};
use super::{LogConfig, LogFormat, LogOutput, TraceConfig};

pub(super) fn log(flags: &LoggingFlags) -> LogConfig {
    LogConfig { filter: flags.log_level.clone(), format: flags.log_format, outputs: flags.log_outputs.clone() }
}

pub(super) fn log_format(text: &str) -> Result<LogFormat, InvalidValue> {
    match text {
        "json" => Ok(LogFormat::Json),
        "console" => Ok(LogFormat::Console),
        _ => values::expected("json or console"),
    }
}

/// Parses etcd's format: names of streams, and files.
pub(super) fn log_outputs(text: &str) -> Result<Vec<LogOutput>, InvalidValue> {
    const EXPECTED_FORMAT: &str = "stderr, stdout or files with a path, separated by commas";
    let mut outputs = Vec::new();
    for part in split_list(text) {
        let output = match part {
            // Standard error of a service goes to the journal.
            "default" | "stderr" | "systemd/journal" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            file if file.contains('/') => LogOutput::File(path(file)?),
            _ => return values::expected(EXPECTED_FORMAT),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    if outputs.is_empty() { values::expected(EXPECTED_FORMAT) } else { Ok(outputs) }
}

/// The filter for one level. Libraries are limited further, because their messages rarely concern the node.
pub(super) fn log_filter(text: &str) -> Result<String, InvalidValue> {
    // These libraries log a warning for every client error.
    const LIBRARY_FILTER: &str = "h2=off,hyper=off,hyper_util=off,tonic=off,tower=off,axum=off,rustls=off";
    // raft/ logs openraft's important events, and the errors that its calls return. openraft would log an error for
    // each call and heartbeat during a clean stop.
    const RAFT_FILTER: &str = "openraft=error,openraft::raft=off,openraft::core::heartbeat=off";
    let filter = match text {
        "error" | "warn" | "info" => format!("{text},{RAFT_FILTER},{LIBRARY_FILTER}"),
        "trace" => text.to_owned(),
        "debug" => "debug,openraft=info,h2=info,hyper=info,hyper_util=info,tower=info".to_owned(),
        // Levels of etcd without an equivalent here.
        "dpanic" | "panic" | "fatal" => format!("error,{RAFT_FILTER},{LIBRARY_FILTER}"),
        _ if text.contains('=') && tracing_subscriber::EnvFilter::try_new(text).is_ok() => text.to_owned(),
        _ => {
            return values::expected(
                "error, warn, info, debug or trace, or a list like info,holdfast_node::raft=debug",
            );
        }
    };
    Ok(filter)
}

pub(super) fn traces(flags: &LoggingFlags) -> TraceConfig {
    TraceConfig { endpoint: flags.traces_endpoint.clone(), sampled_per_million: flags.traces_per_million }
}

/// Empty means off.
pub fn traces_endpoint(text: &str) -> Result<String, InvalidValue> {
    match text.parse::<http::Uri>() {
        _ if text.is_empty() => Ok(String::new()),
        Ok(url) if url.scheme_str() == Some("http") && url.port().is_some() && !text.contains('@') => {
            Ok(text.to_owned())
        }
        _ => values::expected("http://host:port of a collector that takes OTLP over gRPC"),
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    #[test]
    fn calls_into_a_stopped_raft_log_no_error() {
        for level in ["info", "warn", "error", "fatal"] {
            let filter: Targets = super::log_filter(level).unwrap().parse().unwrap();
            for target in ["openraft::raft::raft_inner", "openraft::raft::stream_append", "openraft::raft::api"] {
                assert!(!filter.would_enable(target, &Level::ERROR), "{level}: {target}");
            }
            assert!(filter.would_enable("openraft::core::raft_core", &Level::ERROR), "{level}");
        }
    }
}

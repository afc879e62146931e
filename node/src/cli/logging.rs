//! Logging: JSON with etcd's keys, or plain text. Lines go to an [`Output`], which never blocks the caller.
//!
//! ```text
//! {"level":"info","ts":"2025-06-01T12:00:00.123Z","caller":"holdfast_node::node:88","msg":"stopped","name":"n1"}
//! ```

use std::fmt::{self, Write};
use std::io;

use holdfast_base::env::{Output, Priority, flush_outputs};
use holdfast_base::rt;
use holdfast_base::types::Rfc3339;
use holdfast_node::config::{LogConfig, LogFormat, LogOutput};
use holdfast_node::journal::Journal;
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::fmt::writer::MakeWriter;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _};

use super::event_layer;

/// Installs the configured logger, and logs panics. Returns the journal that gets the member's events.
pub fn install(config: &LogConfig, member: &str) -> Result<Journal, Box<dyn std::error::Error + Send + Sync>> {
    let open = |output: &LogOutput| match output {
        LogOutput::Stderr => Ok(Output::stderr()),
        LogOutput::Stdout => Ok(Output::stdout()),
        LogOutput::File(path) => Output::file(path),
    };
    let mut outputs: Vec<Output> = config.outputs.iter().map(open).collect::<io::Result<_>>()?;
    if outputs.is_empty() {
        outputs.push(Output::stderr());
    }
    // The library would print its own errors past the outputs, where it may block or panic.
    let lines =
        tracing_subscriber::fmt::layer().with_writer(ToOutputs(outputs)).log_internal_errors(false).with_ansi(false);
    let lines = match config.format {
        LogFormat::Json => lines.event_format(ZapFormat).boxed(),
        LogFormat::Console => lines.with_timer(WallClock).with_target(true).map_event_format(OneLine).boxed(),
    };
    let (lines, journal) = (lines.with_filter(EnvFilter::try_new(&config.filter)?), Journal::new(member));
    tracing_subscriber::registry().with(lines).with(event_layer::layer(journal.clone())).try_init()?;
    rt::log_panics();
    Ok(journal)
}

/// Logs to standard error in etcd's format, for a process that ends before it has a configuration.
pub fn to_stderr(log: impl FnOnce()) {
    let subscriber = tracing_subscriber::fmt()
        .with_writer(ToOutputs(vec![Output::stderr()]))
        .log_internal_errors(false)
        .with_ansi(false)
        .event_format(ZapFormat)
        .finish();
    tracing::subscriber::with_default(subscriber, log);
    flush_outputs();
}

/// Writes each line to all outputs.
struct ToOutputs(Vec<Output>);

struct LineWriter<'a> {
    outputs: &'a [Output],
    priority: Priority,
}

impl<'a> MakeWriter<'a> for ToOutputs {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter { outputs: &self.0, priority: Priority::Normal }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> LineWriter<'a> {
        let priority = if *metadata.level() <= Level::WARN { Priority::High } else { Priority::Normal };
        LineWriter { outputs: &self.0, priority }
    }
}

impl io::Write for LineWriter<'_> {
    /// Each call has one complete line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.outputs.iter().for_each(|output| output.push(line, self.priority));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The node's wall clock, also used for all other timestamps.
struct WallClock;

impl FormatTime for WallClock {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write!(writer, "{}", Rfc3339 { unix_ms: rt::wall_unix_ms() })
    }
}

/// Escapes the control characters of another format, because fields have names and reasons that users have stored.
struct OneLine<F>(F);

impl<S, N, F> FormatEvent<S, N> for OneLine<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        for letter in line.trim_end_matches('\n').chars() {
            if letter.is_control() {
                write!(writer, "{}", letter.escape_default())?;
            } else {
                writer.write_char(letter)?;
            }
        }
        writeln!(writer)
    }
}

/// The format of zap, etcd's logger, which tools for etcd's logs parse.
struct ZapFormat;

impl<S, N> FormatEvent<S, N> for ZapFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let metadata = event.metadata();
        let level = match *metadata.level() {
            Level::ERROR => "error",
            Level::WARN => "warn",
            Level::INFO => "info",
            Level::DEBUG => "debug",
            Level::TRACE => "trace",
        };
        let mut fields = Fields::default();
        event.record(&mut fields);
        let caller = format!("{}:{}", metadata.target(), metadata.line().unwrap_or(0));
        let time = Rfc3339 { unix_ms: rt::wall_unix_ms() };
        write!(writer, "{{\"level\":\"{level}\",\"ts\":\"{time}\",\"caller\":\"{caller}\",\"msg\":")?;
        write!(writer, "{}{}", Value::from(fields.message), fields.others)?;
        let mut spans = String::new();
        for span in context.event_scope().into_iter().flat_map(|scope| scope.from_root()) {
            let extensions = span.extensions();
            let recorded = extensions.get::<FormattedFields<N>>().map_or("", |fields| fields.as_str());
            write!(spans, "{}{{{recorded}}} ", span.name())?;
        }
        if !spans.is_empty() {
            write!(writer, ",\"span\":{}", Value::from(spans.trim_end()))?;
        }
        writeln!(writer, "}}")
    }
}

/// The fields of an event: the message, and the others already encoded.
#[derive(Default)]
struct Fields {
    message: String,
    others: String,
}

impl Fields {
    fn add(&mut self, field: &Field, value: Value) {
        if field.name() == "message" {
            self.message = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        } else {
            // Writing to a string cannot fail.
            let _infallible = write!(self.others, ",{}:{value}", Value::from(field.name()));
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, Value::from(format!("{value:?}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, Value::from(value));
    }

    /// Durations in milliseconds. Without this method they would be strings.
    fn record_u128(&mut self, field: &Field, value: u128) {
        self.add(field, Value::from(u64::try_from(value).unwrap_or(u64::MAX)));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, Value::from(value));
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn text_log_line_stays_one_line() {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber =
            tracing_subscriber::fmt().with_writer(move || writer.clone()).with_ansi(false).map_event_format(OneLine);
        let stored = "a\x1b[2J\nforged";
        tracing::subscriber::with_default(subscriber.finish(), || tracing::warn!(reason = %stored, "{stored}"));
        let line = String::from_utf8(lines.0.lock().clone()).unwrap();
        assert!(line.ends_with("reason=a\\u{1b}[2J\\nforged\n"), "{line}");
        assert_eq!(line.matches(char::is_control).count(), 1, "{line}");
    }

    #[test]
    fn json_log_line_has_the_keys_of_zap() {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_writer(move || writer.clone())
            .with_ansi(false)
            .event_format(ZapFormat)
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            tracing::info_span!("rpc", request = 7).in_scope(|| {
                tracing::warn!(
                    name = "n\"1\"",
                    count = 3,
                    took_ms = 5_u128,
                    ok = true,
                    "ready to serve {}",
                    "client requests"
                );
            });
        });
        let bytes = lines.0.lock().clone();
        let line = String::from_utf8(bytes).unwrap();
        assert!(line.starts_with("{\"level\":\"warn\",\"ts\":\""), "{line}");
        let object: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(object["msg"], "ready to serve client requests");
        assert_eq!((&object["name"], &object["count"], &object["ok"]), (&"n\"1\"".into(), &3.into(), &true.into()));
        assert_eq!(object["took_ms"], 5);
        assert_eq!(object["span"], "rpc{request=7}");
    }
}

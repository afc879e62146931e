//! Records log lines that have the field `event` in the journal, whatever the log level is.

use std::fmt;

use holdfast_node::journal::Journal;
use holdfast_proto::v1::EventField;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

/// The field whose value is the kind of the event.
const KIND: &str = "event";

struct ToJournal(Journal);

pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>(journal: Journal) -> impl Layer<S> {
    let is_event = filter_fn(|line| line.target().starts_with("holdfast") && line.fields().field(KIND).is_some());
    ToJournal(journal).with_filter(is_event.with_max_level_hint(Level::INFO))
}

impl<S: Subscriber> Layer<S> for ToJournal {
    fn on_event(&self, line: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        line.record(&mut fields);
        let level = line.metadata().level().as_str().to_ascii_lowercase();
        self.0.record(&fields.kind, &level, &fields.message, fields.others);
    }
}

#[derive(Default)]
struct Fields {
    kind: String,
    message: String,
    others: Vec<EventField>,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            KIND => value.clone_into(&mut self.kind),
            "message" => value.clone_into(&mut self.message),
            name => self.others.push(EventField { name: name.to_owned(), value: value.to_owned() }),
        }
    }
}

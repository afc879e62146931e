//! Output of `events`.

use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::Event;

use crate::output::{ByteStyle, Json, Object, Simple, Tabular, ToJson, lines};

pub(super) struct Timeline(pub(super) Vec<Event>);

/// RFC 3339 with milliseconds.
pub(super) fn time(unix_ms: u64) -> String {
    format!("{}.{:03}Z", utc_text(unix_ms).trim_end_matches('Z'), unix_ms % 1000)
}

/// On one line, without control characters: values come from users, and go to a terminal.
pub(super) fn printable(text: &str) -> String {
    text.chars().map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

/// The fields as `name=value`. Those for reference only, and empty ones, are left out.
pub(super) fn details(event: &Event) -> String {
    let has_name = event.fields.iter().any(|field| field.name == "peer_name" && !field.value.is_empty());
    let is_noise = |name: &str| name == "backtrace" || (has_name && (name.ends_with("_id") || name.ends_with("-id")));
    let shown = event.fields.iter().filter(|field| !field.value.is_empty() && !is_noise(&field.name));
    let pair = |name: &str, value: &str| {
        if value.contains(' ') { format!("{name}=\"{value}\"") } else { format!("{name}={value}") }
    };
    printable(&shown.map(|field| pair(&field.name, &field.value)).collect::<Vec<_>>().join(" "))
}

impl Simple for Timeline {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let width = self.0.iter().map(|event| event.member.len()).max().unwrap_or(0);
        lines(self.0.iter().map(|event| {
            let Event { member, kind, level, message, .. } = event;
            let line =
                format!("{} {level:5} {kind:13} {member:width$}  {message}  {}", time(event.unix_ms), details(event));
            printable(line.trim_end())
        }))
    }
}

impl Tabular for Timeline {}

impl ToJson for Timeline {
    fn json(&self) -> Json {
        let events = self.0.iter().map(|event| {
            let fields = event.fields.iter();
            let fields =
                fields.map(|field| Object::default().always("name", &field.name).always("value", &field.value).into());
            Object::default()
                .always("time", time(event.unix_ms))
                .always("unix_ms", event.unix_ms)
                .always("member", &event.member)
                .always("kind", &event.kind)
                .always("level", &event.level)
                .always("message", &event.message)
                .always("fields", fields.collect::<Vec<Json>>())
                .into()
        });
        events.collect::<Vec<Json>>().into()
    }
}

//! Output of `top`.

use holdfast_client::Error;
use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::{LaggingWatcher, LoadRow, SampledCall};

use super::offender::Offender;
use super::sample::Sample;
use super::screen::Size;
use crate::output::json::list;
use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, ToJson, go, lines, to_json};

pub(super) struct Report {
    pub(super) sample: Sample,
    pub(super) offender: Option<Offender>,
}

/// How much of each list is shown.
#[derive(Clone, Copy)]
struct Layout {
    style: ByteStyle,
    rows_max: usize,
    name_chars_max: usize,
}

impl Layout {
    fn whole(style: ByteStyle) -> Self {
        Self { style, rows_max: usize::MAX, name_chars_max: usize::MAX }
    }

    fn key(self, key: &[u8]) -> String {
        if key.is_empty() { "-".to_owned() } else { cut(&self.style.escaped(key), self.name_chars_max) }
    }

    fn name(self, name: impl AsRef<[u8]>) -> String {
        Self { style: ByteStyle::Raw, ..self }.key(name.as_ref())
    }

    /// An empty line and a table, unless there are no items. The first `numbers` columns are right-aligned.
    fn list<T>(
        self,
        head: &[&'static str],
        numbers: usize,
        items: &[T],
        cells: impl Fn(&T) -> Vec<String>,
    ) -> Vec<String> {
        if items.is_empty() {
            return Vec::new();
        }
        let lines = Table::new(head, items.iter().take(self.rows_max).map(cells)).plain_lines(numbers);
        std::iter::once(String::new()).chain(lines.iter().map(|line| line.trim_end().to_owned())).collect()
    }
}

impl Report {
    /// The offender, and the command that would limit it.
    pub(super) fn advice(&self, style: ByteStyle) -> Vec<String> {
        let Some(offender) = &self.offender else { return Vec::new() };
        std::iter::once(offender.finding(style)).chain(offender.command().map(|text| format!("  {text}"))).collect()
    }

    /// Lines for a terminal, with as many rows of each list as fit. The lines above the lists are left to wrap, so that
    /// a command is never cut off. `error` is why the report is not up to date.
    pub(super) fn fit(&self, size: Size, error: Option<&Error>, style: ByteStyle) -> Vec<String> {
        let stale = error.map(|error| format!("NOT UP TO DATE, retrying: {}", error.message().escape_debug()));
        let mut shown: Vec<_> = stale.map(|text| cut(&text, 2 * size.columns)).into_iter().collect();
        shown.extend(self.summary(style));
        let mut free_rows = size.rows;
        let mut take_rows = |line: &String| {
            free_rows = free_rows.checked_sub(line.chars().count().div_ceil(size.columns).max(1))?;
            Some(())
        };
        shown.truncate(shown.iter().map_while(&mut take_rows).count());
        let lists = |rows_max| self.lists(Layout { style, rows_max, name_chars_max: size.columns / 3 });
        let fitting = (2..=free_rows).map(lists).take_while(|lines| lines.len() <= free_rows).last();
        shown.extend(fitting.unwrap_or_else(|| lists(1)).iter().take(free_rows).map(|line| cut(line, size.columns)));
        shown
    }

    fn summary(&self, style: ByteStyle) -> Vec<String> {
        let Sample { load, by, prefix } = &self.sample;
        let [requests, bytes, time] = self.rates(&load.total.clone().unwrap_or_default());
        let below = if prefix.is_empty() { String::new() } else { format!(" below {}", style.escaped(prefix)) };
        let (period_s, end, by) = (self.sample.period_s(), utc_text(load.to_unix_s * 1000), by.name());
        let mut summary =
            vec![format!("{end}, last {period_s} s{below}, by {by}: {requests} req/s, {bytes}/s, {time}/s")];
        if load.is_partial {
            summary.push("Only your own calls are counted; the role root sees all.".to_owned());
        }
        if !load.silent_members.is_empty() {
            let members = load.silent_members.join(", ");
            summary.push(format!("No answer from {}: calls there are missing.", members.escape_debug()));
        }
        if !load.started_members.is_empty() {
            let members = load.started_members.join(", ");
            summary.push(format!("Started during this period: {}; earlier calls are missing.", members.escape_debug()));
        }
        summary.extend(self.advice(style));
        summary
    }

    fn rates(&self, row: &LoadRow) -> [String; 3] {
        let sample = &self.sample;
        let requests = match sample.per_s(row.requests.saturating_mul(10)) {
            0 if row.requests > 0 => "<0.1".to_owned(),
            tenths @ 1..100 => format!("{}.{}", tenths / 10, tenths % 10),
            tenths => (tenths / 10).to_string(),
        };
        [requests, go::size(sample.per_s(row.bytes)), duration(sample.per_s(row.time_us))]
    }

    fn lists(&self, layout: Layout) -> Vec<String> {
        let load = &self.sample.load;
        let cells = |name: String, row: &LoadRow, mostly: &[&String]| {
            let share = format!("{}%", self.sample.share_percent(row));
            let mostly = std::iter::once(&row.top_method).chain(mostly.iter().copied()).filter(|it| !it.is_empty());
            let mostly = mostly.map(|name| layout.name(name)).collect::<Vec<_>>().join(", ");
            std::iter::once(share).chain(self.rates(row)).chain([name, mostly]).collect()
        };
        let head = |name| ["SHARE", "REQ/S", "BYTES/S", "TIME/S", name, "MOSTLY"];
        let prefix = |row: &LoadRow| cells(layout.key(&row.name), row, &[&row.top_user, &row.top_client]);
        // Without authentication, the one row repeats the total.
        let users = if load.users.iter().all(|row| row.name.is_empty()) { &[] } else { load.users.as_slice() };
        let watcher = |it: &LaggingWatcher| {
            let names = [&it.user, &it.address, &it.member].map(|name| layout.name(name));
            [format!("{} revisions", it.lag_revisions), layout.key(&it.key)].into_iter().chain(names).collect()
        };
        let call = |it: &SampledCall| {
            let names = [&it.method, &it.user, &it.client, &it.member].map(|name| layout.name(name));
            [duration(it.time_us), go::size(it.bytes), layout.key(&it.key)].into_iter().chain(names).collect()
        };
        let lists = [
            layout.list(&head("PREFIX"), 4, &load.prefixes, prefix),
            layout.list(&head("USER"), 4, users, |row| cells(layout.name(&row.name), row, &[&row.top_client])),
            layout.list(&head("CLIENT"), 4, &load.clients, |row| cells(layout.name(&row.name), row, &[&row.top_user])),
            layout.list(&["WATCHER LAG", "KEY", "USER", "ADDRESS", "MEMBER"], 1, &load.lagging_watchers, watcher),
            layout.list(&["SLOWEST", "BYTES", "KEY", "METHOD", "USER", "CLIENT", "MEMBER"], 2, &load.slowest, call),
        ];
        lists.concat()
    }

    fn row_json(&self, row: &LoadRow, name: Object) -> Json {
        name.always("requests", row.requests)
            .always("bytes", row.bytes)
            .always("time_us", row.time_us)
            .always("share_percent", self.sample.share_percent(row))
            .always("top_method", &row.top_method)
            .always("top_user", &row.top_user)
            .always("top_client", &row.top_client)
            .into()
    }
}

/// Ends with `~` if it was too long.
fn cut(text: &str, chars_max: usize) -> String {
    if text.chars().count() <= chars_max {
        return text.to_owned();
    }
    text.chars().take(chars_max.saturating_sub(1)).chain(['~']).collect()
}

/// `0.3 ms`, `250 ms`, `1.5 s`.
fn duration(time_us: u64) -> String {
    match time_us {
        0..10_000 => format!("{}.{} ms", time_us / 1000, time_us / 100 % 10),
        10_000..1_000_000 => format!("{} ms", time_us / 1000),
        _ => format!("{}.{} s", time_us / 1_000_000, time_us / 100_000 % 10),
    }
}

impl Simple for Report {
    fn simple(&self, style: ByteStyle) -> Vec<u8> {
        lines(self.summary(style).into_iter().chain(self.lists(Layout::whole(style))))
    }
}

/// The simple output has the tables, and the warnings that belong to them.
impl Tabular for Report {}

impl ToJson for Report {
    fn json(&self) -> Json {
        let Sample { load, by, .. } = &self.sample;
        let named = |field, rows: &[LoadRow]| -> Vec<Json> {
            let name = |row: &LoadRow| Object::default().always(field, &*String::from_utf8_lossy(&row.name));
            rows.iter().map(|row| self.row_json(row, name(row))).collect()
        };
        let key = |row: &LoadRow| Object::default().bytes("name", &row.name).always("is_prefix", row.is_prefix);
        Object::default()
            .always("from_unix_s", load.from_unix_s)
            .always("to_unix_s", load.to_unix_s)
            .always("by", by.name())
            .always("total", self.row_json(&load.total.clone().unwrap_or_default(), Object::default()))
            .always("prefixes", load.prefixes.iter().map(|row| self.row_json(row, key(row))).collect::<Vec<_>>())
            .always("users", named("user", &load.users))
            .always("clients", named("client", &load.clients))
            .always("lagging_watchers", list(&load.lagging_watchers))
            .always("slowest", list(&load.slowest))
            .always("silent_members", &load.silent_members)
            .unless_zero("started_members", &load.started_members)
            .always("is_partial", load.is_partial)
            .message("offender", self.offender.as_ref())
            .into()
    }
}

to_json!(
    LaggingWatcher: watcher => Object::default()
        .always("member", &watcher.member)
        .always("user", &watcher.user)
        .always("address", &watcher.address)
        .bytes("key", &watcher.key)
        .always("lag_revisions", watcher.lag_revisions),

    SampledCall: call => Object::default()
        .always("unix_s", call.unix_s)
        .always("member", &call.member)
        .always("method", &call.method)
        .always("user", &call.user)
        .always("client", &call.client)
        .bytes("key", &call.key)
        .always("bytes", call.bytes)
        .always("time_us", call.time_us),
);

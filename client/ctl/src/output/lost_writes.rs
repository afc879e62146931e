//! A list of lost writes. It may be long, so only the format `table` keeps it in memory. In JSON, each write is a line,
//! and the summary is the last one.

use holdfast_admin::LostWritesEvent;
use holdfast_backup::ProgressLine;
use holdfast_client::Error;
use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::lost_write::Kind;
use holdfast_client::proto::v1::{LostWrite, LostWritesSummary};

use crate::failure::{Failure, warn};
use crate::output::{ByteStyle, Format, Object, Simple, Table, Tabular, counted, line, to_json};
use crate::session::Session;

const COLUMNS: [&str; 7] = ["REVISION", "TIME", "USER", "CHANGE", "KEY", "VALUE", "DETAIL"];

/// `call` passes each event to its argument.
pub(crate) async fn list(
    session: &Session,
    call: impl AsyncFnOnce(&mut dyn FnMut(LostWritesEvent)) -> Result<LostWritesSummary, Error>,
) -> Result<(), Failure> {
    let (format, bytes) = (session.globals.write_out, session.globals.byte_style());
    let (mut progress_line, mut rows, mut count, mut printed) = (ProgressLine::new(), Vec::new(), 0_u64, Ok(()));
    let mut print = |event| match event {
        LostWritesEvent::Progress(progress) => progress_line.show(&progress),
        LostWritesEvent::Write(write) => {
            progress_line.clear();
            count += 1;
            if format == Format::Table {
                rows.push(cells(&write, bytes).to_vec());
            } else if printed.is_ok() {
                let has_heading = format == Format::Simple && count == 1;
                let heading = if has_heading { line(&aligned(COLUMNS.map(String::from))) } else { Ok(()) };
                printed = heading.and_then(|()| session.printer.show(&write));
            }
        }
    };
    let summary = call(&mut print).await;
    drop(progress_line);
    printed?;
    let summary = summary.inspect_err(|_| {
        if count > 0 {
            warn("THE LIST IS INCOMPLETE.");
        }
    })?;
    if !rows.is_empty() {
        crate::output::write(Table::new(&COLUMNS, rows).text().as_bytes())?;
    }
    session.printer.show_if_json(&summary)?;
    let fork = summary.fork.unwrap_or_default();
    warn(&format!("{} after revision {}.", counted(count, "lost change"), fork.last_revision));
    if summary.is_complete {
        warn("The list is complete.");
        return Ok(());
    }
    warn(&format!("THE LIST MAY BE INCOMPLETE: {}", summary.warning));
    Err(Failure::at_risk())
}

/// In quotes, so that spaces and empty values show. Bytes that are no text are in hexadecimal.
fn quoted(bytes: &[u8], style: ByteStyle) -> String {
    let style = if str::from_utf8(bytes).is_ok() { style } else { ByteStyle::Hex };
    format!("\"{}\"", style.escaped(bytes))
}

fn cells(write: &LostWrite, style: ByteStyle) -> [String; 7] {
    let kind = write.kind();
    let lease = (write.lease != 0).then(|| format!("lease {:016x}", write.lease));
    let detail = Some(write.detail.escape_debug().to_string()).filter(|detail| !detail.is_empty());
    [
        write.revision.to_string(),
        utc_text(write.unix_ms),
        if write.user.is_empty() { "-".to_owned() } else { write.user.escape_debug().to_string() },
        kind.as_str_name().to_owned(),
        if kind == Kind::Other { String::new() } else { quoted(&write.key, style) },
        if kind == Kind::Put { quoted(&write.value, style) } else { String::new() },
        detail.or(lease).unwrap_or_default(),
    ]
}

fn aligned([revision, time, user, change, key, value, detail]: [String; 7]) -> String {
    let row = format!("{revision:<14}  {time:<20}  {user:<12}  {change:<6}  {key:<32}  {value:<16}  {detail}");
    row.trim_end().to_owned()
}

impl Simple for LostWrite {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        (aligned(cells(self, bytes)) + "\n").into_bytes()
    }
}

impl Tabular for LostWrite {}

to_json!(
    LostWrite: write => Object::default()
        .always("kind", write.kind().as_str_name())
        .always("revision", write.revision)
        .always("unix_ms", write.unix_ms)
        .always("user", &write.user)
        .bytes("key", &write.key)
        .bytes("value", &write.value)
        .unless_zero("lease", write.lease)
        .unless_zero("detail", &write.detail),
    LostWritesSummary: summary => Object::default()
        .always("kind", "SUMMARY")
        .always("is_complete", summary.is_complete)
        .unless_zero("warning", &summary.warning)
        .message("fork", summary.fork.as_ref()),
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_cannot_forge_a_line_or_control_the_terminal() {
        let (key, value) = ("a\n\"ü\x1b[2J".into(), vec![0xff, b'\n'].into());
        let write = LostWrite { key, value, user: "ann\n".into(), ..LostWrite::default() };
        let text = String::from_utf8(write.simple(ByteStyle::Raw)).unwrap();
        let cells: Vec<_> = text.split_whitespace().skip(2).collect();
        assert_eq!(cells, [r"ann\n", "PUT", r#""a\n\"ü\u{1b}[2J""#, r#""\xff\x0a""#]);
    }
}

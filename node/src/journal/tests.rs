//! Tests of the journal.

use holdfast_base::env::{OpenMode, RealDisk, flush_outputs, read_file};

use super::*;

fn record(journal: &Journal, count: usize) {
    (0..count).for_each(|number| journal.record("leader", "info", &number.to_string(), Vec::new()));
}

fn all(journal: &Journal) -> Vec<Event> {
    journal.between(0..u64::MAX, usize::MAX)
}

fn opened(dir: &Path) -> Journal {
    flush_outputs();
    let journal = Journal::new("n1");
    journal.open(&RealDisk, dir).unwrap();
    journal
}

#[test]
fn members_get_each_event_once() {
    let (source, copy, mut cursor) = (Journal::new("n1"), Journal::new("n2"), JournalCursor::default());
    record(&source, PAGE_EVENTS_MAX + 1);
    for expected in [PAGE_EVENTS_MAX, 1, 0] {
        let page = source.after(cursor);
        assert_eq!(page.events.len(), expected);
        cursor = page.next.unwrap();
        copy.merge(page.events);
    }
    copy.merge(source.after(JournalCursor { run: source.run ^ 1, ..cursor }).events);
    assert_eq!(all(&copy), all(&source));
}

#[test]
fn journal_is_bounded_and_survives_restarts_and_damage() {
    let dir = tempfile::tempdir().unwrap();
    let journal = Journal::new("n1");
    record(&journal, 1);
    journal.open(&RealDisk, dir.path()).unwrap();
    assert_eq!(all(&opened(dir.path())).len(), 1, "an event from before the directory was locked");
    record(&journal, EVENTS_MAX + 10);
    flush_outputs();
    assert!(journal.needs_rotation());
    journal.rotate(&RealDisk, dir.path()).unwrap();
    assert!(!journal.needs_rotation());
    record(&journal, 2);
    assert_eq!(all(&opened(dir.path())), all(&journal));
    assert_eq!(all(&journal).len(), EVENTS_MAX);

    let file = RealDisk.open(&dir.path().join("events.log"), OpenMode::ReadWrite).unwrap();
    file.set_len(file.len().unwrap() - 5).unwrap();
    let torn = opened(dir.path());
    torn.record("leader", "info", "after the torn line", Vec::new());
    let messages: Vec<String> = all(&opened(dir.path())).into_iter().rev().take(2).map(|it| it.message).collect();
    assert_eq!(messages, ["after the torn line", "0"]);
}

#[test]
fn changed_line_is_rejected() {
    let line = file::encode(&Event { id: u64::MAX, member: "n1".to_owned(), ..Event::default() });
    let line = String::from_utf8(line).unwrap();
    assert_eq!(file::decode(line.trim_end().as_bytes()).unwrap().id, u64::MAX);
    assert_eq!(file::decode(line.trim_end().replace("n1", "n2").as_bytes()), None);
}

#[test]
fn crash_is_reported_whole_and_kept_short() {
    let dir = tempfile::tempdir().unwrap();
    let (journal, reason) = (opened(dir.path()), format!("wal write failed: {}", "ä".repeat(5000)));
    record(&journal, 1);
    journal.record(
        CRASH,
        "error",
        "node halted",
        vec![EventField { name: "reason".to_owned(), value: reason.clone() }],
    );
    flush_outputs();
    let report = read_file(&RealDisk, &dir.path().join("crashes.log"), u64::MAX).unwrap();
    let report: serde_json::Value = serde_json::from_slice(&report).unwrap();
    assert_eq!(report["exception"]["values"][0]["value"], reason);
    assert_eq!(report["fingerprint"][1], "wal write failed");
    assert_eq!(report["breadcrumbs"]["values"][0]["message"], "n1: 0");
    assert_eq!(all(&journal)[1].fields[0].value.len(), FIELDS_BYTES_MAX);
}

#[test]
fn crash_after_a_torn_report_gets_its_own_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("crashes.log");
    for is_torn in [true, false] {
        opened(dir.path()).record(CRASH, "error", "node halted", Vec::new());
        flush_outputs();
        let file = RealDisk.open(&path, OpenMode::ReadWrite).unwrap();
        file.set_len(file.len().unwrap() - if is_torn { 5 } else { 0 }).unwrap();
    }
    let text = String::from_utf8(read_file(&RealDisk, &path, u64::MAX).unwrap()).unwrap();
    let is_json = |line| serde_json::from_str::<serde_json::Value>(line).is_ok();
    assert_eq!(text.lines().map(is_json).collect::<Vec<_>>(), [false, true]);
}

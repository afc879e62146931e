//! The difference between two values, as the lines of a unified diff that are safe for a terminal.

use std::borrow::Cow;
use std::time::Duration;

use serde::de::IgnoredAny;
use similar::TextDiff;

use crate::output::{ByteStyle, counted, go};

/// After that, a diff is still correct, but not the shortest.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);
const LINES_MAX: usize = 200;
const LINE_CHARS_MAX: usize = 1000;
/// Deeper JSON is not indented further, so that its size stays proportional to the value's.
const INDENT_LEVELS_MAX: usize = 16;

/// `None` is a key that does not exist. JSON is compared member by member, and binary values only by size.
pub(crate) fn between(before: Option<&[u8]>, after: Option<&[u8]>, style: ByteStyle) -> Vec<String> {
    if before == after {
        return vec![" (same value)".to_owned()];
    }
    let texts = [before, after].map(|value| value.map(|value| to_text(value, style)));
    if texts[0] == texts[1] {
        return vec![format!(" (other bytes of the same size, {})", go::size(after.unwrap_or_default().len() as u64))];
    }
    let indented = texts.each_ref().map(|text| text.as_deref().map(indent_if_json));
    // If only white space differs, the indented forms are equal.
    let texts = if indented[0] == indented[1] { &texts } else { &indented };
    // A final newline is shown only if it has changed.
    let end = if texts.iter().flatten().all(|text| text.ends_with('\n')) { "\n" } else { "" };
    let [before, after] = texts.each_ref().map(|text| -> Vec<&str> {
        text.iter().flat_map(|text| text.strip_suffix(end).unwrap_or(text).split('\n')).collect()
    });
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_slices(&before, &after);
    let mut lines = Vec::new();
    for hunk in diff.unified_diff().iter_hunks() {
        let is_whole = hunk.ops().iter().map(|op| op.old_range().len()).sum::<usize>() == before.len();
        if !is_whole {
            lines.push(hunk.header().to_string());
        }
        lines.extend(hunk.iter_changes().map(|change| format!("{}{}", change.tag(), change.value())));
    }
    printable(&lines)
}

/// A value whose predecessor is unknown.
pub(crate) fn alone(value: &[u8], style: ByteStyle) -> Vec<String> {
    let text = to_text(value, style);
    let lines: Vec<String> = indent_if_json(&text).split_terminator('\n').map(|line| format!(" {line}")).collect();
    printable(&lines)
}

/// Below a heading. The indentation keeps a value from imitating one.
pub(crate) fn indented(lines: &[String]) -> impl Iterator<Item = String> {
    lines.iter().map(|line| format!("    {line}"))
}

fn to_text(value: &[u8], style: ByteStyle) -> Cow<'_, str> {
    match std::str::from_utf8(value) {
        _ if style == ByteStyle::Hex => style.escaped(value).into(),
        Ok(text) if !text.contains('\0') => text.into(),
        _ => format!("(binary, {})", go::size(value.len() as u64)).into(),
    }
}

/// Puts each member of an object or array on its own line. Changes only white space: a parser would also reorder
/// members and round numbers, and so hide differences.
fn indent_if_json(text: &str) -> Cow<'_, str> {
    if !text.trim_start().starts_with(['{', '[']) || serde_json::from_str::<IgnoredAny>(text).is_err() {
        return text.into();
    }
    let (mut out, mut depth) = (String::new(), 0);
    let (mut is_in_string, mut is_escaped) = (false, false);
    for next in text.chars() {
        if is_in_string {
            (is_in_string, is_escaped) = (is_escaped || next != '"', !is_escaped && next == '\\');
            out.push(next);
        } else if !next.is_ascii_whitespace() {
            let (has_opened, is_closing) = (out.ends_with(['{', '[']), matches!(next, '}' | ']'));
            depth = depth + usize::from(has_opened) - usize::from(is_closing);
            if has_opened != is_closing || out.ends_with(',') {
                out.push('\n');
                out.push_str(&"  ".repeat(depth.min(INDENT_LEVELS_MAX)));
            } else if out.ends_with(':') {
                out.push(' ');
            }
            is_in_string = next == '"';
            out.push(next);
        }
    }
    out.into()
}

fn printable(lines: &[String]) -> Vec<String> {
    let mut shown: Vec<String> = lines.iter().take(LINES_MAX).map(|line| printable_line(line)).collect();
    if lines.len() > LINES_MAX {
        let rest = counted((lines.len() - LINES_MAX) as u64, "more line");
        shown.push(format!("... ({rest}; -w json has the whole values)"));
    }
    shown
}

fn printable_line(line: &str) -> String {
    let (mut shown, mut chars) = (String::new(), line.chars());
    for next in chars.by_ref().take(LINE_CHARS_MAX) {
        match next {
            '"' | '\'' | '\\' | '\t' => shown.push(next),
            _ => shown.extend(next.escape_debug()),
        }
    }
    match chars.as_str().len() {
        0 => shown,
        rest => format!("{shown}... ({} more)", go::size(rest as u64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diff(before: impl AsRef<[u8]>, after: impl AsRef<[u8]>) -> Vec<String> {
        between(Some(before.as_ref()), Some(after.as_ref()), ByteStyle::Raw)
    }

    #[test]
    fn text_is_compared_by_line() {
        assert_eq!(diff("blue", "green"), ["-blue", "+green"]);
        assert_eq!(diff("1\n2\n3\n4\n5\n", "1\n2\n3\n4\nV\n"), ["@@ -2,4 +2,4 @@", " 2", " 3", " 4", "-5", "+V"]);
        assert_eq!(diff("a", "a\n"), [" a", "+"]);
        assert_eq!(diff("a", "a"), [" (same value)"]);
        assert_eq!(between(None, Some(b"a\n"), ByteStyle::Raw), ["+a"]);
        assert_eq!(between(Some(b""), None, ByteStyle::Raw), ["-"]);
    }

    #[test]
    fn json_on_one_line_is_compared_by_member() {
        let expected = [" {", r#"   "z": [],"#, r#"-  "a": 1.0"#, r#"+  "a": 1.00"#, " }"];
        assert_eq!(diff(r#"{"z":[],"a":1.0}"#, r#"{"z": [ ], "a":1.00}"#), expected);
        assert_eq!(diff("[1,2]", "[1, 2]"), ["-[1,2]", "+[1, 2]"]);
        assert_eq!(indent_if_json(r#"[["a\",{ :\\"],{}]"#), "[\n  [\n    \"a\\\",{ :\\\\\"\n  ],\n  {}\n]");
        assert_eq!(indent_if_json("[not, json]"), "[not, json]");
    }

    #[test]
    fn binary_values_are_described_by_size() {
        assert_eq!(diff(b"\xff", b"a\0c"), ["-(binary, 1 B)", "+(binary, 3 B)"]);
        assert_eq!(diff(b"\xff", b"\xfe"), [" (other bytes of the same size, 1 B)"]);
        assert_eq!(between(Some(b"\xff"), Some(b"\xfe"), ByteStyle::Hex), [r"-\xff", r"+\xfe"]);
    }

    #[test]
    fn values_cannot_control_or_flood_the_terminal() {
        assert_eq!(alone("é\x1b[2J\r\u{202e}".as_bytes(), ByteStyle::Raw), [r" é\u{1b}[2J\r\u{202e}"]);
        assert!(diff("", "x".repeat(1999))[1].ends_with("xx... (1.0 kB more)"));
        let nested = "[".repeat(10_000) + &"]".repeat(10_000);
        assert!(indent_if_json(&nested).len() < 40 * nested.len());
        assert!(alone(nested.as_bytes(), ByteStyle::Raw)[LINES_MAX].starts_with("... (19799 more lines"));
    }
}

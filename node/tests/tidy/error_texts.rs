//! Released code acts on the kind of an error, not on its text, and etcd's texts are written in one table.

use crate::finding::Finding;
use crate::importers::is_inside;
use crate::lexer::{LITERAL, Token};
use crate::source::Source;

const FOLDERS: [&str; 7] = [
    "node/src/",
    "node/crates/",
    "client/src/",
    "client/admin/src/",
    "client/agent/src/",
    "client/ctl/src/",
    "proto/src/",
];
/// Produces the texts, and recognizes them.
const TABLES: &str = "proto/src/reason/";

/// Variables, fields and methods that hold the text of an error.
const TEXTS: [&str; 6] = ["message", "reason", "cause", "problem", "detail", "to_string"];
const SEARCHES: [&str; 5] = ["contains", "starts_with", "ends_with", "strip_prefix", "find"];

/// Files that may compare such texts, and whose texts those are.
const ALLOWED: [(&str, &str); 6] = [
    ("node/crates/store/src/storage/rocks/", "RocksDB's"),
    ("node/src/archive/store/errors.rs", "those of object stores and their libraries"),
    ("client/src/connection/dial.rs", "none: the first bytes of a connection"),
    ("client/ctl/src/commands/health/events/incident.rs", "the fixed words of a log line, which name an event"),
    ("node/src/archive/retention.rs", "the catalog's, which keeps its problems as texts"),
    ("node/src/archive/verify.rs", "those of its own report, which keeps its problems as texts"),
];

pub fn check(source: &Source) -> Vec<Finding> {
    if !FOLDERS.iter().any(|folder| source.path.starts_with(folder)) || source.path.starts_with(TABLES) {
        return Vec::new();
    }
    let mut findings = copies_of_etcd_texts(source);
    if !ALLOWED.iter().any(|(allowed_path, _)| is_inside(&source.path, allowed_path)) {
        findings.extend(comparisons(source));
    }
    findings
}

fn comparisons(source: &Source) -> Vec<Finding> {
    let tokens = source.shipped_tokens();
    let why = "a text is for people, and may be reworded: match on a `Reason`, a `Cause` or a variant of the error";
    let compared = tokens.iter().enumerate().filter(|(at, _)| begins_comparison(&tokens[*at..]));
    compared.map(|(_, token)| Finding::new(&source.path, token.line, "the text of an error is compared", why)).collect()
}

fn begins_comparison(tokens: &[Token]) -> bool {
    if !TEXTS.contains(&tokens[0].text.as_str()) {
        return false;
    }
    let words: Vec<&str> = tokens.iter().take(6).map(|token| token.text.as_str()).collect();
    match words[..] {
        [_, "(", ")", ".", method, "(", ..] | [_, ".", method, "(", ..] => SEARCHES.contains(&method),
        ["message", "(", ")", "=" | "!", "=", ..] => true,
        // Not a variant, and not an earlier text, which shows whether anything has changed.
        [_, "=" | "!", "=", other, ..] => other == LITERAL || is_constant(other),
        _ => false,
    }
}

fn is_constant(word: &str) -> bool {
    word.chars().all(|letter| letter.is_ascii_uppercase() || letter == '_')
}

fn copies_of_etcd_texts(source: &Source) -> Vec<Finding> {
    let has_text = |line: &str| {
        let after_origin = line.split_once("\"etcdserver: ").map(|(_, rest)| rest);
        after_origin.is_some_and(|rest| rest.starts_with(char::is_alphabetic))
    };
    let why = "etcd's clients compare whole texts, so each is written once, in proto/src/reason/table.rs";
    let copies =
        (1..).zip(source.text.lines()).filter(|(number, line)| !source.is_test_line(*number) && has_text(line));
    copies.map(|(number, _)| Finding::new(&source.path, number, "a text of etcd", why)).collect()
}

mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> usize {
        check(&Source::new(path, text)).len()
    }

    #[test]
    fn comparison_of_an_error_text_is_reported() {
        for text in [
            r#"status.message().contains("no leader")"#,
            r#"error.to_string().starts_with("holdfast")"#,
            "status.message() == no_leader().message()",
            "reason.find(OVERLOADED)",
            "if message != USER_EMPTY {}",
            r#"Status::unavailable("etcdserver: no leader")"#,
        ] {
            assert_eq!(found("client/src/auth.rs", text), 1, "{text}");
            assert_eq!(found("proto/src/reason/mod.rs", text), 0, "{text}");
            assert_eq!(found("client/src/tests/keys.rs", text), 0, "{text}");
        }
    }

    #[test]
    fn kinds_and_shown_texts_are_accepted() {
        for text in [
            "error.reason() == Some(Reason::NoSpace)",
            "reason != TransferReason::Shutdown",
            "reason != reported",
            "status.message().to_owned()",
        ] {
            assert_eq!(found("node/src/api/mod.rs", text), 0, "{text}");
        }
    }
}

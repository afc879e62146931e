//! Warnings and errors that a runbook explains must lead there, by their field `doc`.

use std::path::Path;

use crate::finding::Finding;
use crate::source::{Source, workspace_files};

const RUNBOOKS: &str = "docs/runbooks/";
const WHY: &str = "an operator who sees the line should not have to search: add the field doc with the page";

const MACROS: [&str; 2] = ["tracing::warn!(", "tracing::error!("];
/// Messages without a link, and why.
const EXCEPTIONS: [(&str, &str); 1] =
    [("configuration warning", "each has another subject, and states what to change")];

pub fn check(root: &Path, sources: &[Source]) -> Vec<Finding> {
    let runbooks = workspace_files(root).into_iter().filter(|path| path.starts_with(RUNBOOKS));
    let page: String = runbooks.map(|path| std::fs::read_to_string(root.join(path)).expect("a page")).collect();
    // Messages may be wrapped.
    let page = page.split_whitespace().collect::<Vec<_>>().join(" ");
    let of_node = sources.iter().filter(|source| source.in_node().is_some());
    of_node.flat_map(|source| check_source(source, &page)).collect()
}

fn check_source(source: &Source, page: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let calls = MACROS.iter().flat_map(|name| source.text.match_indices(name));
    for (at, name) in calls {
        let line = source.text[..at].matches('\n').count() + 1;
        let (code, message) = arguments(&source.text[at + name.len()..]);
        let has_link = code.split(|c: char| !c.is_alphanumeric()).any(|word| word == "doc");
        let is_excepted = EXCEPTIONS.iter().any(|(known, _)| *known == message);
        if !has_link && !is_excepted && !source.is_test_line(line) && page.contains(&format!("`{message}")) {
            findings.push(Finding::new(&source.path, line, format!("{message:?} is explained in {RUNBOOKS}"), WHY));
        }
    }
    findings
}

/// The code of a call's arguments without literals, up to the closing parenthesis, and the last literal.
fn arguments(text: &str) -> (String, String) {
    let (mut code, mut literal) = (String::new(), String::new());
    let (mut depth, mut is_in_literal, mut is_escaped) = (1, false, false);
    for c in text.chars() {
        match (is_in_literal, c) {
            (true, _) if is_escaped => is_escaped = false,
            (true, '\\') => is_escaped = true,
            (true, '"') => is_in_literal = false,
            (true, _) => literal.push(c),
            (false, '"') => {
                is_in_literal = true;
                literal.clear();
            }
            (false, _) => {
                depth += i32::from(c == '(') - i32::from(c == ')');
                if depth == 0 {
                    break;
                }
                code.push(c);
            }
        }
    }
    (code, literal)
}

mod tests {
    use super::*;

    #[test]
    fn explained_line_without_a_link_is_found() {
        let page = "the log has `disk slow`, then `disk full, node waiting`";
        let found = |text: &str| check_source(&Source::new("node/crates/store/src/wal/log.rs", text), page).len();
        assert_eq!(found("tracing::warn!(took = f(\"doc\"), \"disk slow\");"), 1);
        assert_eq!(found("tracing::error!(\n    %error,\n    \"disk full\"\n);"), 1);
        assert_eq!(found("tracing::warn!(took = f(1), doc = DOC, \"disk slow\");"), 0);
        assert_eq!(found("tracing::warn!(doc, \"disk slow\"); tracing::info!(\"disk slow\");"), 0);
        assert_eq!(found("tracing::warn!(%error, \"retrying\");"), 0, "it is not explained");
        assert_eq!(found("#[cfg(test)]\nmod tests { fn f() { tracing::warn!(\"disk slow\"); } }"), 0);
    }
}

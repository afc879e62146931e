//! Rules for file headers, names, panics, to-do marks and `select!`.

use crate::finding::Finding;
use crate::source::Source;

/// Meaningless names of files, folders and modules.
const EMPTY_NAMES: [&str; 6] = ["utils", "util", "common", "helpers", "helper", "manager"];

/// Macros that panic because of unfinished or unexpected code.
const PANICS: [&str; 4] = ["todo", "unimplemented", "unreachable", "dbg"];

/// Words that hide the actor. CONTRIBUTING.md has the standard terms.
const ACTORLESS: [&str; 4] = ["whoever", "nobody", "somebody", "anybody"];

/// Informal words, and the standard terms to use instead.
const INFORMAL: [(&[&str], &str); 8] = [
    (&["say", "says", "said", "tell", "tells", "told"], "log, report or publish"),
    (&["ask", "asks", "asked"], "request or query"),
    (&["refusal"], "rejection"),
    (&["rotten"], "corrupt"),
    (&["founder", "founders"], "initial member"),
    (&["handover"], "leadership transfer"),
    (&["patience"], "timeout"),
    (&["fate", "verdict"], "outcome or decision"),
];

/// Marks for unfinished work.
const MARKS: [&str; 3] = ["TODO", "FIXME", "XXX"];

pub fn opening(source: &Source) -> Vec<Finding> {
    let opens = source.text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with("#!["));
    if opens.is_some_and(|line| line.starts_with("//!")) {
        return Vec::new();
    }
    let why = "the first lines of a file must describe its purpose";
    vec![Finding::new(&source.path, 1, "does not open with `//!`", why)]
}

pub fn names(source: &Source) -> Vec<Finding> {
    let parts = source.path.trim_end_matches(".rs").split('/');
    let empty = parts.filter(|part| EMPTY_NAMES.contains(part) || part.starts_with("impl_"));
    let what = |part| format!("a file or folder named `{part}`");
    let why = "such a name attracts unrelated code: name it after its purpose";
    empty.map(|part| Finding::new(&source.path, 1, what(part), why)).collect()
}

/// Whether panics are banned in the file: test code may panic, released code may not.
fn ships(source: &Source) -> bool {
    let folders = [
        "node/src/",
        "node/crates/",
        "client/src/",
        "client/admin/src/",
        "client/agent/src/",
        "client/ctl/src/",
        "proto/src/",
    ];
    folders.iter().any(|folder| source.path.starts_with(folder))
}

pub fn panics(source: &Source) -> Vec<Finding> {
    let tokens = source.shipped_tokens();
    if !ships(source) {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for three in tokens.windows(3) {
        let texts = [0, 1, 2].map(|at| three[at].text.as_str());
        if texts == [".", "unwrap", "("] {
            let why = "use expect with the reason why it cannot fail, or return the error";
            findings.push(Finding::new(&source.path, three[1].line, "`unwrap()`", why));
        } else if PANICS.contains(&texts[0]) && texts[1] == "!" && texts[2] != "=" {
            let what = format!("`{}!`", texts[0]);
            let why = "exclude the case with a type, or return an error";
            findings.push(Finding::new(&source.path, three[0].line, what, why));
        }
    }
    findings
}

pub fn selects(source: &Source) -> Vec<Finding> {
    let tokens = source.shipped_tokens();
    let mut findings = Vec::new();
    for four in tokens.windows(4) {
        if four[0].text == "select" && four[1].text == "!" && four[3].text != "biased" {
            let why = "without it the order of the branches is random, and the simulator's seed does not control it";
            findings.push(Finding::new(&source.path, four[0].line, "`select!` without `biased;`", why));
        }
    }
    findings
}

pub fn marks(source: &Source) -> Vec<Finding> {
    let mut findings = Vec::new();
    for comment in &source.comments {
        for mark in MARKS {
            if names_no_issue(&comment.text, mark) {
                let why = "untracked marks are forgotten: add the issue as (#number)";
                findings.push(Finding::new(&source.path, comment.line, format!("{mark} without an issue"), why));
            }
        }
    }
    findings
}

pub fn actors(source: &Source) -> Vec<Finding> {
    let mut findings = Vec::new();
    for comment in &source.comments {
        let mut words = comment.text.split(|c: char| !c.is_alphabetic()).map(str::to_lowercase);
        if let Some(word) = words.find(|word| ACTORLESS.contains(&word.as_str())) {
            let why = "name the actor: the client, the leader, the caller";
            findings.push(Finding::new(&source.path, comment.line, format!("`{word}` in a comment"), why));
        }
    }
    findings
}

/// Checks comments and snake-case names. String literals are exempt, because some are etcd's.
pub fn terms(source: &Source) -> Vec<Finding> {
    let comments = source.comments.iter().map(|comment| (comment.line, &comment.text));
    let names = source.tokens.iter().map(|token| (token.line, &token.text));
    let mut findings = Vec::new();
    for (line, text) in comments.chain(names) {
        for word in text.split(|c: char| !c.is_alphabetic()).map(str::to_lowercase) {
            if let Some((_, term)) = INFORMAL.iter().find(|(words, _)| words.contains(&word.as_str())) {
                let why = "standard terms can be guessed and searched for";
                findings.push(Finding::new(&source.path, line, format!("`{word}` instead of {term}"), why));
            }
        }
    }
    findings
}

fn names_no_issue(comment: &str, mark: &str) -> bool {
    let mut rest = comment;
    while let Some(at) = rest.find(mark) {
        let before = rest[..at].chars().next_back();
        let after = &rest[at + mark.len()..];
        let is_word = !before.is_some_and(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric);
        let issue = after.strip_prefix("(#").is_some_and(|number| number.starts_with(|c: char| c.is_ascii_digit()));
        if is_word && !issue {
            return true;
        }
        rest = after;
    }
    false
}

mod tests {
    use super::*;

    fn source(text: &str) -> Source {
        Source::new("node/crates/store/src/wal/log.rs", text)
    }

    #[test]
    fn missing_module_doc_is_found() {
        assert_eq!(opening(&source("use x;\n//! late")).len(), 1);
        assert_eq!(opening(&source("")).len(), 1);
        assert!(opening(&source("#![cfg(madsim)]\n\n//! Why.")).is_empty());
    }

    #[test]
    fn empty_names_are_found() {
        let at = |path: &str| names(&Source::new(path, "")).len();
        assert_eq!(at("node/src/raft/utils.rs"), 1);
        assert_eq!(at("node/src/common/mod.rs"), 1);
        assert_eq!(at("node/src/raft/impl_log.rs"), 1);
        assert_eq!(at("node/src/raft/log/mod.rs"), 0);
    }

    #[test]
    fn ways_to_panic_are_found_outside_tests() {
        let text = "a.unwrap();\ntodo!();\nunreachable!(\"x\");\nb.unwrap_or(1);\nc.expect(\"y\"); // .unwrap()";
        assert_eq!(panics(&source(text)).iter().map(|finding| finding.line).collect::<Vec<_>>(), [1, 2, 3]);
        assert!(panics(&source("#[cfg(test)]\nmod tests { fn f() { a.unwrap() } }")).is_empty());
        assert!(panics(&Source::new("jepsen-style-tests/src/lib.rs", "a.unwrap()")).is_empty());
    }

    #[test]
    fn unbiased_select_is_found() {
        assert_eq!(selects(&source("tokio::select! {\n a = b => {} }")).len(), 1);
        assert!(selects(&source("tokio::select! {\n biased;\n a = b => {} }")).is_empty());
    }

    #[test]
    fn comment_without_an_actor_is_found() {
        let planted = format!("// Closed by {} else.\nlet nobody = 1; // by the leader", ACTORLESS[2]);
        assert_eq!(actors(&source(&planted)).iter().map(|finding| finding.line).collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn informal_word_is_found_in_comments_and_names() {
        let planted = "// Asks the leader.\nlet disk_patience = 1;\nlet task = \"said\"; // a mask";
        assert_eq!(terms(&source(planted)).iter().map(|finding| finding.line).collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn mark_without_an_issue_is_found() {
        let planted = format!("// {}: later\n/* {}(#12): fine */\n// {}S are no mark", MARKS[0], MARKS[1], MARKS[2]);
        assert_eq!(marks(&source(&planted)).iter().map(|finding| finding.line).collect::<Vec<_>>(), [1]);
    }
}

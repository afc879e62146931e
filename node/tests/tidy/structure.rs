//! Limits on what one folder and one struct may hold, jobs that have one place, and file names in texts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::finding::Finding;
use crate::source::{Source, workspace_files};

const FOLDER_ENTRIES_MAX: usize = 20;
const STRUCT_FIELDS_MAX: usize = 20;
/// Endings of the names of structs that only list settings or metrics.
const LISTS: [&str; 6] = ["Settings", "Limits", "Options", "Args", "Metrics", "GaugeValues"];

/// A method, the only file of the server that may call it, and why.
const ONE_CALLER: [(&str, &str, &str); 2] = [
    ("transfer_to", "control/leadership/mod.rs", "two loops would hand leadership back and forth: extend `decide`"),
    ("transfer_leader", "raft/mod.rs", "a transfer that fails must be ended: use `Replica::transfer_to`"),
];
/// Its `transfer_leader` is the message to the target.
const TRANSPORT: &str = "raft/transport/";

/// Methods that read the role of the cluster. In the API, only `route/` may call them.
const ROLE_PREDICATES: [&str; 7] = [
    "check_not_moved",
    "check_primary",
    "check_writable",
    "forwards",
    "forwards_renewals",
    "hides_keys",
    "is_in_doubt",
];

/// Counts the Rust files of each folder, and the subfolders that have some.
pub fn folders(sources: &[Source]) -> Vec<Finding> {
    let mut entries: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for source in sources {
        let mut path = source.path.as_str();
        while let Some((folder, name)) = path.rsplit_once('/') {
            entries.entry(folder).or_default().insert(name);
            path = folder;
        }
    }
    let why = "a reader must find a file by the names of the folders: group them by subject";
    let finding = |(folder, names): (&str, BTreeSet<_>)| {
        Finding::new(folder, 1, format!("{} entries; at most {FOLDER_ENTRIES_MAX}", names.len()), why)
    };
    entries.into_iter().filter(|(_, names)| names.len() > FOLDER_ENTRIES_MAX).map(finding).collect()
}

pub fn structs(source: &Source) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (at, pair) in source.tokens.windows(2).enumerate().filter(|(_, pair)| pair[0].text == "struct") {
        let rest = source.tokens[at..].iter().map(|token| token.text.as_str());
        let body = rest.take_while(|text| !["}", ";"].contains(text) || is_array_length(source, at, text));
        let fields = body.skip_while(|text| *text != "{").filter(|text| *text == ":").count();
        let name = &pair[1].text;
        if fields > STRUCT_FIELDS_MAX && !LISTS.iter().any(|ending| name.ends_with(ending)) {
            let why = "it has several jobs: give each to a component that owns its state";
            let what = format!("`{name}` has {fields} fields; at most {STRUCT_FIELDS_MAX}");
            findings.push(Finding::new(&source.path, pair[0].line, what, why));
        }
    }
    findings
}

/// In a struct with named fields, a semicolon is part of a type such as `[u8; 4]`.
fn is_array_length(source: &Source, struct_at: usize, text: &str) -> bool {
    let first = source.tokens[struct_at..].iter().find(|token| ["{", "(", ";"].contains(&token.text.as_str()));
    text == ";" && first.is_some_and(|token| token.text == "{")
}

pub fn callers(source: &Source) -> Vec<Finding> {
    let Some(inside) = source.in_node().filter(|inside| !inside.starts_with(TRANSPORT)) else { return Vec::new() };
    let (tokens, mut findings) = (source.shipped_tokens(), Vec::new());
    for (method, file, why) in ONE_CALLER {
        let calls =
            tokens.windows(2).filter(|pair| [".", "::"].contains(&pair[0].text.as_str()) && pair[1].text == method);
        let further = calls.skip(usize::from(inside == file));
        findings.extend(further.map(|pair| Finding::new(&source.path, pair[1].line, format!("calls `{method}`"), why)));
    }
    findings
}

pub fn routing(source: &Source) -> Vec<Finding> {
    if !source.in_node().is_some_and(|inside| inside.starts_with("api/") && !inside.starts_with("api/route/")) {
        return Vec::new();
    }
    let tokens = source.shipped_tokens();
    let calls =
        tokens.windows(2).filter(|pair| pair[0].text == "." && ROLE_PREDICATES.contains(&pair[1].text.as_str()));
    let why = "handlers that decide for themselves come to disagree: match on a `Route` of api/route/";
    calls.map(|pair| Finding::new(&source.path, pair[1].line, format!("calls `{}`", pair[1].text), why)).collect()
}

/// Comments and documents name files by the end of their path, such as `wal/mod.rs`.
pub fn file_names(root: &Path, sources: &[Source]) -> Vec<Finding> {
    let pages = workspace_files(root).into_iter().filter(|path| path.ends_with(".md"));
    let pages = pages.map(|path| (fs::read_to_string(root.join(&path)).expect("a page is text"), path));
    let code = sources.iter().filter(|source| !source.path.contains("/tidy/"));
    let texts = pages.chain(code.map(|source| (source.text.clone(), source.path.clone())));
    texts.flat_map(|(text, path)| missing_files(&path, &text, sources)).collect()
}

fn missing_files(path: &str, text: &str, sources: &[Source]) -> Vec<Finding> {
    let exists = |name: &str| {
        let is_end =
            |source: &Source| source.path.strip_suffix(name).is_some_and(|rest| rest.is_empty() || rest.ends_with('/'));
        sources.iter().any(is_end)
    };
    let mut findings = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let words = line.split(|letter: char| !letter.is_alphanumeric() && !"_-/.*".contains(letter));
        let names =
            words.map(|word| word.trim_matches(['.', '/'])).filter(|word| word.ends_with(".rs") && !word.contains('*'));
        for name in names.filter(|name| !name.ends_with("docs.rs") && !exists(name)) {
            findings.push(Finding::new(
                path,
                at + 1,
                format!("names {name}"),
                "no file has that path: update the text",
            ));
        }
    }
    findings
}

mod tests {
    use super::*;

    #[test]
    fn subfolder_counts_as_one_entry() {
        let tree = |files: usize| -> Vec<Source> {
            let paths = (0..files).map(|n| format!("src/f{n}.rs")).chain(["src/a/x.rs".into(), "src/a/y.rs".into()]);
            paths.map(|path| Source::new(&path, "")).collect()
        };
        assert_eq!([19, 20].map(|files| folders(&tree(files)).len()), [0, 1]);
    }

    #[test]
    fn large_struct_is_found_unless_it_lists_settings() {
        let found = |name: &str, fields: usize| {
            let fields: String = (0..fields).map(|n| format!("pub f{n}: std::sync::Arc<[u8; 4]>,")).collect();
            structs(&Source::new("a.rs", &format!("struct Unit; struct {name}<T: Send> {{ {fields} }}"))).len()
        };
        assert_eq!([found("Ops", 20), found("Ops", 21), found("ArchiveSettings", 21)], [0, 1, 0]);
    }

    #[test]
    fn second_caller_of_a_transfer_is_found() {
        let found = |path: &str, calls: usize| callers(&Source::new(path, &"r.transfer_to(x);".repeat(calls))).len();
        let controller = "node/src/control/leadership/mod.rs";
        assert_eq!([found(controller, 1), found(controller, 2), found("node/src/control/space/mod.rs", 1)], [0, 1, 1]);
    }

    #[test]
    fn routing_in_a_handler_is_found() {
        let found = |path| routing(&Source::new(path, "member.check_primary()?;")).len();
        let paths = ["node/src/api/etcd/kv.rs", "node/src/api/route/mod.rs", "node/src/requests/leases.rs"];
        assert_eq!(paths.map(found), [1, 0, 0]);
    }

    #[test]
    fn name_of_a_moved_file_is_found() {
        let sources = [Source::new("node/src/raft/log/mod.rs", "")];
        let found = |text| missing_files("a.md", text, &sources).len();
        assert_eq!(["See `log/mod.rs`.", "(raft/log.rs)", "og/mod.rs"].map(found), [0, 1, 1]);
    }
}

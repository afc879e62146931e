//! Rules for the whole workspace: dependencies between its crates, and no traces of the build machine.

use std::fs;
use std::path::Path;

use crate::finding::Finding;
use crate::paths::named_paths;
use crate::source::{Source, workspace_files};

struct Crate {
    folder: &'static str,
    /// The crates of this workspace that it may use, as named in Rust paths.
    knows: &'static [&'static str],
    why: &'static str,
}

const OURS: [&str; 11] = [
    "holdfast_proto",
    "holdfast_backup",
    "holdfast_base",
    "holdfast_store",
    "holdfast_node",
    "holdfast_client",
    "holdfast_admin",
    "holdfast_testing",
    "holdfast_agent",
    "holdfast_ctl",
    "holdfast_jepsen",
];

/// A crate inside the folder of another one comes before it.
const CRATES: [Crate; 11] = [
    Crate { folder: "proto/", knows: &["holdfast_proto"], why: "the protocol must not depend on its users" },
    Crate {
        folder: "node/crates/backup/",
        knows: &["holdfast_proto", "holdfast_backup"],
        why: "holdfastctl uses it, and must not have to compile the server",
    },
    Crate {
        folder: "node/crates/base/",
        knows: &["holdfast_proto", "holdfast_base"],
        why: "all other crates of the server build on it",
    },
    Crate {
        folder: "node/crates/store/",
        knows: &["holdfast_proto", "holdfast_base", "holdfast_store"],
        why: "the data and its rules must be testable without a running member",
    },
    Crate {
        folder: "node/",
        // `importers.rs` allows the last three only in the folder of the agent.
        knows: &[
            "holdfast_proto",
            "holdfast_backup",
            "holdfast_base",
            "holdfast_store",
            "holdfast_node",
            "holdfast_client",
            "holdfast_admin",
            "holdfast_agent",
        ],
        why: "the server must not depend on the programs that use or test it",
    },
    Crate {
        folder: "client/admin/",
        knows: &["holdfast_proto", "holdfast_client", "holdfast_admin"],
        why: "tools of operators must not have to compile the server",
    },
    Crate {
        folder: "client/testing/",
        knows: &["holdfast_client", "holdfast_testing"],
        why: "tests of applications run an installed server, and must not have to compile one",
    },
    Crate {
        folder: "client/agent/",
        knows: &["holdfast_proto", "holdfast_client", "holdfast_agent"],
        why: "the agent must reach a cluster only through the client, whose failover it offers",
    },
    Crate {
        folder: "client/ctl/",
        knows: &["holdfast_proto", "holdfast_backup", "holdfast_client", "holdfast_admin", "holdfast_ctl"],
        why: "the command line must reach a cluster only as applications can",
    },
    Crate {
        folder: "client/",
        knows: &["holdfast_proto", "holdfast_client"],
        why: "applications must not have to compile the server",
    },
    Crate { folder: "jepsen-style-tests/", knows: &OURS, why: "tests may use all crates" },
];

fn crate_of(path: &str) -> Option<&'static Crate> {
    CRATES.iter().find(|one| path.starts_with(one.folder))
}

/// Includes test code: a test that needs another crate belongs in `jepsen-style-tests`.
pub fn crates_in_code(source: &Source) -> Vec<Finding> {
    let Some(own) = crate_of(&source.path) else { return Vec::new() };
    let mut findings = Vec::new();
    for named in named_paths(source) {
        let head = named.segments[0].as_str();
        if OURS.contains(&head) && !own.knows.contains(&head) {
            findings.push(Finding::new(&source.path, named.line, format!("`{head}` is named here"), own.why));
        }
    }
    findings
}

pub fn crates_in_manifests(root: &Path) -> Vec<Finding> {
    let mut findings = Vec::new();
    for one in &CRATES {
        let path = format!("{}Cargo.toml", one.folder);
        let text = fs::read_to_string(root.join(&path)).expect("each crate has a manifest");
        findings.extend(forbidden_dependencies(one, &path, &text));
    }
    findings
}

fn forbidden_dependencies(one: &Crate, path: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let name = line.split(['.', '=', ' ']).next().unwrap_or("").replace('-', "_");
        if OURS.contains(&name.as_str()) && !one.knows.contains(&name.as_str()) {
            findings.push(Finding::new(path, at + 1, format!("depends on `{name}`"), one.why));
        }
    }
    findings
}

/// Folders that exist on one machine only. Split in two, so that this file does not match itself.
const FOLDERS: [&str; 4] =
    [concat!("/wo", "rk/"), concat!("/ro", "ot/"), concat!("/ho", "me/"), concat!("/Us", "ers/")];

/// Package registries. Which mirror is used is a setting of the build machine.
const HOSTS: [&str; 6] = [
    concat!("crates", ".io"),
    concat!("pypi", ".org"),
    concat!("files.python", "hosted.org"),
    concat!("registry.npm", "js.org"),
    concat!("proxy.go", "lang.org"),
    concat!("deb.deb", "ian.org"),
];

/// The source of a package in the lock file, regardless of the mirror used.
const PUBLIC_INDEX: &str = concat!("source = \"registry+https://github.com/rust-lang/crates", ".io-index\"");

pub fn machine_traces(root: &Path) -> Vec<Finding> {
    let mut findings = Vec::new();
    for path in workspace_files(root) {
        // Skips binary files.
        let Ok(text) = fs::read_to_string(root.join(&path)) else { continue };
        findings.extend(traces(&path, &text));
    }
    findings
}

fn traces(path: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (at, line) in text.lines().enumerate() {
        if path == "Cargo.lock" {
            if line.starts_with("source = ") && line != PUBLIC_INDEX {
                let why = "the project must build on any machine: use dependencies from the public index";
                findings.push(Finding::new(path, at + 1, line, why));
            }
            continue;
        }
        for folder in FOLDERS.iter().filter(|folder| names_folder(line, folder)) {
            let why = "the path exists only on one machine: use a path relative to the repository";
            findings.push(Finding::new(path, at + 1, format!("names {folder}"), why));
        }
        for host in HOSTS.iter().filter(|host| line.contains(*host)) {
            let why = "the package registry is a setting of the build machine";
            findings.push(Finding::new(path, at + 1, format!("names {host}"), why));
        }
    }
    findings
}

/// Whether a line contains the folder at the start of a path, not inside a longer one.
fn names_folder(line: &str, folder: &str) -> bool {
    line.match_indices(folder).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        !before.is_some_and(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '}' | ')' | '*'))
    })
}

mod tests {
    use super::*;

    #[test]
    fn forbidden_crate_in_code_is_reported() {
        let found = |path: &str, text: &str| crates_in_code(&Source::new(path, text)).len();
        assert_eq!(found("client/src/lib.rs", "use holdfast_base::types::Revision;"), 1);
        assert_eq!(found("node/src/api/etcd/kv.rs", "fn f(x: holdfast_ctl::Session) {}"), 1);
        assert_eq!(found("node/src/api/etcd/kv.rs", "use holdfast_proto::log;"), 0);
        assert_eq!(found("jepsen-style-tests/src/lib.rs", "use holdfast_node::x; use holdfast_client::y;"), 0);
    }

    #[test]
    fn forbidden_crate_in_manifest_is_reported() {
        let client = crate_of("client/").expect("listed");
        let text = "[dependencies]\nholdfast-proto.workspace = true\nholdfast-node = { path = \"../node\" }\n";
        let found = forbidden_dependencies(client, "client/Cargo.toml", text);
        assert_eq!(found.iter().map(|finding| finding.line).collect::<Vec<_>>(), [3]);
    }

    #[test]
    fn traces_of_a_machine_are_found() {
        for planted in FOLDERS.iter().map(|folder| format!("cd {folder}me")).chain(HOSTS.map(String::from)) {
            assert_eq!(traces("A.md", &format!("fine\n{planted}\n")).len(), 1, "{planted}");
        }
        let longer = format!("src{}x and https://a.example{}y", FOLDERS[0], FOLDERS[2]);
        assert!(traces("A.md", &longer).is_empty());
    }

    #[test]
    fn lock_file_that_names_a_mirror_is_found() {
        assert!(traces("Cargo.lock", PUBLIC_INDEX).is_empty());
        assert_eq!(traces("Cargo.lock", "source = \"registry+https://mirror.example/index\"").len(), 1);
    }
}

//! Project conventions that are checked automatically. Each rule is in a table with its reason, which is printed with
//! every finding.
//!
//! ```text
//! layers     a module of the node imports only lower layers
//! importers  which external crate may be used where
//! simulator_cfg  where cfg(madsim) is allowed
//! marks      planted bugs and rare code paths: one syntax, and each name is used
//! tasks      which tasks may run without supervision
//! error_texts  no comparison of the text of an error; etcd's texts are in one table
//! lengths    maximum length of files, functions and lines
//! structure  maximum size of folders and structs; one caller of a leadership transfer; file names in texts
//! wording    meaningless names, informal words, panics, to-do marks without an issue, unbiased selects
//! compatibility  the claims of docs/reference/compatibility.md, and their tests
//! short_suite  the tests that `make test` selects by name exist
//! workspace  dependencies between the crates; no traces of the build machine
//! doc_links  links to the documents lead to a page and a heading
//! log_links  warnings and errors that a runbook explains have a link to it
//! ```
//!
//! The test below applies the rules to the workspace; the tests in each file check that a violation is found.
//! `HOLDFAST_WORKSPACE=<folder>` applies the rules to another checkout.

// The banned functions are only banned in the node; this reads the checkout.
#![allow(clippy::disallowed_methods)]

mod compatibility;
mod doc_links;
mod error_texts;
mod finding;
mod importers;
mod layers;
mod lengths;
mod lexer;
mod log_links;
mod marks;
mod paths;
mod short_suite;
mod simulator_cfg;
mod source;
mod structure;
mod tasks;
mod wording;
mod workspace;

use finding::{Finding, report};
use source::{Source, load, workspace_root};

/// Rules that need only one file at a time.
const FILE_RULES: &[fn(&Source) -> Vec<Finding>] = &[
    layers::check,
    importers::check,
    simulator_cfg::check,
    tasks::check,
    error_texts::check,
    structure::structs,
    structure::callers,
    structure::routing,
    lengths::files,
    lengths::functions,
    lengths::lines,
    wording::opening,
    wording::names,
    wording::panics,
    wording::selects,
    wording::marks,
    wording::terms,
    wording::actors,
    workspace::crates_in_code,
];

/// One test for all rules, because nextest would lex the workspace again for each test.
#[test]
fn workspace_follows_all_rules() {
    let root = workspace_root();
    let sources = load(&root);
    assert!(sources.len() > 20, "the workspace was not found: {} files", sources.len());
    let of_files = FILE_RULES.iter().flat_map(|rule| sources.iter().flat_map(rule));
    let of_workspace = [
        marks::check(&sources),
        marks::default_features(&root),
        workspace::crates_in_manifests(&root),
        workspace::machine_traces(&root),
        structure::folders(&sources),
        structure::file_names(&root, &sources),
        doc_links::check(&root),
        log_links::check(&root, &sources),
        compatibility::check(&root, &sources),
        short_suite::check(&root, &sources),
    ];
    report(of_files.chain(of_workspace.into_iter().flatten()).collect());
}

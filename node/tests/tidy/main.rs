//! Project conventions that are checked automatically. Each rule is in a table with its reason, which is printed with
//! every finding.
//!
//! ```text
//! layers     a module of the node imports only lower layers
//! importers  which external crate may be used where
//! simulator_cfg  where cfg(madsim) is allowed
//! marks      planted bugs and rare code paths: one syntax, and each name is used
//! tasks      which tasks may run without supervision
//! lengths    maximum length of files, functions and lines
//! wording    meaningless names, informal words, panics, to-do marks without an issue, unbiased selects
//! compatibility  the claims of docs/COMPATIBILITY.md, and their tests
//! workspace  dependencies between the crates; no traces of the build machine
//! anchors    links to sections of the operator's pages
//! log_links  warnings and errors explained there have a link to it
//! ```
//!
//! The tests below apply the rules to the workspace; the tests in each file check that a violation is found.
//! `HOLDFAST_WORKSPACE=<folder>` applies the rules to another checkout.

// The banned functions are only banned in the node; this reads the checkout.
#![allow(clippy::disallowed_methods)]

mod anchors;
mod compatibility;
mod finding;
mod importers;
mod layers;
mod lengths;
mod lexer;
mod log_links;
mod marks;
mod paths;
mod simulator_cfg;
mod source;
mod tasks;
mod wording;
mod workspace;

use finding::{Finding, report};
use source::{Source, load, workspace_root};

fn over_all_files(rule: fn(&Source) -> Vec<Finding>) {
    let sources = load(&workspace_root());
    assert!(sources.len() > 20, "the workspace was not found: {} files", sources.len());
    report(sources.iter().flat_map(rule).collect());
}

#[test]
fn module_imports_lower_layers_only() {
    over_all_files(layers::check);
}

#[test]
fn external_crates_are_only_in_allowed_files() {
    over_all_files(importers::check);
}

#[test]
fn simulator_cfg_is_only_in_allowed_files() {
    over_all_files(simulator_cfg::check);
}

#[test]
fn mutants_and_probes_match_their_lists() {
    let root = workspace_root();
    report(marks::check(&load(&root)));
    report(marks::default_features(&root));
}

#[test]
fn long_lived_tasks_are_supervised() {
    over_all_files(tasks::check);
}

#[test]
fn files_are_within_length_limit() {
    over_all_files(lengths::files);
}

#[test]
fn functions_are_within_length_limit() {
    over_all_files(lengths::functions);
}

#[test]
fn lines_are_within_width_limit() {
    over_all_files(lengths::lines);
}

#[test]
fn files_begin_with_module_doc() {
    over_all_files(wording::opening);
}

#[test]
fn file_names_are_meaningful() {
    over_all_files(wording::names);
}

#[test]
fn released_code_has_no_banned_panics() {
    over_all_files(wording::panics);
}

#[test]
fn select_is_biased() {
    over_all_files(wording::selects);
}

#[test]
fn mark_names_its_issue() {
    over_all_files(wording::marks);
}

#[test]
fn comments_and_names_use_standard_terms() {
    over_all_files(wording::terms);
}

#[test]
fn comments_name_the_actor() {
    over_all_files(wording::actors);
}

#[test]
fn crates_have_only_allowed_dependencies() {
    over_all_files(workspace::crates_in_code);
    report(workspace::crates_in_manifests(&workspace_root()));
}

#[test]
fn workspace_has_no_build_machine_traces() {
    report(workspace::machine_traces(&workspace_root()));
}

#[test]
fn links_to_operations_lead_to_headings() {
    let root = workspace_root();
    report(anchors::check(&root, &load(&root)));
}

#[test]
fn explained_log_lines_lead_to_operations() {
    let root = workspace_root();
    report(log_links::check(&root, &load(&root)));
}

#[test]
fn compatibility_claims_name_existing_tests() {
    let root = workspace_root();
    report(compatibility::check(&root, &load(&root)));
}

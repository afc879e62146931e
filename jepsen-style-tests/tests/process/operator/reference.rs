//! Generates the reference pages of flags and commands from `--help`. `make reference` rewrites them.

use std::path::Path;

use holdfast_jepsen::testbed::process::{WAIT_TIMEOUT, holdfast_bin, holdfastctl_bin, run};

const GENERATED: &str = "<!-- Generated from --help by `make reference`. -->";
/// Listed only for the program, not again for each command.
const GLOBAL_OPTIONS: &str = "Global options:";

fn help(program: &Path, path: &[&str]) -> String {
    let words: Vec<String> = path[1..].iter().chain(&["--help"]).map(|word| (*word).to_owned()).collect();
    let ran = run(program, &words, "", WAIT_TIMEOUT);
    assert_eq!(ran.code, Some(0), "{path:?}: {}", ran.combined_output());
    ran.out()
}

/// The terms of a section and their descriptions. clap prints a description after its term, or indented below it.
fn entries(section: &str) -> Vec<(&str, String)> {
    let mut entries: Vec<(&str, String)> = Vec::new();
    for line in section.lines().filter(|line| !line.trim().is_empty()) {
        match entries.last_mut().filter(|_| line.starts_with("        ")) {
            Some((_, description)) => *description = format!("{description} {}", line.trim()),
            None => {
                let (term, description) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
                entries.push((term, description.to_owned()));
            }
        }
    }
    entries.retain(|(term, _)| !["help", "-h, --help"].contains(term));
    entries
}

/// Splits a help text before each line that is not indented and follows an empty one.
fn sections(help: &str) -> Vec<String> {
    let mut sections: Vec<String> = Vec::new();
    for paragraph in help.trim_end().split("\n\n") {
        match sections.last_mut().filter(|_| paragraph.starts_with(' ')) {
            Some(section) => *section = format!("{section}\n\n{paragraph}"),
            None => sections.push(paragraph.to_owned()),
        }
    }
    sections
}

/// Returns the help text in Markdown, and the subcommands that it lists.
fn to_markdown(help: &str, is_of_program: bool) -> (String, Vec<String>) {
    let (mut page, mut subcommands) = (String::new(), Vec::new());
    for section in sections(help) {
        let (heading, body) = section.split_once('\n').unwrap_or((&section, ""));
        let is_list = heading.ends_with(':') && body.starts_with(' ');
        if heading == "Examples:" {
            page += &format!("\n```sh\n{}\n```\n", body.lines().map(str::trim).collect::<Vec<_>>().join("\n"));
        } else if !is_list && (section.starts_with("Usage:") || section.contains("\n ")) {
            page += &format!("\n```text\n{}\n```\n", section.trim_start_matches("Usage: "));
        } else if !is_list {
            page += &format!("\n{}\n", section.replace('<', "\\<"));
        } else if (is_of_program || heading != GLOBAL_OPTIONS) && !entries(body).is_empty() {
            page += &format!("\n| {} | |\n|---|---|\n", heading.trim_end_matches(':'));
            for (term, description) in entries(body) {
                let cells = [format!("`{term}`"), description.trim().replace('<', "\\<").replace('*', "\\*")];
                page += &format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "));
                subcommands.extend(term.starts_with(char::is_alphabetic).then(|| term.to_owned()));
            }
        }
    }
    (page, subcommands)
}

fn describe(program: &Path, path: &[&str]) -> String {
    let heading = format!("\n{} {}\n", "#".repeat(path.len() + 1), path.join(" "));
    if path == ["holdfast", "serve"] {
        return heading + "\nRuns one member of a cluster. See [Flags](flags.md).\n";
    }
    let (text, subcommands) = to_markdown(&help(program, path), path.len() == 1);
    subcommands.iter().fold(heading + &text, |page, name| page + &describe(program, &[path, &[name]].concat()))
}

fn check(name: &str, page: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&file, page).unwrap();
    }
    assert!(std::fs::read_to_string(file).unwrap() == page, "{name} is outdated: run `make reference`");
}

#[test]
fn reference_page_lists_all_flags() {
    let (text, _) = to_markdown(&help(&holdfast_bin(), &["holdfast", "serve"]), false);
    check("flags.md", &format!("# Flags\n\n{GENERATED}\n{text}"));
}

#[test]
fn reference_page_lists_all_commands() {
    let (client, server) = (describe(&holdfastctl_bin(), &["holdfastctl"]), describe(&holdfast_bin(), &["holdfast"]));
    check("commands.md", &format!("# Commands\n\n{GENERATED}\n{client}{server}"));
}

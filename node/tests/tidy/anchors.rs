//! Links to sections of `docs/OPERATIONS.md`, as log lines and errors have them: the heading must exist.

use std::collections::BTreeSet;
use std::path::Path;

use crate::finding::Finding;
use crate::source::{Source, workspace_files};

const PAGE: &str = "docs/OPERATIONS.md";
/// Written in halves, so that this file does not find itself.
const LINK: &str = concat!("OPERATIONS", ".md#");
const LINK_IN_PAGE: &str = "](#";
const WHY: &str = "an operator follows the link during an outage: correct it, or add the heading";

pub fn check(root: &Path, sources: &[Source]) -> Vec<Finding> {
    let page = std::fs::read_to_string(root.join(PAGE)).expect("the page is there");
    let anchors = anchors_of(&page);
    let mut findings = check_text(PAGE, &page, LINK_IN_PAGE, &anchors);
    for source in sources {
        findings.extend(check_text(&source.path, &source.text, LINK, &anchors));
    }
    for path in workspace_files(root).iter().filter(|path| path.ends_with(".md")) {
        let text = std::fs::read_to_string(root.join(path)).expect("a listed file can be read");
        findings.extend(check_text(path, &text, LINK, &anchors));
    }
    findings
}

/// The anchors of all headings, as GitHub makes them: lower case, hyphens for spaces, no punctuation.
fn anchors_of(page: &str) -> BTreeSet<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    headings
        .map(|line| {
            let heading = line.trim_start_matches('#').trim().to_lowercase();
            heading.chars().filter(|c| is_in_anchor(*c) || *c == ' ').collect::<String>().replace(' ', "-")
        })
        .collect()
}

fn is_in_anchor(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '-' | '_')
}

fn check_text(path: &str, text: &str, link: &str, anchors: &BTreeSet<String>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in text.lines().enumerate() {
        for rest in line.split(link).skip(1) {
            let anchor: String = rest.chars().take_while(|c| is_in_anchor(*c)).collect();
            if !anchors.contains(&anchor) {
                findings.push(Finding::new(path, number + 1, format!("{PAGE} has no heading for #{anchor}"), WHY));
            }
        }
    }
    findings
}

mod tests {
    use super::*;

    #[test]
    fn link_without_a_heading_is_found() {
        let anchors = anchors_of("# Operations\n\n## Exit code 70\n\n### curl, and more\n");
        let found = |text: &str| check_text("a.rs", text, LINK, &anchors).len();
        assert_eq!(found(&format!("doc = \"docs/{LINK}exit-code-70\"")), 0);
        assert_eq!(found(&format!("docs/{LINK}curl-and-more)")), 0);
        assert_eq!(found(&format!("fine\ndocs/{LINK}exit-code-7")), 1);
    }
}

//! Links to sections of the operator's pages, as log lines, errors and alerts have them: the heading must exist.

use std::collections::BTreeSet;
use std::path::Path;

use crate::finding::Finding;
use crate::source::{Source, workspace_files};

const PAGES: [&str; 8] = [
    "OPERATIONS.md",
    "OVERLOAD.md",
    "BACKUP.md",
    "ZONES.md",
    "MONITORING.md",
    "UPGRADES.md",
    "GAMEDAY.md",
    "INSTALL.md",
];
const LINK_IN_PAGE: &str = "](#";
const WHY: &str = "an operator follows the link during an outage: correct it, or add the heading";

pub fn check(root: &Path, sources: &[Source]) -> Vec<Finding> {
    let read = |path: &str| std::fs::read_to_string(root.join(path)).expect("a listed file can be read");
    let files = workspace_files(root).into_iter().filter(|path| path.ends_with(".md") || path.ends_with(".yaml"));
    let mut texts: Vec<(String, String)> = files.map(|path| (path.clone(), read(&path))).collect();
    texts.extend(sources.iter().map(|source| (source.path.clone(), source.text.clone())));
    let mut findings = Vec::new();
    for name in PAGES {
        let (path, link) = (format!("docs/{name}"), format!("{name}#"));
        let page = read(&path);
        let anchors = anchors_of(&page);
        findings.extend(check_text(&path, &page, LINK_IN_PAGE, &anchors));
        findings.extend(texts.iter().flat_map(|(path, text)| check_text(path, text, &link, &anchors)));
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
                findings.push(Finding::new(path, number + 1, format!("no heading for {link}{anchor}"), WHY));
            }
        }
    }
    findings
}

mod tests {
    use super::*;

    const LINK: &str = "PAGE.md#";

    #[test]
    fn link_without_a_heading_is_found() {
        let anchors = anchors_of("# Operations\n\n## Exit code 70\n\n### curl, and more\n");
        let found = |text: &str| check_text("a.rs", text, LINK, &anchors).len();
        assert_eq!(found(&format!("doc = \"docs/{LINK}exit-code-70\"")), 0);
        assert_eq!(found(&format!("docs/{LINK}curl-and-more)")), 0);
        assert_eq!(found(&format!("fine\ndocs/{LINK}exit-code-7")), 1);
    }
}

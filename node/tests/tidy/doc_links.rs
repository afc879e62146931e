//! Links to the documents, as pages, log lines, errors and alerts have them: the file and the heading must exist.

use std::path::Path;

use crate::finding::Finding;
use crate::source::workspace_files;

const THIS_FILE: &str = "node/tests/tidy/doc_links.rs";
const WHY: &str = "an operator follows the link during an outage: correct it, or add the page or the heading";

pub fn check(root: &Path) -> Vec<Finding> {
    let mut findings = Vec::new();
    for path in workspace_files(root).into_iter().filter(|path| path != THIS_FILE) {
        let Ok(text) = std::fs::read_to_string(root.join(&path)) else { continue };
        for (number, line) in text.lines().enumerate() {
            let broken = links(&path, line).into_iter().filter(|link| !exists(root, link));
            findings.extend(broken.map(|link| Finding::new(&path, number + 1, format!("there is no {link}"), WHY)));
        }
    }
    findings
}

/// The links in a line of the file `path`, relative to the root: each `docs/….md`, and Markdown's local links.
fn links(path: &str, line: &str) -> Vec<String> {
    let is_in_link = |c: char| c.is_alphanumeric() || "-_./#".contains(c);
    let pages = line.split(|c| !is_in_link(c)).filter(|word| word.starts_with("docs/") && word.contains(".md"));
    let mut links: Vec<String> = pages.map(|page| page.trim_end_matches('.').to_owned()).collect();
    if path.ends_with(".md") {
        let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        links.extend(targets.filter(|target| !target.contains("://")).map(|target| match target.starts_with('#') {
            true => format!("{path}{target}"),
            false => Path::new(path).with_file_name(target).display().to_string(),
        }));
    }
    links
}

fn exists(root: &Path, link: &str) -> bool {
    let Some((file, anchor)) = link.split_once('#') else { return root.join(link).exists() };
    has_heading(&std::fs::read_to_string(root.join(file)).unwrap_or_default(), anchor)
}

fn has_heading(page: &str, anchor: &str) -> bool {
    page.lines().filter(|line| line.starts_with('#')).any(|heading| anchor_of(heading) == anchor)
}

/// As GitHub and mdBook make it: lower case, hyphens for spaces, no punctuation.
fn anchor_of(heading: &str) -> String {
    let heading = heading.trim_start_matches('#').trim().to_lowercase();
    heading.chars().filter(|c| c.is_alphanumeric() || "-_ ".contains(*c)).collect::<String>().replace(' ', "-")
}

mod tests {
    use super::*;

    #[test]
    fn links_of_code_and_pages_are_found() {
        assert_eq!(links("a.rs", "doc = \"docs/a/b.md#c-7\"; see docs/d.md."), ["docs/a/b.md#c-7", "docs/d.md"]);
        let line = "[b](../b.md#c), [d](#d), [e](https://example.com/e.md)";
        assert_eq!(links("docs/x/a.md", line), ["docs/x/../b.md#c", "docs/x/a.md#d"]);
    }

    #[test]
    fn anchor_needs_its_heading() {
        let page = "# Exit code 70\n\n### curl, and more\n";
        let found = ["exit-code-70", "curl-and-more", "exit-code-7"].map(|anchor| has_heading(page, anchor));
        assert_eq!(found, [true, true, false]);
    }
}

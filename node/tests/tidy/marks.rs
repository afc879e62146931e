//! Markers in the node for the simulator: planted bugs (`env/mutants.rs`) and rare code paths (`env/probe.rs`).

use std::collections::BTreeSet;
use std::path::Path;

use crate::finding::Finding;
use crate::lexer::{LITERAL, Token};
use crate::source::Source;

/// A kind of marker: the file that lists the names, and the macro that uses them.
struct Kind {
    catalogue: &'static str,
    list: &'static str,
    macro_name: &'static str,
    why: &'static str,
}

const KINDS: [Kind; 2] = [
    Kind {
        catalogue: "node/crates/base/src/env/mutants.rs",
        list: "mutants",
        macro_name: "mutant_active",
        why: "write mutant_active!(Name), so that a search finds every mutant, and use every name of the list",
    },
    Kind {
        catalogue: "node/crates/base/src/env/probe.rs",
        list: "probes",
        macro_name: "sometimes",
        why: "write sometimes!(Name), and use every name of the list: otherwise the report of paths that were never \
              reached is wrong",
    },
];

/// Connects the agent's planted bugs to the list, because the agent's crate does not depend on the server's.
const AGENT_MUTANTS: &str = "jepsen-style-tests/src/testbed/sim/agent.rs";

const FEATURE_WHY: &str =
    "mutants is the only build feature, and only env/mutants.rs may use it: builds must not differ";

pub fn check(sources: &[Source]) -> Vec<Finding> {
    let mut findings: Vec<Finding> = sources.iter().flat_map(features).collect();
    for kind in &KINDS {
        let Some(catalogue) = sources.iter().find(|source| source.path == kind.catalogue) else {
            findings.push(Finding::new(kind.catalogue, 1, "is gone", kind.why));
            continue;
        };
        let mut placed = BTreeSet::new();
        let may_have_markers = |source: &&Source| source.in_node().is_some() || source.path == AGENT_MUTANTS;
        let others = sources.iter().filter(may_have_markers).filter(|source| source.path != kind.catalogue);
        for source in others {
            findings.extend(check_uses(source, kind, &mut placed));
        }
        for (name, line) in listed(&catalogue.tokens, kind.list).into_iter().filter(|(name, _)| !placed.contains(name))
        {
            findings.push(Finding::new(kind.catalogue, line, format!("`{name}` is not used"), kind.why));
        }
    }
    findings
}

/// The names in `mutants! { Name "..." ... }`.
fn listed(tokens: &[Token], list: &str) -> Vec<(String, usize)> {
    let starts = tokens.windows(3).position(|three| [list, "!", "{"] == [0, 1, 2].map(|at| three[at].text.as_str()));
    let inside = starts.map_or(&[][..], |at| &tokens[at + 3..]);
    let inside = inside.split(|token| token.text == "}").next().unwrap_or(&[]);
    let names = inside.windows(2).filter(|two| two[0].is_word() && two[1].text == LITERAL);
    names.map(|two| (two[0].text.clone(), two[0].line)).collect()
}

fn check_uses(source: &Source, kind: &Kind, placed: &mut BTreeSet<String>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let tokens = &source.tokens;
    for (at, token) in tokens.iter().enumerate().filter(|(_, token)| token.text == kind.macro_name) {
        let after: Vec<&str> = tokens[at + 1..].iter().take(4).map(|token| token.text.as_str()).collect();
        match after.as_slice() {
            ["!", "(", name, ")"] => {
                placed.insert((*name).to_owned());
            }
            // An import of the macro.
            ["}" | "," | ";", ..] => {}
            _ => findings.push(Finding::new(
                &source.path,
                token.line,
                format!("`{}` in another form", kind.macro_name),
                kind.why,
            )),
        }
    }
    findings
}

/// Finds `cfg(feature = ...)` in the node.
fn features(source: &Source) -> Vec<Finding> {
    if source.in_node().is_none() || source.path == KINDS[0].catalogue {
        return Vec::new();
    }
    let requested = source
        .tokens
        .windows(3)
        .filter(|three| three[0].text == "feature" && three[1].text == "=" && three[2].text == LITERAL);
    requested.map(|three| Finding::new(&source.path, three[0].line, "uses a build feature", FEATURE_WHY)).collect()
}

/// Finds default features: they would be part of releases.
pub fn default_features(root: &Path) -> Vec<Finding> {
    let path = "node/Cargo.toml";
    let manifest = std::fs::read_to_string(root.join(path)).expect("the node has a manifest");
    let lines = manifest.lines().enumerate().filter(|(_, line)| line.starts_with("default"));
    lines.map(|(at, _)| Finding::new(path, at + 1, "features by default", FEATURE_WHY)).collect()
}

mod tests {
    use super::*;

    fn found(site: &str) -> Vec<String> {
        let sources = [
            Source::new(KINDS[0].catalogue, "mutants! { A \"a\" \"b\" \"c\" B \"\" \"\" \"\" }"),
            Source::new(KINDS[1].catalogue, "probes! { P \"p\" }"),
            Source::new("node/crates/store/src/wal/log.rs", site),
        ];
        check(&sources)
            .into_iter()
            .map(|finding| format!("{}:{} {}", finding.path, finding.line, finding.what))
            .collect()
    }

    #[test]
    fn unused_markers_and_other_forms_are_reported() {
        let good =
            "use crate::env::{mutant_active, sometimes};\nif mutant_active!(A) || mutant_active!(B) { sometimes!(P); }";
        assert_eq!(found(good), [""; 0]);
        assert_eq!(
            found("mutant_active!(A); sometimes!(P)"),
            ["node/crates/base/src/env/mutants.rs:1 `B` is not used"]
        );
        let other = "mutant_active!(A); mutant_active!(B); sometimes!(P);\nlet f = mutant_active(Mutant::A);";
        assert_eq!(found(other), ["node/crates/store/src/wal/log.rs:2 `mutant_active` in another form"]);
    }

    #[test]
    fn build_feature_is_found() {
        let requested = "#[cfg(feature = \"fast\")]\nmutant_active!(A); mutant_active!(B); sometimes!(P);";
        assert_eq!(found(requested), ["node/crates/store/src/wal/log.rs:1 uses a build feature"]);
    }
}

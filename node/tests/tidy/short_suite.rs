//! `.config/nextest.toml` names the process tests of `make test`. These tests must exist.

use std::collections::BTreeSet;
use std::path::Path;

use crate::compatibility::tests_of;
use crate::finding::Finding;
use crate::source::Source;

const FILE: &str = ".config/nextest.toml";
const WHY: &str = "nextest ignores an unknown name, so `make test` would silently lose a feature: correct the name";

pub fn check(root: &Path, sources: &[Source]) -> Vec<Finding> {
    check_names(&std::fs::read_to_string(root.join(FILE)).expect("the file is there"), &tests_of(sources))
}

/// The names are the alternatives of the pattern that begins with `(?x)`.
fn check_names(config: &str, tests: &BTreeSet<String>) -> Vec<Finding> {
    let lines = config.lines().enumerate().skip_while(|(_, line)| !line.contains("(?x)")).skip(1);
    let lines: Vec<_> = lines.take_while(|(_, line)| !line.starts_with(')')).collect();
    assert!(!lines.is_empty(), "{FILE} has no list of tests");
    let names = lines.into_iter().flat_map(|(number, line)| line.split([' ', '|']).map(move |name| (number, name)));
    let unknown = names.filter(|(_, name)| !name.is_empty() && !tests.contains(*name));
    unknown.map(|(number, name)| Finding::new(FILE, number + 1, format!("there is no test `{name}`"), WHY)).collect()
}

mod tests {
    use super::*;

    #[test]
    fn renamed_test_of_the_short_suite_is_reported() {
        let config = "test(/(?x)::(\n    kept | held\n    | lost\n)$/)\nother";
        let findings = check_names(config, &["kept", "held"].map(str::to_owned).into());
        assert_eq!(findings.iter().map(|finding| finding.line).collect::<Vec<_>>(), [3]);
    }
}

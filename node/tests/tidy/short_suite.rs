//! `.config/nextest.toml` names the process tests of `make test` and `make test-slow`. These tests must exist.

use std::collections::BTreeSet;
use std::path::Path;

use crate::compatibility::tests_of;
use crate::finding::Finding;
use crate::source::Source;

const FILE: &str = ".config/nextest.toml";
const WHY: &str = "nextest ignores an unknown name, so a test would silently move to another suite: correct the name";

pub fn check(root: &Path, sources: &[Source]) -> Vec<Finding> {
    check_names(&std::fs::read_to_string(root.join(FILE)).expect("the file is there"), &tests_of(sources))
}

/// The names are the alternatives of the patterns that begin with `(?x)`.
fn check_names(config: &str, tests: &BTreeSet<String>) -> Vec<Finding> {
    let (mut lines, mut is_in_list) = (Vec::new(), false);
    for (number, line) in config.lines().enumerate() {
        is_in_list &= !line.starts_with(')');
        lines.extend(is_in_list.then_some((number, line)));
        is_in_list |= line.contains("(?x)");
    }
    assert!(!lines.is_empty(), "{FILE} has no list of tests");
    let names = lines.into_iter().flat_map(|(number, line)| line.split([' ', '|']).map(move |name| (number, name)));
    let unknown = names.filter(|(_, name)| !name.is_empty() && !tests.contains(*name));
    unknown.map(|(number, name)| Finding::new(FILE, number + 1, format!("there is no test `{name}`"), WHY)).collect()
}

mod tests {
    use super::*;

    #[test]
    fn renamed_test_of_the_short_suite_is_reported() {
        let config = "test(/(?x)::(\n    kept | held\n    | lost\n)$/)\nother\n(?x)(\n    gone\n)";
        let findings = check_names(config, &["kept", "held"].map(str::to_owned).into());
        assert_eq!(findings.iter().map(|finding| finding.line).collect::<Vec<_>>(), [3, 7]);
    }
}

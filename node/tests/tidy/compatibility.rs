//! `docs/reference/compatibility.md` names a test for each compatibility claim. These tests must exist, and
//! those of a row with "same" or "better" must run beside etcd 3.7.

use std::collections::BTreeSet;
use std::path::Path;

use crate::finding::Finding;
use crate::source::{Source, workspace_files};

const PAGE: &str = "docs/reference/compatibility.md";
const WHY: &str = "a claim without a test may be false: name its test, or set the status to missing";
const WHY_COMPARED: &str = "only a comparison shows \"same\" or \"better\": name one, or set the status to supported";

/// Heading of the column with the tests.
const COLUMN: &str = "test";
/// Statuses that compare with etcd 3.7.
const COMPARING_STATUSES: [&str; 2] = ["same", "better"];

/// The Rust tests that pass beside etcd 3.7: the random comparison and the access table.
const COMPARING_RUST_TESTS: [&str; 4] = [
    "holdfast_answers_as_etcd_does",
    "holdfast_answers_users_as_etcd_does",
    "access_table_holds_for_tokens",
    "access_table_holds_for_certificates",
];
/// A Go test runs beside etcd 3.7 if that etcd's answers are recorded here, as `<test>.txt`.
const GO_ANSWERS: &str = "jepsen-style-tests/compat/go/etcd/clientv3/testdata/";

pub fn check(root: &Path, sources: &[Source]) -> Vec<Finding> {
    let page = std::fs::read_to_string(root.join(PAGE)).expect("the page is there");
    let mut tests = tests_of(sources);
    let files = workspace_files(root);
    for path in files.iter().filter(|path| path.ends_with("_test.go")) {
        tests.extend(go_tests(&std::fs::read_to_string(root.join(path)).expect("a listed file can be read")));
    }
    check_page(&page, &tests, &comparing_tests(&files))
}

/// The tests that run beside etcd 3.7.
fn comparing_tests(files: &[String]) -> BTreeSet<&str> {
    let recorded = files.iter().filter_map(|path| path.strip_prefix(GO_ANSWERS)?.strip_suffix(".txt"));
    recorded.chain(COMPARING_RUST_TESTS).collect()
}

fn go_tests(text: &str) -> impl Iterator<Item = String> {
    let signatures = text.lines().filter_map(|line| line.strip_prefix("func Test"));
    signatures.filter_map(|line| line.split_once('(')).map(|(name, _)| format!("Test{name}"))
}

/// The names of all test functions.
pub fn tests_of(sources: &[Source]) -> BTreeSet<String> {
    let mut tests = BTreeSet::new();
    for source in sources {
        let mut is_test = false;
        for line in source.text.lines().map(str::trim) {
            if line.starts_with("#[test]") || line.starts_with("#[tokio::test") {
                is_test = true;
            } else if let Some((_, rest)) = line.split_once("fn ").filter(|_| is_test) {
                tests.extend(rest.split('(').next().map(str::to_owned));
                is_test = false;
            }
        }
    }
    tests
}

fn check_page(page: &str, tests: &BTreeSet<String>, comparing: &BTreeSet<&str>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut is_in_table = false;
    for (number, line) in page.lines().enumerate() {
        let cells = cells(line);
        if cells.last().is_some_and(|cell| *cell == COLUMN) {
            is_in_table = true;
            continue;
        }
        is_in_table &= !cells.is_empty();
        let is_rule = line.starts_with("|---");
        let is_comparison = cells.iter().any(|cell| COMPARING_STATUSES.contains(cell));
        if !(is_in_table || is_comparison) || is_rule {
            continue;
        }
        let named = names(cells.last().copied().unwrap_or_default());
        if named.is_empty() && !cells.contains(&"missing") {
            findings.push(Finding::new(PAGE, number + 1, format!("{} names no test", cells[0]), WHY));
        }
        for name in named {
            if !tests.contains(name) {
                findings.push(Finding::new(PAGE, number + 1, format!("there is no test `{name}`"), WHY));
            } else if is_comparison && !comparing.contains(name) {
                let what = format!("`{name}` does not run beside etcd 3.7");
                findings.push(Finding::new(PAGE, number + 1, what, WHY_COMPARED));
            }
        }
    }
    findings
}

/// The cells of a table row; empty if the line is not a row.
fn cells(line: &str) -> Vec<&str> {
    let Some(inner) = line.trim().strip_prefix('|') else { return Vec::new() };
    inner.trim_end_matches('|').split('|').map(str::trim).collect()
}

/// The names in backticks, without module paths.
fn names(cell: &str) -> Vec<&str> {
    let quoted = cell.split('`').skip(1).step_by(2);
    quoted.map(|name| name.rsplit("::").next().unwrap_or(name)).collect()
}

mod tests {
    use super::*;

    const HEAD: &str = "| call | status | note | test |\n|---|---|---|---|\n";

    fn lines(rows: &str) -> Vec<usize> {
        let text = "#[test]\nfn kept() {}\n#[tokio::test(flavor = \"x\")]\nasync fn held() {}\nfn no_test() {}";
        let tests = tests_of(&[Source::new("node/src/lib.rs", text)]);
        let comparing = BTreeSet::from(["kept"]);
        check_page(&format!("{HEAD}{rows}"), &tests, &comparing).into_iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn go_tests_are_found() {
        let text = "func TestKV(t *testing.T) {\nfunc helper(t *testing.T) {\n\tfunc TestInner(";
        assert_eq!(go_tests(text).collect::<Vec<_>>(), ["TestKV"]);
    }

    #[test]
    fn compatibility_claim_with_test_passes() {
        assert!(lines("| `--a` | supported | | `kept` `cli::held` |\n").is_empty());
        assert!(lines("| `--a` | missing | | |\n\n| b | supported | |\n").is_empty());
    }

    #[test]
    fn compatibility_claim_without_test_is_reported() {
        assert_eq!(lines("| `--a` | same | | |\n| `--b` | same | | `lost` |\n| c | same | | `no_test` |\n"), [3, 4, 5]);
    }

    #[test]
    fn same_and_better_need_tests_beside_etcd() {
        assert!(lines("| a | same | | `kept` |\n| b | better | | `kept` |\n").is_empty());
        assert_eq!(lines("| a | same | | `held` |\n| b | better | | `kept` `held` |\n\n| c | same |\n"), [3, 4, 6]);
    }

    #[test]
    fn go_test_compares_if_answers_are_recorded() {
        let files = [format!("{GO_ANSWERS}TestKV.txt"), "other/TestRateLimit.txt".to_owned()];
        let comparing = comparing_tests(&files);
        assert!(comparing.contains("TestKV") && !comparing.contains("TestRateLimit"));
    }
}

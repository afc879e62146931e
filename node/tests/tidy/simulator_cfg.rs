//! Where conditional compilation for the simulator is allowed.

use crate::finding::Finding;
use crate::importers::is_inside;
use crate::source::Source;

/// In `node/src`. `storage/mod.rs` and `archive/mod.rs` exclude RocksDB and real stores from simulator builds.
const ALLOWED: [&str; 10] = [
    "archive/mod.rs",
    "archive/store/mod.rs",
    "rt/",
    "net/mod.rs",
    "net/sim/",
    "node/mod.rs",
    "node/io.rs",
    "lib.rs",
    "cli/main.rs",
    "storage/mod.rs",
];

const WHY: &str = "the simulator must test the released code, so other files must not have variants for it";

pub fn check(source: &Source) -> Vec<Finding> {
    let Some(inside) = source.in_node() else { return Vec::new() };
    if ALLOWED.iter().any(|allowed_path| is_inside(inside, allowed_path)) {
        return Vec::new();
    }
    let tokens = source.shipped_tokens();
    let named = tokens.iter().filter(|token| token.text == "madsim");
    named.map(|token| Finding::new(&source.path, token.line, "`madsim` is named here", WHY)).collect()
}

mod tests {
    use super::*;

    #[test]
    fn simulator_cfg_is_reported_outside_allowed_files() {
        let text = "#[cfg(not(madsim))]\nfn f() { if cfg!(madsim) {} }";
        assert_eq!(check(&Source::new("node/crates/store/src/wal/log.rs", text)).len(), 2);
        assert!(check(&Source::new("node/crates/base/src/rt/mod.rs", text)).is_empty());
        assert!(check(&Source::new("node/crates/store/src/wal/log.rs", "// cfg(madsim)")).is_empty());
    }
}

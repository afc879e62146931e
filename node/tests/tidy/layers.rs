//! The layers of the node. A module may import lower layers; within its own layer only itself and the exceptions listed
//! below.

use crate::finding::Finding;
use crate::paths::named_paths;
use crate::source::Source;

struct Layer {
    modules: &'static [&'static str],
    /// What characterizes the layer, and so why it must not depend on those above.
    why: &'static str,
}

/// From bottom to top.
const LAYERS: [Layer; 12] = [
    Layer {
        modules: &["types", "memory", "codec", "env", "rt", "metrics", "tls"],
        why: "the lowest layer has basic types and access to the system: it must not depend on the store",
    },
    Layer {
        modules: &["storage", "wal", "net"],
        why: "this layer stores and counts bytes: it must not interpret them",
    },
    Layer {
        modules: &["mvcc", "lock", "lease", "auth", "policy"],
        why: "this layer interprets rows with plain functions of a view, testable without a node",
    },
    Layer {
        modules: &["state", "watch", "inspect"],
        why: "this layer applies entries and selects events: the result must be equal on all replicas and in a restore",
    },
    Layer {
        modules: &["apply", "raft"],
        why: "this layer replicates commands: it must not depend on clients or their protocols",
    },
    Layer { modules: &["member"], why: "the handle of a member must not depend on any feature" },
    Layer { modules: &["health", "journal"], why: "health only observes: it must not depend on what acts on it" },
    Layer { modules: &["requests"], why: "requests must not depend on the client's protocol, nor on background work" },
    Layer {
        modules: &["control", "repair", "etcd_snapshot", "archive", "replication"],
        why: "background work must not depend on the client's protocol, nor one kind of it on another",
    },
    Layer { modules: &["api"], why: "this layer is the gRPC API, which the layers above also use" },
    Layer { modules: &["gateway", "admin"], why: "this layer is HTTP on top of the layers below" },
    Layer {
        modules: &["node", "agent", "config", "cli", "lib"],
        why: "the top layer connects the others; no module may import it",
    },
];

/// Allowed imports within a layer: importer, imported module, reason. Never in both directions.
const NEIGHBOURS: [(&str, &str, &str); 23] = [
    ("lease", "mvcc", "the owner of a lease is stored like the author of an event"),
    ("policy", "lease", "the fence of a prefix keeps the leases of its keys"),
    ("replication", "etcd_snapshot", "a migration begins with a snapshot of etcd"),
    ("codec", "types", "records and keys contain ids and revisions"),
    ("env", "types", "basic types of every layer"),
    ("env", "rt", "supervised tasks, and threads for log output"),
    ("rt", "types", "basic types of every layer"),
    ("metrics", "types", "basic types of every layer"),
    ("metrics", "rt", "the processor time of the process"),
    ("types", "memory", "the budget is one of the limits"),
    ("rt", "memory", "long reads wait for memory"),
    ("metrics", "memory", "the use of each share"),
    ("tls", "types", "basic types of every layer"),
    ("tls", "env", "certificates are files"),
    ("tls", "metrics", "expiry dates of certificates"),
    ("tls", "rt", "it polls its files"),
    ("lock", "mvcc", "the order of a lock's keys is their create revision"),
    ("policy", "mvcc", "limits count keys and values"),
    ("auth", "lock", "a fencing guard reads the keys of a lock"),
    ("raft", "apply", "committed entries are applied"),
    ("archive", "etcd_snapshot", "both read a temporary checkpoint"),
    ("replication", "archive", "a secondary reads the archive of its primary"),
    ("auth", "lease", "attaching or revoking a lease needs write permission for its keys"),
];

/// Rust puts them into the root of their crate.
const EXPORTED_MACROS: [&str; 2] = ["mutant_active", "sometimes"];

/// The top layer is one unit in several files.
const TOP: usize = LAYERS.len() - 1;

fn layer_of(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.modules.contains(&module))
}

pub fn check(source: &Source) -> Vec<Finding> {
    let Some(inside) = source.in_node() else { return Vec::new() };
    let own = inside.split('/').next().unwrap_or(inside).trim_end_matches(".rs");
    let Some(own_layer) = layer_of(own) else {
        let what = format!("`{own}` is in no layer");
        return vec![Finding::new(&source.path, 1, what, "add the module to the table in tidy/layers.rs")];
    };
    let module = source.module();
    let mut findings = Vec::new();
    for named in named_paths(source) {
        let Some(inside_crate) = named.inside_crate(&module) else { continue };
        let Some(target) = inside_crate.first().filter(|name| !EXPORTED_MACROS.contains(&name.as_str())) else {
            continue;
        };
        if let Some(why) = layer_violation(own, own_layer, target) {
            let what = format!("`{own}` names `crate::{}`", inside_crate.join("::"));
            findings.push(Finding::new(&source.path, named.line, what, why));
        }
    }
    findings
}

fn layer_violation(own: &str, own_layer: usize, target: &str) -> Option<String> {
    if own == target || own_layer == TOP {
        return None;
    }
    let Some(target_layer) = layer_of(target) else {
        return Some(format!("`{target}` is in no layer: import items from the module that defines them"));
    };
    let why = LAYERS[own_layer].why;
    let neighbours = NEIGHBOURS.iter().any(|(who, whom, _)| *who == own && *whom == target);
    match own_layer.cmp(&target_layer) {
        std::cmp::Ordering::Greater => None,
        std::cmp::Ordering::Equal if neighbours => None,
        std::cmp::Ordering::Equal => Some(format!("same layer, and not in NEIGHBOURS; {why}")),
        std::cmp::Ordering::Less => Some(format!("`{target}` is above `{own}`; {why}")),
    }
}

mod tests {
    use super::*;

    fn whats(path: &str, text: &str) -> Vec<String> {
        check(&Source::new(path, text)).into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn upwards_is_found_in_every_spelling() {
        let found = ["`wal` names `crate::raft::Node`"];
        assert_eq!(whats("node/crates/store/src/wal/log.rs", "use crate::raft::Node;"), found);
        assert_eq!(whats("node/crates/store/src/wal/log.rs", "use crate::{types::LogId, raft::{Node}};"), found);
        assert_eq!(whats("node/crates/store/src/wal/log.rs", "use super::super::raft::Node;"), found);
        assert_eq!(whats("node/crates/store/src/wal/log.rs", "fn f(node: &crate::raft::Node) {}"), found);
        assert_eq!(whats("node/crates/store/src/wal/mod.rs", "use super::raft::Node;"), found);
    }

    #[test]
    fn sideways_needs_the_list() {
        assert_eq!(whats("node/crates/store/src/wal/log.rs", "use crate::storage::Batch;").len(), 1);
        assert!(whats("node/crates/base/src/codec/key.rs", "use crate::types::Revision;").is_empty());
    }

    #[test]
    fn downwards_itself_and_tests_are_free() {
        assert!(whats("node/src/raft/log.rs", "use crate::{wal::Log, raft::Node}; use super::Node;").is_empty());
        assert!(
            whats("node/crates/store/src/wal/log.rs", "//! [`crate::raft`]\n#[cfg(test)]\nuse crate::raft::Node;")
                .is_empty()
        );
        assert!(whats("node/src/node.rs", "use crate::config::Config;").is_empty());
    }

    #[test]
    fn module_without_a_layer_is_found() {
        assert_eq!(whats("node/src/misc/mod.rs", ""), ["`misc` is in no layer"]);
        assert_eq!(whats("node/src/raft/mod.rs", "use crate::misc::X;").len(), 1);
    }

    #[test]
    fn neighbours_are_no_circle() {
        for (who, whom, _) in NEIGHBOURS {
            assert_eq!(layer_of(who), layer_of(whom), "{who} and {whom} are no neighbours");
        }
        // Repeatedly drops imports of modules that import none themselves. Only cycles remain.
        let mut left: Vec<_> = NEIGHBOURS.iter().collect();
        let mut before = usize::MAX;
        while left.len() < before {
            before = left.len();
            let importers: Vec<&str> = left.iter().map(|(who, _, _)| *who).collect();
            left.retain(|(_, whom, _)| importers.contains(whom));
        }
        assert!(left.is_empty(), "import cycle: {left:?}");
    }
}

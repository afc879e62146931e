//! Which modules of the node may use which external crates. Crates that are not listed may be used anywhere.

use crate::finding::Finding;
use crate::paths::named_paths;
use crate::source::Source;

struct Rule {
    /// Paths, matched as prefixes.
    paths: &'static [&'static str],
    /// Folders (ending in `/`) and files of `node/src`.
    allowed: &'static [&'static str],
    why: &'static str,
}

const RULES: [Rule; 17] = [
    Rule {
        paths: &["openraft", "openraft_rt", "openraft_rt_tokio"],
        allowed: &["raft/", "rt/"],
        why: "openraft's interface changes between versions: an upgrade may affect only raft/ and rt/",
    },
    Rule {
        paths: &["holdfast_client", "holdfast_admin", "holdfast_agent"],
        allowed: &["agent/"],
        why: "if a member used its own client, tests could not separate their errors",
    },
    Rule {
        paths: &["rocksdb", "librocksdb_sys"],
        allowed: &["storage/rocks/"],
        why: "the engine is a trait with two implementations; the simulator is built without RocksDB",
    },
    Rule {
        paths: &["object_store", "reqwest"],
        allowed: &["archive/store/remote.rs", "archive/store/errors.rs", "archive/store/s3.rs", "net/dial/page.rs"],
        why: "the object store is a trait, so that the simulator can make it fail",
    },
    Rule {
        paths: &["tonic", "tonic_prost", "tonic_reflection"],
        // The components are gRPC clients of other members.
        allowed: &[
            "api/",
            "raft/",
            "member/",
            "health/",
            "journal/monitor/",
            "replication/migration/",
            "requests/",
            "control/",
            "repair/",
            "archive/archiver/",
            "archive/encryption/kms.rs",
            "gateway/",
            "admin/",
            "net/",
            "node/",
            "agent/",
        ],
        why: "only clients and servers may use gRPC; other code must not depend on the protocol",
    },
    Rule {
        paths: &["prost_reflect"],
        allowed: &["api/etcd/reflection.rs", "gateway/"],
        why: "dynamic messages are only for JSON and reflection; other code uses the generated types",
    },
    Rule {
        paths: &["axum", "hyper", "hyper_util", "tower", "tower_service"],
        allowed: &["api/", "raft/", "gateway/", "admin/", "net/", "node/", "agent/"],
        why: "only clients and servers may use HTTP",
    },
    Rule {
        paths: &["tokio", "tokio_stream", "tokio_util", "futures", "futures_util", "async_stream"],
        allowed: &[
            "rt/",
            "apply/",
            "raft/",
            "member/",
            "health/",
            "journal/monitor/",
            "requests/",
            "control/",
            "repair/",
            "net/",
            "etcd_snapshot/",
            "archive/",
            "replication/",
            "api/",
            "gateway/",
            "admin/",
            "node/",
            "agent/",
            "cli/",
        ],
        why: "the store is synchronous code that gets the time from its caller, so a replay gives the same result",
    },
    Rule {
        paths: &["rustls", "rustls_native_certs", "tokio_rustls", "rcgen", "x509_parser"],
        // net/ makes the connections, tls/ their configuration.
        allowed: &["tls/", "net/"],
        why: "one module decides which certificates are trusted; other code does not depend on TLS",
    },
    Rule {
        paths: &["madsim"],
        allowed: &["rt/", "net/sim/"],
        why: "only the runtime and the network may depend on whether the node is simulated",
    },
    Rule {
        paths: &["rand", "rand_core"],
        allowed: &["rt/", "net/sim/"],
        why: "random numbers come from crate::rt, where the simulator seeds them",
    },
    Rule {
        paths: &["std::fs", "rustix::fs"],
        // metrics/process.rs reads /proc, which is not a disk. net/server/listener.rs removes Unix sockets.
        // env/owner.rs reads owners and links, which only the real disk has.
        allowed: &[
            "env/real.rs",
            "env/owner.rs",
            "storage/rocks/mod.rs",
            "storage/rocks/",
            "metrics/process.rs",
            "net/server/listener.rs",
        ],
        why: "all files except RocksDB's use the Disk trait, so that the faulty disk can inject errors",
    },
    Rule {
        paths: &["std::time::Instant", "std::time::SystemTime"],
        // hyper's timer has this type.
        allowed: &["rt/", "net/server/head_timer.rs"],
        why: "clocks come from crate::rt, where the simulator can skew them",
    },
    Rule {
        paths: &["std::thread", "std::net::TcpStream", "std::net::TcpListener"],
        allowed: &["rt/", "net/"],
        why: "rt provides threads, and net sockets; the simulator replaces them",
    },
    Rule {
        paths: &["prometheus"],
        allowed: &["metrics/"],
        why: "all metrics are defined in one place, because dashboards depend on their names",
    },
    Rule {
        // Only these parts of aws-lc: rustls uses it as its crypto provider.
        paths: &["bcrypt", "hmac", "jsonwebtoken", "aws_lc_rs::rand", "aws_lc_rs::rsa", "aws_lc_rs::signature"],
        allowed: &["auth/"],
        why: "authentication code is in one place, where it can be reviewed as a whole",
    },
    Rule {
        paths: &["clap"],
        allowed: &["config/", "cli/"],
        why: "only the top layer parses settings; the other layers get typed values",
    },
];

pub fn check(source: &Source) -> Vec<Finding> {
    let Some(inside) = source.in_node() else { return Vec::new() };
    let mut findings = Vec::new();
    for named in named_paths(source) {
        for rule in &RULES {
            let banned = rule.paths.iter().any(|path| named.starts_with(path));
            if banned && !rule.allowed.iter().any(|allowed_path| is_inside(inside, allowed_path)) {
                let what = format!("`{}` is named outside {}", named.text(), rule.allowed.join(", "));
                findings.push(Finding::new(&source.path, named.line, what, rule.why));
            }
        }
    }
    findings
}

/// Whether a path is a given file or below a given folder (`raft/`).
pub fn is_inside(path: &str, allowed_path: &str) -> bool {
    path == allowed_path || allowed_path.ends_with('/') && path.starts_with(allowed_path)
}

mod tests {
    use super::*;

    fn lines(path: &str, text: &str) -> Vec<usize> {
        check(&Source::new(path, text)).into_iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn forbidden_imports_are_found_in_every_form() {
        assert_eq!(
            lines("node/crates/store/src/mvcc/read/range.rs", "use tokio::sync::Mutex;\nfn f() -> tonic::Status {}"),
            [1, 2]
        );
        assert_eq!(lines("node/src/requests/reads/read_index.rs", "use std::{\n    fs::File,\n    io,\n};"), [2]);
        assert_eq!(
            lines("node/src/requests/reads/read_index.rs", "#[rocksdb::x]\nuse ::openraft::Raft;\nuse rand as dice;"),
            [1, 2, 3]
        );
        assert_eq!(lines("node/src/api/etcd/kv.rs", "use holdfast_client::Client;\nuse holdfast_agent::x;"), [1, 2]);
        assert_eq!(lines("node/crates/store/src/state/apply.rs", "let now = std::time::Instant::now();"), [1]);
    }

    #[test]
    fn allowed_imports_pass() {
        assert!(lines("node/crates/store/src/storage/rocks/mod.rs", "use rocksdb::DB;").is_empty());
        assert!(lines("node/src/raft/transport/network.rs", "use openraft::Raft; use tonic::Status;").is_empty());
        assert!(lines("node/crates/base/src/env/real.rs", "use std::fs::File;").is_empty());
        assert!(
            lines("node/crates/store/src/wal/log.rs", "use std::io; use std::time::Duration; // tokio::spawn")
                .is_empty()
        );
        assert!(lines("node/crates/store/src/wal/log.rs", "#[cfg(test)]\nmod tests { use rand::Rng; }").is_empty());
        assert!(lines("node/src/agent/mod.rs", "use holdfast_client::Client;").is_empty());
        assert!(lines("client/src/kv.rs", "use tonic::Status;").is_empty());
    }

    #[test]
    fn name_with_same_prefix_is_allowed() {
        assert!(lines("node/crates/store/src/wal/log.rs", "use tokiola::x; use self::rand::y;").is_empty());
        assert!(!is_inside("rafter/x.rs", "raft/") && !is_inside("node.rs.rs", "node.rs"));
    }
}

//! Which tasks may run without supervision.
//!
//! A panic in a task is only noticed by the code that awaits it. Without supervision, the node could lose its lease
//! expiry and still appear healthy. So tasks that run as long as the node are started by `Halt::supervise`. All other
//! tasks are listed here, with the reason why their failure is harmless.

use crate::finding::Finding;
use crate::source::Source;

const WHY: &str = "a panic in it would not be detected: start it with Halt::supervise (runs as long as the node), \
                   Halt::supervise_job (may finish) or Halt::supervise_worker (a thread); if it serves one request, \
                   list its file in tidy/tasks.rs with the reason";

/// Functions that start a task or a thread.
const STARTS: [&str; 2] = ["spawn", "spawn_thread"];

/// Files of `node/src` with unsupervised tasks, their number, and why a failure is harmless.
const PLAIN: [(&str, usize, &str); 22] = [
    ("replication/migration/source.rs", 1, "renews one connection: its caller gets an error"),
    ("api/call/passwords.rs", 1, "verifies one password: its caller gets an error"),
    ("api/holdfast/job.rs", 1, "one request of an operator: its stream ends without a result"),
    ("api/wire/large_response.rs", 1, "frees one response if its client stops reading"),
    ("api/etcd/recipes/mod.rs", 1, "one call of Lock or Election: its caller gets an error"),
    ("api/etcd/snapshot_stream.rs", 1, "ends one download if its client stops reading"),
    ("etcd_snapshot/temporary_checkpoint.rs", 1, "removes one checkpoint, as the next start would"),
    ("cli/allocator.rs", 1, "without it, the allocator's own timer returns freed pages"),
    ("cli/dev/mod.rs", 1, "prints the log of a member of `holdfast dev`"),
    ("env/halt.rs", 3, "the supervision itself"),
    ("env/output.rs", 1, "writes the log in which a panic would be reported; its code cannot panic"),
    ("control/membership/mod.rs", 1, "one membership change, awaited by its caller"),
    ("requests/writes/batcher.rs", 1, "waits for the commit of one entry, awaited by its caller"),
    ("requests/writes/forwarded.rs", 1, "waits for one response, which only measures the link"),
    ("raft/election/confirmation.rs", 1, "one query for a term; without an answer, heartbeats confirm the leader"),
    ("raft/election/suspicion.rs", 1, "one ping, whose panic counts as a failure of it"),
    ("raft/transport/append_stream.rs", 1, "reads the requests of one stream, which ends with it and is opened again"),
    ("raft/transport/network.rs", 1, "sends one snapshot; its panic is passed to the supervised caller"),
    ("raft/transport/service.rs", 1, "installs one snapshot, awaited by its caller"),
    ("state/key_counts.rs", 2, "count the keys of a state; without that, each deletion and range counts its own"),
    ("storage/store/damage.rs", 1, "saves one marker; without it, a read after the next start finds the damage again"),
    ("storage/write_buffer/mod.rs", 1, "without it, writers flush themselves"),
];

/// Modules that define these functions, or whose tasks each serve one connection.
const RUNTIME: [&str; 3] = ["rt/", "net/", "raft/runtime.rs"];

pub fn check(source: &Source) -> Vec<Finding> {
    let Some(inside) =
        source.in_node().filter(|inside| !RUNTIME.iter().any(|allowed_path| inside.starts_with(allowed_path)))
    else {
        return Vec::new();
    };
    let allowed = PLAIN.iter().find(|(file, ..)| *file == inside).map_or(0, |(_, count, _)| *count);
    let tokens = source.shipped_tokens();
    let starts = tokens
        .windows(3)
        .filter(|three| three[0].text == "rt" && three[1].text == "::" && STARTS.contains(&three[2].text.as_str()));
    let lines: Vec<usize> = starts.map(|three| three[0].line).collect();
    if lines.len() < allowed {
        let what = format!("{} unsupervised tasks, {allowed} in the list", lines.len());
        return vec![Finding::new(&source.path, 1, what, "update the list in tidy/tasks.rs")];
    }
    lines.into_iter().skip(allowed).map(|line| Finding::new(&source.path, line, "an unsupervised task", WHY)).collect()
}

mod tests {
    use super::*;

    fn lines(path: &str, text: &str) -> Vec<usize> {
        check(&Source::new(path, text)).into_iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn unsupervised_task_is_found() {
        assert_eq!(
            lines("node/src/requests/leases.rs", "fn f() {\n rt::spawn(run());\n crate::rt::spawn_thread(x); }"),
            [2, 3]
        );
        assert_eq!(lines("node/src/cli/dev/mod.rs", "rt::spawn(a());\nrt::spawn(b());"), [2], "one is listed");
        assert_eq!(lines("node/src/cli/dev/mod.rs", "fn f() {}"), [1], "a place that is gone");
        assert!(
            lines(
                "node/src/requests/leases.rs",
                "halt.supervise(run()); #[cfg(test)] mod t { fn g() { rt::spawn(x); } }"
            )
            .is_empty()
        );
        assert!(lines("node/src/net/server/accept.rs", "rt::spawn(accept());").is_empty());
    }
}

//! holdfastctl or etcdctl, one process for each operation. Each is taken from the folder of its server.

use std::path::PathBuf;

use super::{Failure, unsupported};
use crate::bench::features::Security;
use crate::bench::features::site::{PASSWORD, ROOT, Site};
use crate::bench::features::table::Step;
use crate::bench::target::BenchKind;
use crate::testbed::process::command;

pub struct Command {
    kind: BenchKind,
    program: PathBuf,
    urls: Vec<String>,
    security: Security,
    folder: PathBuf,
}

impl Command {
    pub fn new(site: &Site) -> Self {
        let kind = site.contender.kind;
        let program = site.contender.program.with_file_name(format!("{kind}ctl"));
        Self { kind, program, urls: site.urls.clone(), security: site.security, folder: site.folder.clone() }
    }

    /// Returns the number of keys that were printed.
    pub async fn execute(&self, client: usize, step: Step) -> Result<usize, Failure> {
        let mut command = command(&self.program);
        command.arg(format!("--endpoints={}", self.urls[client % self.urls.len()])).arg("--command-timeout=2m");
        if self.security == Security::Secure {
            command.arg("--insecure-skip-tls-verify").arg(format!("--user={ROOT}:{PASSWORD}"));
        }
        let mut prefix = None;
        match step {
            Step::Read(read) => {
                command.args(["get", prefix.insert(read.key)]).args(read.is_prefix.then_some("--prefix"))
            }
            Step::List(key, _) if self.kind == BenchKind::Holdfast => command.args(["ls", prefix.insert(key)]),
            Step::List(key, _) => command.args(["get", "--prefix", "--keys-only", prefix.insert(key)]),
            // An argument cannot have every byte.
            Step::Put(key, value) => command.args(["put", "--", &key, &"v".repeat(value.len())]),
            Step::Snapshot => command.args(["snapshot", "save"]).arg(self.folder.join("snapshot.db")),
            _ => return unsupported(),
        };
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        if !output.status.success() {
            return Err(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)).into());
        }
        let lines = output.stdout.split(|byte| *byte == b'\n');
        let last_words = lines.filter_map(|line| line.rsplit(|byte| *byte == b' ').next());
        Ok(last_words.filter(|word| prefix.as_ref().is_some_and(|prefix| word.starts_with(prefix.as_bytes()))).count())
    }
}

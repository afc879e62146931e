//! The faults of a soak run, and the commands of its operator.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{MEMBERS, RETENTION, SURVIVOR};
use crate::testbed::process::{End, ProcessCluster, Rule, WAIT_TIMEOUT, holdfastctl_bin, run, until};

/// The longer ones make the member catch up by a snapshot.
const FAULT_SECONDS: std::ops::Range<u64> = 2..25;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// `OUT` is the folder of the results. Without `defrag`, which would hide a growth of the files.
const COMMANDS: [&str; 11] = [
    "du",
    "top --once",
    "locks",
    "history soak/owner",
    "diff soak/ring/0/ --from 20s",
    "snapshot save OUT/snapshot",
    "scrub --now",
    "backup verify --level replay",
    "events",
    "backup drill --report-dir OUT",
    "export soak/ring/1/",
];
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The exit code of a command that no member has accepted in time.
const NOT_ACCEPTED: i32 = 2;

/// Prunes the archive, then runs the command of this round and returns it. Both must succeed.
pub async fn operate(
    cluster: &ProcessCluster,
    round: usize,
    archive: &Path,
    out: &Path,
) -> Result<&'static str, String> {
    backdate(archive).map_err(|error| format!("{}: {error}", archive.display()))?;
    let command = COMMANDS[round % COMMANDS.len()];
    run_command(cluster, round, "backup prune", out).await?;
    run_command(cluster, round, command, out).await.map(|()| command)
}

/// Makes the objects beyond the retention a day older, because younger ones are never deleted.
fn backdate(path: &Path) -> io::Result<()> {
    let metadata = fs::metadata(path)?;
    if metadata.is_dir() {
        // Members may delete or rename a file meanwhile.
        return fs::read_dir(path)?.try_for_each(|entry| match backdate(&entry?.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        });
    }
    let modified = metadata.modified()?;
    if modified.elapsed().is_ok_and(|age| (RETENTION..DAY).contains(&age)) {
        File::open(path)?.set_modified(modified - DAY)?;
    }
    Ok(())
}

async fn run_command(cluster: &ProcessCluster, round: usize, command: &str, out: &Path) -> Result<(), String> {
    let mut args = vec![format!("--endpoints={}", cluster.endpoint(round % MEMBERS))];
    args.extend(command.split(' ').map(|word| word.replace("OUT", &out.to_string_lossy())));
    let output = until(COMMAND_TIMEOUT + WAIT_TIMEOUT, command, || async {
        let output = tokio::task::block_in_place(|| run(&holdfastctl_bin(), &args, "", COMMAND_TIMEOUT));
        if output.code == Some(NOT_ACCEPTED) { Err(output.combined_output()) } else { Ok(output) }
    });
    match output.await {
        output if output.code == Some(0) => Ok(()),
        output => Err(format!("`{command}` failed: {}", output.combined_output())),
    }
}

/// Injects a random fault and ends it. Returns its description when the member has caught up.
pub async fn inject(cluster: &mut ProcessCluster, rng: &mut StdRng) -> String {
    let seconds = rng.random_range(FAULT_SECONDS);
    let duration = Duration::from_secs(seconds);
    let node = rng.random_range(0..MEMBERS);
    let kinds = if node == SURVIVOR { 3 } else { 5 };
    let what = match rng.random_range(0..kinds) {
        0 => {
            cluster.pause(node);
            tokio::time::sleep(duration).await;
            cluster.resume(node);
            "paused"
        }
        kind @ (1 | 2) => {
            let (rule, what) = if kind == 1 { (Rule::held(), "cut off") } else { (Rule::rejected(), "refused") };
            for peer in (0..MEMBERS).filter(|peer| *peer != node) {
                cluster.links().set_both(End::Node(node), End::Node(peer), rule);
            }
            tokio::time::sleep(duration).await;
            cluster.links().clear();
            what
        }
        kind => {
            // So that the survivor has to follow, and to be elected again.
            cluster.move_leader(node).await;
            if kind == 3 {
                cluster.kill9(node);
            } else {
                cluster.terminate(node).await;
            }
            tokio::time::sleep(duration).await;
            cluster.spawn(node);
            if kind == 3 { "killed as leader" } else { "stopped as leader" }
        }
    };
    cluster.wait_caught_up(node).await;
    if rng.random_ratio(2, 3) {
        cluster.move_leader(SURVIVOR).await;
    }
    format!("{} {what} for {seconds} s", cluster.name(node))
}

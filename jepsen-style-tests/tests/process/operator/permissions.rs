//! A data directory without read permission for the node.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_jepsen::testbed::process::{CommandOutput, ProcessCluster, holdfast_bin, run, skip};

use super::invalid_start::expect_words;

const LIMIT: Duration = Duration::from_secs(20);
/// An unprivileged user on every Linux.
const UNPRIVILEGED_UID: &str = "65534";

/// Root can read every file, so as root this uses an unprivileged user; `None` if that is not possible.
fn serve_without_privileges(folder: &Path, args: &[String]) -> Option<CommandOutput> {
    let id = run(Path::new("id"), &["-u".to_owned()], "", LIMIT);
    if id.out().trim() != "0" {
        return Some(run(&holdfast_bin(), args, "", LIMIT));
    }
    // The build folder may not be accessible to that user.
    let program = folder.join("holdfast");
    if !program.exists() && std::fs::hard_link(holdfast_bin(), &program).is_err() {
        std::fs::copy(holdfast_bin(), &program).expect("the program can be copied");
    }
    let mut all: Vec<String> =
        ["--reuid", UNPRIVILEGED_UID, "--regid", UNPRIVILEGED_UID, "--clear-groups", "--"].map(str::to_owned).to_vec();
    all.push(program.display().to_string());
    all.extend(args.iter().cloned());
    let setpriv = PathBuf::from("/usr/bin/setpriv");
    setpriv.is_file().then(|| run(&setpriv, &all, "", LIMIT))
}

fn mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("the owner may change the mode");
}

/// First the whole directory, then one file in it.
pub async fn unreadable_data_dir(mut cluster: ProcessCluster) {
    mode(cluster.folder(), 0o755);
    let data_dir = cluster.data_dir(0).to_owned();
    let identity = data_dir.join("IDENTITY");
    // Everything else must be readable.
    let opened =
        run(Path::new("chmod"), &["-R", "a+rX", &data_dir.display().to_string()].map(str::to_owned), "", LIMIT);
    assert_eq!(opened.code, Some(0), "{}", opened.combined_output());
    for (closed, inside) in [(&data_dir, false), (&identity, true)] {
        mode(&data_dir, if inside { 0o755 } else { 0o000 });
        mode(closed, 0o000);
        let Some(ran) = serve_without_privileges(cluster.folder(), &cluster.args(0)) else {
            return skip("root can read everything, and there is no setpriv to change the user");
        };
        expect_words(&ran, &[&closed.display().to_string(), "ermission denied"]);
    }
    mode(&data_dir, 0o755);
    mode(&identity, 0o644);
    cluster.restart(0).await;
    let all = cluster.client().get("key/").prefix().await.expect("a read");
    assert_eq!(all.count, 3, "a rejected start took something away");
}

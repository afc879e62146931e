//! Runs the operator's command for one member.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use holdfast_client::proto::v1::TopologyMember;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn placeholders(member: &TopologyMember) -> [(&'static str, String); 3] {
    let url = member.peer_urls.first().and_then(|url| url.parse::<http::Uri>().ok());
    let host = url.as_ref().and_then(http::Uri::host).unwrap_or_default().trim_matches(['[', ']']).to_owned();
    [("{member}", member.name.clone()), ("{host}", host), ("{zone}", member.zone.clone())]
}

/// A command without a member would do the same each time, perhaps to all members at once.
pub(super) fn check(command: &str) -> Result<String, String> {
    let names_member = command.contains("{member}") || command.contains("{host}");
    if names_member { Ok(command.to_owned()) } else { Err("expected {member} or {host} in it".to_owned()) }
}

/// Names come from the cluster. Quoting them would not help inside the quotes of the command, or behind `ssh`.
pub(super) fn check_member(member: &TopologyMember) -> Result<(), String> {
    let is_plain =
        |text: &str| !text.starts_with('-') && text.chars().all(|it| it.is_alphanumeric() || "._-:".contains(it));
    match placeholders(member).into_iter().find(|(_, value)| !is_plain(value)) {
        Some((placeholder, value)) => Err(format!(
            "{} {value:?} is not safe in a shell (letters, digits and ._-: are); restart the members by hand",
            placeholder.trim_matches(['{', '}'])
        )),
        None => Ok(()),
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Exit {
    Succeeded,
    /// The shell was killed at the deadline. What it has started, here or over `ssh`, may go on.
    Abandoned,
}

/// Its output goes to standard error.
pub(super) async fn run(command: &str, member: &TopologyMember, deadline: Instant) -> Result<Exit, String> {
    let command = placeholders(member).iter().fold(command.to_owned(), |text, (name, value)| text.replace(name, value));
    let failed = |error| format!("`{command}` failed: {error}");
    let child = Command::new("sh").args(["-c", &command]).stdin(Stdio::null()).stdout(std::io::stderr()).spawn();
    let mut child = child.map_err(failed)?;
    loop {
        match child.try_wait().map_err(failed)? {
            Some(status) if status.success() => return Ok(Exit::Succeeded),
            Some(status) => return Err(format!("`{command}` failed: {status}")),
            None if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            None => {
                child.kill().and_then(|()| child.wait()).map_err(failed)?;
                return Ok(Exit::Abandoned);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_from_the_cluster_cannot_run_commands() {
        let named = |name: &str| TopologyMember {
            name: name.to_owned(),
            peer_urls: vec!["https://[::1]:2380".to_owned()],
            ..Default::default()
        };
        assert_eq!(check_member(&named("eu-1.n_2")), Ok(()));
        assert_eq!(placeholders(&named("n1"))[1].1, "::1");
        for name in ["n1; reboot", "$(reboot)", "-oProxyCommand", "a'b", "{host}"] {
            assert!(check_member(&named(name)).is_err(), "{name}");
        }
    }
}

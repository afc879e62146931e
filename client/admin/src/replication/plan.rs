//! Decides the next step of a switchover from the statuses of both clusters.
//!
//! The statuses may be outdated by the time the step is taken. That is safe, because every step names its epoch.

use holdfast_proto::cluster_text;
use holdfast_proto::v1::ReplicationStatus;
use holdfast_proto::v1::replication_status::Role;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The successor is not ready, but may become so.
    Wait(String),
    Demote,
    Promote,
    /// The successor has declined.
    GoBack,
    /// The successor is the primary.
    Done,
    Impossible(String),
}

pub(super) fn name(status: &ReplicationStatus) -> String {
    cluster_text(status.cluster.as_ref())
}

pub(super) fn revision(status: &ReplicationStatus) -> i64 {
    status.header.map_or(0, |header| header.revision)
}

/// A forced promotion of a secondary that was far behind may begin a lower epoch.
fn recency(status: &ReplicationStatus) -> (i64, u64) {
    (status.fork.as_ref().map_or(0, |fork| fork.first_revision), status.epoch)
}

fn role(status: &ReplicationStatus) -> String {
    format!("cluster {} is {} in epoch {}", name(status), status.role_text(), status.epoch)
}

/// The next step from the primary `from` to its successor `to`, which must have `revision_min` before writes stop.
pub(super) fn next_step(from: &ReplicationStatus, to: &ReplicationStatus, revision_min: i64) -> Step {
    let (old, new) = (name(from), name(to));
    if from.is_from(to.cluster.as_ref()) {
        return Step::Impossible(format!(
            "both lists of endpoints belong to cluster {old}; give those of two clusters"
        ));
    }
    if from.origin != to.origin {
        return Step::Impossible(format!("clusters {old} and {new} are unrelated; check the endpoints"));
    }
    match (from.role(), to.role()) {
        (_, Role::Primary) if recency(to) > recency(from) || to.is_from(from.primary.as_ref()) => Step::Done,
        (Role::Primary, Role::Secondary) if to.epoch <= from.epoch => step_before_demotion(from, to, revision_min),
        (Role::Secondary, Role::Secondary) if from.is_demoted() && to.epoch <= from.epoch => {
            if !to.is_from(from.successor.as_ref()) {
                Step::Impossible(format!("{}; complete that switch, or go back from it", role(from)))
            } else if to.has_declined && to.epoch == from.epoch {
                Step::GoBack
            } else {
                Step::Promote
            }
        }
        _ => Step::Impossible(format!("not a primary and its secondary: {}; {}", role(from), role(to))),
    }
}

fn step_before_demotion(from: &ReplicationStatus, to: &ReplicationStatus, revision_min: i64) -> Step {
    let new = name(to);
    let has_archive = to.cluster.as_ref().is_some_and(|cluster| !cluster.archive_url.is_empty());
    if !to.obstacle.is_empty() {
        let obstacle = format!("cluster {new} cannot be the successor: {}", to.obstacle);
        return if has_archive && to.delay_ms == 0 { Step::Wait(obstacle) } else { Step::Impossible(obstacle) };
    }
    let problem = if to.problem.is_empty() { String::new() } else { format!(": {}", to.problem) };
    if to.epoch < from.epoch || !from.is_from(to.primary.as_ref()) {
        Step::Wait(format!("cluster {new} does not follow {} in epoch {} yet{problem}", name(from), from.epoch))
    } else if revision(to) < revision_min || !problem.is_empty() {
        Step::Wait(format!("cluster {new} has not caught up{problem}"))
    } else {
        Step::Demote
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::ResponseHeader;
    use holdfast_proto::v1::{Fork, ReplicatedCluster};

    use super::*;

    fn cluster(name: &str) -> ReplicatedCluster {
        let (timeline, archive_url) = (name.to_owned(), format!("s3://{name}"));
        ReplicatedCluster { id: 1, name: name.to_owned(), client_urls: Vec::new(), archive_url, timeline }
    }

    /// From `CLUSTER EPOCH PRIMARY [PROPERTY...]`.
    fn status(text: &str) -> ReplicationStatus {
        let words: Vec<_> = text.split(' ').collect();
        let mut status = ReplicationStatus {
            header: Some(ResponseHeader { revision: 10, ..ResponseHeader::default() }),
            role: if words[0] == words[2] { Role::Primary } else { Role::Secondary }.into(),
            cluster: Some(cluster(words[0])),
            epoch: words[1].parse().unwrap(),
            primary: Some(cluster(words[2])),
            ..ReplicationStatus::default()
        };
        for property in &words[3..] {
            match *property {
                "declined" => status.has_declined = true,
                "superseded" => status.set_role(Role::Superseded),
                "unrelated" => status.origin = "other".into(),
                "forced" => status.fork = Some(Fork { first_revision: 9, ..Fork::default() }),
                "behind" => status.header = None,
                "stalled" => status.problem = "store away".into(),
                "baseless" => status.obstacle = "no base".into(),
                "delayed" => (status.obstacle, status.delay_ms) = ("delayed".into(), 1),
                successor => {
                    status.successor = Some(cluster(successor.strip_prefix("->").unwrap()));
                    status.set_role(Role::Secondary);
                }
            }
        }
        status
    }

    #[test]
    fn next_step_follows_from_both_statuses() {
        for (from, to, step, reason) in [
            ("a 0 a", "b 0 a", "Demote", ""),
            ("a 0 a", "b 0 a behind", "Wait", "not caught up"),
            ("a 0 a", "b 0 a stalled", "Wait", "store away"),
            ("a 0 a", "b 0 a baseless", "Wait", "no base"),
            ("a 1 a", "b 0 a ->b declined", "Wait", "does not follow"),
            ("a 1 a", "b 1 c", "Wait", "does not follow"),
            ("a 0 a ->b", "b 0 a", "Promote", ""),
            ("a 0 a ->b", "b 0 a ->b", "Promote", ""),
            ("a 1 a ->b", "b 0 a ->b declined", "Promote", ""),
            ("a 0 a ->b", "b 0 a declined", "GoBack", ""),
            ("a 0 a ->b", "b 1 b", "Done", ""),
            ("a 1 b", "b 1 b", "Done", ""),
            ("a 0 a", "b 1 b", "Done", ""),
            ("a 0 a", "b 0 a delayed", "Impossible", "delayed"),
            ("a 0 a", "a 0 a", "Impossible", "both lists"),
            ("a 0 a", "b 1 b unrelated", "Impossible", "unrelated"),
            ("a 0 a ->c", "b 0 a", "Impossible", "in favor of c"),
            ("a 0 a ->b", "b 1 b ->c", "Impossible", "in favor of c"),
            ("a 0 a", "b 1 c", "Impossible", "secondary of c"),
            ("a 0 c", "b 0 c", "Impossible", "secondary of c"),
            ("a 0 c ->b", "b 0 c ->b", "Impossible", "secondary of c"),
            ("a 1 a", "b 1 b", "Impossible", "is primary"),
            ("a 1 a forced", "b 2 b", "Impossible", "is primary"),
            ("a 1 a", "b 0 b", "Impossible", "is primary"),
            ("a 1 a", "b 0 a superseded", "Impossible", "superseded by a"),
            ("a 0 c superseded", "b 0 a", "Impossible", "superseded by c"),
        ] {
            let decided = format!("{:?}", next_step(&status(from), &status(to), 10));
            assert!(decided.starts_with(step) && decided.contains(reason), "{from} to {to}: {decided}");
        }
    }
}

//! The commands of [`Problem`]s for members that run on Kubernetes.
//!
//! A pod is recognized by the host of its URLs, which is known also while it is down.

use crate::remedy::{Action, Remedy};
use crate::v1::{Problem, TopologyResponse};

/// Where the image has its data directory.
const DATA_DIR: &str = "/var/lib/holdfast/data";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pod<'a> {
    namespace: &'a str,
    /// `None` for the address of a Service, which may lead to any pod.
    name: Option<&'a str>,
}

impl<'a> Pod<'a> {
    /// Recognizes the hosts `<pod>.<namespace>.svc` and `<pod>.<service>.<namespace>.svc`, with any domain.
    pub fn from_url(url: &'a str) -> Option<Self> {
        let host = url.rsplit("://").next()?.split([':', '/']).next()?;
        // Operators paste the command into a shell.
        if !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte)) {
            return None;
        }
        let labels: Vec<_> = host.split('.').collect();
        let ([first, _, namespace, "svc", ..] | [first, namespace, "svc", ..]) = labels[..] else { return None };
        let has_ordinal = first.rsplit_once('-').is_some_and(|(_, ordinal)| ordinal.parse::<u32>().is_ok());
        Some(Self { namespace, name: has_ordinal.then_some(first) })
    }

    pub fn command(self, action: Action) -> String {
        let arguments = match (action, self.name) {
            (Action::Ctl(_), _) => return action.shell_command(),
            (_, None) => "get pods".to_owned(),
            (Action::ShowService | Action::StartService | Action::RequestLiveness, Some(pod)) => {
                format!("describe pod {pod}")
            }
            // The StatefulSet would start it again.
            (Action::StopService | Action::ShowLog, Some(pod)) => format!("logs {pod} --tail=50"),
            (Action::SearchLog(text), Some(pod)) => format!("logs {pod} | grep '{text}'"),
            (Action::ShowDiskSpace, Some(pod)) => format!("exec {pod} -- sh -c 'df -h {DATA_DIR}; df -i {DATA_DIR}'"),
            (Action::ListFiles, Some(pod)) => format!("exec {pod} -- ls -lR {DATA_DIR}"),
            (Action::ShowCertificate, Some(pod)) => format!("describe pod {pod} | grep SecretName"),
            (Action::LookUpHost, Some(_)) => "get pods,services".to_owned(),
            (Action::OnMachine(command), Some(pod)) => {
                format!("get pod {pod} -o wide      # then, on its node: {command}")
            }
        };
        format!("kubectl -n {} {arguments}", self.namespace)
    }
}

impl Problem {
    /// Gives it the command for a pod if `url` is that of one.
    pub fn adapt_to_url(&mut self, url: &str) {
        if let Some((pod, remedy)) = Pod::from_url(url).zip(Remedy::of(self)) {
            self.command = pod.command(remedy.action);
        }
    }
}

/// Adapts the commands for those members of `topology` that run in pods. A problem of the whole cluster is checked
/// on a member that needs the same action, or else on the one that has answered.
pub fn adapt_to_pods(mut problems: Vec<Problem>, topology: &TopologyResponse) -> Vec<Problem> {
    let action_of = |problem: &Problem| Remedy::of(problem).map(|remedy| remedy.action);
    let member_of = |problem: &Problem| {
        let alike = problems.iter().filter(|other| action_of(other) == action_of(problem));
        let id = std::iter::once(problem).chain(alike).map(|it| it.member_id).find(|id| *id != 0);
        let id = id.or(topology.header.map(|header| header.member_id))?;
        topology.members.iter().find(|member| member.id == id)
    };
    let members: Vec<_> = problems.iter().map(member_of).collect();
    for (problem, member) in problems.iter_mut().zip(members) {
        // Client URLs may be those of a Service or a load balancer.
        member.iter().flat_map(|member| &member.peer_urls).for_each(|url| problem.adapt_to_url(url));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdserverpb::ResponseHeader;
    use crate::v1::TopologyMember;

    #[test]
    fn pod_and_namespace_follow_from_the_host() {
        for (url, expected) in [
            ("https://kv-0.prod.svc:2380", "kubectl -n prod describe pod kv-0"),
            ("kv-12.prod.svc.cluster.local:2379", "kubectl -n prod describe pod kv-12"),
            ("http://kv-0.kv-peers.prod.svc.cluster.local:2380/", "kubectl -n prod describe pod kv-0"),
            ("http://kv.prod.svc:2379", "kubectl -n prod get pods"),
            ("http://kv-0.prod.example.org:2380", "systemctl status holdfast"),
            ("http://$(id)-0.prod.svc:2380", "systemctl status holdfast"),
            ("http://[::1]:2380", "systemctl status holdfast"),
        ] {
            let mut problem = Remedy::MEMBER_DOWN.problem(String::new());
            problem.adapt_to_url(url);
            assert_eq!(problem.command, expected);
        }
    }

    #[test]
    fn each_command_is_for_the_pod_that_has_the_problem() {
        let member = |(id, url): (u64, &str)| TopologyMember { id, peer_urls: vec![url.into()], ..Default::default() };
        let topology = TopologyResponse {
            header: Some(ResponseHeader { member_id: 1, ..Default::default() }),
            members: [(1, "kv-1.a.svc"), (2, "kv-2.a.svc"), (3, "n3")].map(member).into(),
            ..Default::default()
        };
        let df = "kubectl -n a exec kv-2 -- sh -c 'df -h /var/lib/holdfast/data; df -i /var/lib/holdfast/data'";
        let unknown = Remedy { name: "OF_A_LATER_VERSION", ..Remedy::CLOCK };
        let cases = [
            (0, Remedy::DISK_FULL, df),
            (2, Remedy::SNAPSHOT_SPACE, df),
            (0, Remedy::CUT_OFF, "kubectl -n a logs kv-1 | grep 'peer '"),
            (2, Remedy::NOT_READY, "kubectl -n a logs kv-2 --tail=50"),
            (3, Remedy::NOT_READY, "journalctl -u holdfast -n 50"),
            (2, Remedy::LOG_CORRUPT, "kubectl -n a get pod kv-2 -o wide      # then, on its node: dmesg | tail"),
            (2, Remedy::NO_QUORUM, "holdfastctl topology"),
            (2, unknown, "timedatectl"),
        ];
        let problems = cases.map(|(member_id, remedy, _)| Problem { member_id, ..remedy.problem(String::new()) });
        let commands: Vec<_> = adapt_to_pods(problems.into(), &topology).into_iter().map(|it| it.command).collect();
        assert_eq!(commands, cases.map(|(_, _, expected)| expected));
    }
}

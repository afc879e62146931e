//! The commands of [`Problem`]s for members that run on Kubernetes.
//!
//! Server and client write each command as for a machine with systemd; this module translates it. A pod is recognized
//! by the host of its URLs, which is known also while it is down.

use crate::v1::{Problem, TopologyResponse};

/// Where the image has its data directory.
const DATA_DIR: &str = "/var/lib/holdfast/data";
const DESCRIBE: &str = "describe pod {pod}";
/// A container has no access to the kernel's log, the disks or the time service.
const ON_NODE: &str = "get pod {pod} -o wide      # then, on its node: {command}";

/// How a command begins, and the arguments of `kubectl` that replace it. The first match counts.
const TRANSLATIONS: [(&str, &str); 12] = [
    ("systemctl stop holdfast", "logs {pod} --tail=50"),
    ("systemctl ", DESCRIBE),
    ("curl ", DESCRIBE),
    ("journalctl -u holdfast -n ", "logs {pod} --tail={rest}"),
    ("journalctl -u holdfast | ", "logs {pod} | {rest}"),
    ("df ", "exec {pod} -- sh -c '{command}'"),
    ("ls ", "exec {pod} -- ls -lR <data directory>"),
    ("openssl x509 ", "describe pod {pod} | grep SecretName"),
    ("getent hosts ", "get pods,services"),
    ("dmesg", ON_NODE),
    ("iostat", ON_NODE),
    ("timedatectl", ON_NODE),
];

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

    /// `None` for a command without a translation. Those of `holdfastctl` need none, and are returned as they are.
    pub fn translate(self, command: &str) -> Option<String> {
        if command.starts_with("holdfastctl ") {
            return Some(command.to_owned());
        }
        let (rest, form) = TRANSLATIONS.iter().find_map(|(start, form)| Some((command.strip_prefix(start)?, form)))?;
        let arguments = self.name.map_or_else(|| "get pods".to_owned(), |name| form.replace("{pod}", name));
        let arguments = arguments.replace("{rest}", rest).replace("{command}", command);
        Some(format!("kubectl -n {} {}", self.namespace, arguments.replace("<data directory>", DATA_DIR)))
    }
}

impl Problem {
    /// Translates the command if `url` is that of a pod.
    pub fn adapt_to_url(&mut self, url: &str) {
        if let Some(command) = Pod::from_url(url).and_then(|pod| pod.translate(&self.command)) {
            self.command = command;
        }
    }
}

/// Translates the commands for those members of `topology` that run in pods. A problem of the whole cluster is checked
/// on a member that has the same command, or else on the one that has answered.
pub fn adapt_to_pods(mut problems: Vec<Problem>, topology: &TopologyResponse) -> Vec<Problem> {
    let member_of = |problem: &Problem| {
        let alike = problems.iter().filter(|other| other.command == problem.command);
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
            let mut problem = Problem { command: "systemctl status holdfast".into(), ..Problem::default() };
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
        let df = "kubectl -n a exec kv-2 -- sh -c 'df -h /var/lib/holdfast/data'";
        let cases = [
            (0, "df -h <data directory>", df),
            (2, "df -h <data directory>", df),
            (0, "journalctl -u holdfast | grep 'peer '", "kubectl -n a logs kv-1 | grep 'peer '"),
            (2, "journalctl -u holdfast -n 50", "kubectl -n a logs kv-2 --tail=50"),
            (3, "journalctl -u holdfast -n 50", "journalctl -u holdfast -n 50"),
            (2, "dmesg | tail", "kubectl -n a get pod kv-2 -o wide      # then, on its node: dmesg | tail"),
            (2, "holdfastctl topology", "holdfastctl topology"),
            (2, df, df),
        ];
        let problems =
            cases.map(|(member_id, command, _)| Problem { member_id, command: command.into(), ..Default::default() });
        let commands: Vec<_> = adapt_to_pods(problems.into(), &topology).into_iter().map(|it| it.command).collect();
        assert_eq!(commands, cases.map(|(_, _, expected)| expected));
    }
}

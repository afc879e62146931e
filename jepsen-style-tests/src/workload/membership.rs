//! Adds learners that never start, removes or decommissions them, and lists the members: the list must be linearizable.
//!
//! Members of this workload are recognized by their peer URL, which nothing listens on; others are ignored.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use holdfast_base::rt;
use holdfast_proto::etcdserverpb::cluster_client::ClusterClient;
use holdfast_proto::etcdserverpb::{MemberAddRequest, MemberListRequest, MemberListResponse, MemberRemoveRequest};
use holdfast_proto::v1::DecommissionRequest;
use holdfast_proto::v1::members_client::MembersClient;
use parking_lot::Mutex;

use super::rpc::await_response_within;
use super::{CallResult, Client, Workload, WorkloadContext};
use crate::checker::linearizable::{self, CONFIGURATIONS_MAX};
use crate::checker::model::Model;
use crate::history::{Completion, Operation, OperationCounts, Recorder};
use crate::report::{Violation, linearizability_violation};

const NAME: &str = "membership";
/// On the loopback interface, so that connections fail at once.
const UNUSED_PEER_URL: &str = "http://127.250.9.9:";
const FIRST_PORT: u64 = 1;
/// A change takes several rounds of the log, and may wait for others.
const CHANGE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(8);
/// For removing all learners in the end.
const ATTEMPTS: usize = 20;

/// Identifies a member of this workload.
type Port = u64;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Action {
    Add(Port),
    Remove(Port),
    List(Option<BTreeSet<Port>>),
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(port) => write!(out, "add {port}"),
            Self::Remove(port) => write!(out, "remove {port}"),
            Self::List(None) => write!(out, "list"),
            Self::List(Some(ports)) => write!(out, "list: {ports:?}"),
        }
    }
}

struct Members;

impl Model for Members {
    type State = BTreeSet<Port>;
    type Action = Action;

    fn initial(&self) -> BTreeSet<Port> {
        BTreeSet::new()
    }

    fn step(&self, state: &BTreeSet<Port>, action: &Action) -> Option<BTreeSet<Port>> {
        let mut state = state.clone();
        match action {
            Action::Add(port) => state.insert(*port).then_some(state),
            Action::Remove(port) => state.remove(port).then_some(state),
            Action::List(seen) => seen.as_ref().is_none_or(|seen| *seen == state).then_some(state),
        }
    }

    fn is_read_only(&self, action: &Action) -> bool {
        matches!(action, Action::List(_))
    }

    fn describe(&self, state: &BTreeSet<Port>) -> String {
        format!("{state:?}")
    }
}

/// Omits unacknowledged additions of members that no other operation names. No valid order needs them, and the search
/// would try each subset of them.
fn without_unseen_additions(mut operations: Vec<Operation<Action>>) -> Vec<Operation<Action>> {
    let mut seen = BTreeSet::<Port>::new();
    for operation in &operations {
        match &operation.action {
            Action::Remove(port) => seen.extend([port]),
            Action::List(ports) => seen.extend(ports.iter().flatten()),
            Action::Add(_) => {}
        }
    }
    operations.retain(|operation| match operation.action {
        Action::Add(port) => operation.completion == Completion::Ok || seen.contains(&port),
        Action::Remove(_) | Action::List(_) => true,
    });
    operations
}

pub struct Membership {
    recorder: Recorder<Action>,
    known: Arc<Mutex<Vec<(Port, u64)>>>,
}

impl Membership {
    pub fn new(context: &WorkloadContext) -> Self {
        Self { recorder: Recorder::new(NAME, &context.timeline), known: Arc::default() }
    }
}

impl Workload for Membership {
    fn clients(&self, context: &WorkloadContext) -> Vec<BoxFuture<'static, ()>> {
        let client = |number| {
            let (recorder, known) = (self.recorder.clone(), Arc::clone(&self.known));
            let operator = Operator { client: Client::new(context, number), recorder, known, added: 0 };
            Box::pin(operator.run()) as BoxFuture<'static, ()>
        };
        (0..context.clients).map(client).collect()
    }

    fn final_reads(&self, context: &WorkloadContext) -> BoxFuture<'static, ()> {
        let (client, recorder) = (Client::new(context, context.clients), self.recorder.clone());
        let mut operator = Operator { client, recorder, known: Arc::clone(&self.known), added: 0 };
        Box::pin(async move {
            for _ in 0..ATTEMPTS {
                if operator.list().await.is_some_and(|members| members.is_empty()) {
                    return;
                }
                let known = operator.known.lock().clone();
                for (port, id) in known {
                    operator.remove(port, id).await;
                }
                rt::sleep(std::time::Duration::from_millis(200)).await;
            }
            operator.client.context().report_bad_response("removal of added members failed");
        })
    }

    fn check(&self) -> Vec<Violation> {
        let operations = without_unseen_additions(self.recorder.history().operations);
        let check = |operations: &[_]| linearizable::check(&Members, operations, CONFIGURATIONS_MAX);
        linearizability_violation(&operations, |_| NAME, check).into_iter().collect()
    }

    fn operation_counts(&self) -> OperationCounts {
        self.recorder.operation_counts()
    }
}

struct Operator {
    client: Client,
    recorder: Recorder<Action>,
    known: Arc<Mutex<Vec<(Port, u64)>>>,
    added: u64,
}

impl Operator {
    async fn run(mut self) {
        while !self.client.context().is_over() {
            match self.client.below(10) {
                0 => self.add().await,
                1..=2 => {
                    let known = self.known.lock().last().copied();
                    if let Some((port, id)) = known {
                        self.remove(port, id).await;
                    }
                }
                _ => drop(self.list().await),
            }
            self.client.context().pause_randomly().await;
        }
    }

    async fn add(&mut self) {
        self.added += 1;
        let port = FIRST_PORT + self.client.process.0 * 1_000 + self.added;
        let request = MemberAddRequest { peer_ur_ls: vec![format!("{UNUSED_PEER_URL}{port}")], is_learner: true };
        let mut cluster = ClusterClient::new(self.client.random_channel());
        let open = self.recorder.begin(self.client.process, Action::Add(port));
        match await_response_within(CHANGE_TIMEOUT, cluster.member_add(request)).await {
            CallResult::Ok(answer) => {
                if let Some(member) = answer.member {
                    self.known.lock().push((port, member.id));
                }
                open.ok(Action::Add(port));
            }
            CallResult::Failed(why) => open.failed(&why),
            CallResult::Unknown(why) | CallResult::Unexpected(why) => open.unknown(&why),
        }
    }

    async fn remove(&mut self, port: Port, id: u64) {
        let channel = self.client.random_channel();
        let decommissions = self.client.context().testbed.runs_holdfast() && self.client.below(2) == 0;
        let removal = async {
            if decommissions {
                let request = DecommissionRequest { name: format!("{id:x}") };
                MembersClient::new(channel).decommission(request).await.map(|answer| answer.map(drop))
            } else {
                ClusterClient::new(channel).member_remove(MemberRemoveRequest { id }).await.map(|it| it.map(drop))
            }
        };
        let open = self.recorder.begin(self.client.process, Action::Remove(port));
        match await_response_within(CHANGE_TIMEOUT, removal).await {
            CallResult::Ok(()) => {
                self.known.lock().retain(|known| known.1 != id);
                open.ok(Action::Remove(port));
            }
            CallResult::Failed(why) => {
                if why.contains("member not found") {
                    self.known.lock().retain(|known| known.1 != id);
                }
                open.failed(&why);
            }
            CallResult::Unknown(why) | CallResult::Unexpected(why) => open.unknown(&why),
        }
    }

    async fn list(&mut self) -> Option<BTreeSet<Port>> {
        let mut cluster = ClusterClient::new(self.client.random_channel());
        let open = self.recorder.begin(self.client.process, Action::List(None));
        match await_response_within(CHANGE_TIMEOUT, cluster.member_list(MemberListRequest { linearizable: true })).await
        {
            CallResult::Ok(answer) => {
                let ours = added_members(&answer);
                let ports: BTreeSet<Port> = ours.iter().map(|(port, _)| *port).collect();
                // Includes members whose addition was not acknowledged.
                let mut known = self.known.lock();
                let new: Vec<(Port, u64)> = ours.into_iter().filter(|one| !known.contains(one)).collect();
                known.extend(new);
                drop(known);
                open.ok(Action::List(Some(ports.clone())));
                Some(ports)
            }
            CallResult::Failed(why) | CallResult::Unknown(why) | CallResult::Unexpected(why) => {
                open.failed(&why);
                None
            }
        }
    }
}

fn added_members(answer: &MemberListResponse) -> Vec<(Port, u64)> {
    let port = |url: &String| url.strip_prefix(UNUSED_PEER_URL)?.parse().ok();
    answer.members.iter().filter_map(|member| Some((member.peer_ur_ls.iter().find_map(port)?, member.id))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Process;

    #[test]
    fn history_with_many_unknown_additions_is_decided() {
        let result = |acknowledged: &[Action]| {
            let unknown = (0..40).map(|port| (Action::Add(port), Completion::Unknown));
            let all = unknown.chain(acknowledged.iter().map(|action| (action.clone(), Completion::Ok)));
            let operations = all.enumerate().map(|(line, (action, completion))| {
                let (process, called, returned) = (Process(line as u64), 2 * line, Some(2 * line + 1));
                Operation { process, action, completion, called, returned, line }
            });
            linearizable::check(&Members, &without_unseen_additions(operations.collect()), 1_000).to_string()
        };
        let list = |ports: &[Port]| Action::List(Some(ports.iter().copied().collect()));
        assert_eq!(result(&[list(&[20]), Action::Remove(21)]), "linearizable");
        assert_eq!(result(&[list(&[20]), list(&[])]), "not-linearizable");
        assert_eq!(result(&[Action::Add(50), list(&[])]), "not-linearizable");
    }
}

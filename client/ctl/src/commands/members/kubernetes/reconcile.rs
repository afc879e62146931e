//! `kubernetes reconcile`: observes the pods and the members, takes the step that `plan` decides, and repeats that.
//!
//! It keeps no state that a second run would need, except the cluster's ID in the ConfigMap `<name>-cluster`. That
//! outlives the volumes, so that their loss never leads to a new cluster without a person's confirmation.
//!
//! The StatefulSet names the one Job that may act. An earlier Job can still finish the step that it has begun, so pods
//! are restarted by eviction: the disruption budget lets only one through.

use std::time::Duration;

use clap::Args;
use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_client::Reason;
use holdfast_client::proto::reason::Cause;
use holdfast_client::proto::v1::replication_status::Role;
use serde_json::{Value, json};

use super::api::{Api, text};
use super::events::Events;
use super::plan::{Desired, Observed, Pod, PodStatus, Step};
use super::{Waiting, kept_metadata};
use crate::commands::members::init::{Attempt, InitArgs, ROOT, parse_cluster_id, try_initialize};
use crate::commands::members::member::decommission;
use crate::failure::{Failure, warn};
use crate::flags::values::positive_duration;
use crate::output::line;
use crate::session::Session;

const JOB_ANNOTATION: &str = "holdfast/job";
/// The clients' Service selects the pods that have it with the value "true".
const SERVING_LABEL: &str = "holdfast/serving";
/// For all nodes to learn that a Service has lost a pod.
const SERVICE_UPDATE_TIME: Duration = Duration::from_secs(3);
const CLUSTER_ID_KEY: &str = "cluster-id";
/// In the ConfigMap: the values of the chart that were on when the last Job ran, separated by commas.
const ENABLED_KEY: &str = "enabled";

#[derive(Debug, Args)]
pub(crate) struct ReconcileArgs {
    /// Name of the StatefulSet
    name: String,
    /// Name of this Job. It acts only while the StatefulSet's annotation holdfast/job has that name
    #[arg(long, value_name = "NAME")]
    job: String,
    /// Number of members
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    replicas: u8,
    /// Peer URL of the members, with {pod} for the name of each
    #[arg(long, value_name = "URL")]
    peer_url: String,
    /// Values of the chart that are on, and that clients must know of
    #[arg(long, value_name = "VALUE", value_delimiter = ',')]
    enabled: Vec<String>,
    /// Those of them that are on only by default. The Job fails if the release had one of them off
    #[arg(long, value_name = "VALUE", value_delimiter = ',')]
    by_default: Vec<String>,
    /// Confirms that the recorded cluster, which has this ID, is lost, and that a new one may be created
    #[arg(long, value_name = "ID", value_parser = parse_cluster_id)]
    replaces: Option<u64>,
    /// Fail if not everything is done by then
    #[arg(long, default_value = "1h", value_parser = positive_duration)]
    job_timeout: Duration,
    #[command(flatten)]
    init: InitArgs,
}

/// The result of one round.
enum Progress {
    Changed(String),
    Waiting(String),
    Ended(Result<String, Failure>),
}

struct Reconciler<'a> {
    session: &'a Session,
    api: &'a Api,
    args: &'a ReconcileArgs,
    desired: Desired<'a>,
    was_current_job: bool,
    is_initialized: bool,
}

pub(super) async fn reconcile(session: &Session, api: &Api, args: &ReconcileArgs) -> Result<(), Failure> {
    let mut events = Events::new(api, &args.job);
    let result = run_rounds(session, api, args, &mut events).await;
    if let Err(failure) = &result {
        events.report_failure(failure.message()).await;
    }
    result
}

async fn run_rounds(
    session: &Session,
    api: &Api,
    args: &ReconcileArgs,
    events: &mut Events<'_>,
) -> Result<(), Failure> {
    args.init.root_password(session)?;
    let desired = Desired { name: &args.name, replicas: args.replicas.into(), peer_url: &args.peer_url };
    let mut reconciler = Reconciler { session, api, args, desired, was_current_job: false, is_initialized: false };
    let mut waiting = Waiting::new(args.job_timeout);
    loop {
        let reason = match reconciler.run_round().await {
            Ok(Progress::Changed(change)) => {
                line(&change)?;
                events.record_progress();
                waiting.check_deadline(&change)?;
                continue;
            }
            Ok(Progress::Ended(result)) => return line(&result?),
            Ok(Progress::Waiting(reason)) => reason,
            Err(failure) => with_advice(failure.message()),
        };
        events.report_wait(&reason).await;
        waiting.wait(&reason).await?;
    }
}

fn with_advice(reason: &str) -> String {
    let is_about_login = [Reason::AuthFailed, Reason::UserEmpty].into_iter().any(|it| Cause::Error(it).is_in(reason));
    let advice = "; set auth.enabled, and auth.existingSecret with the password that root has in this cluster's data";
    format!("{reason}{}", if is_about_login { advice } else { "" })
}

impl Reconciler<'_> {
    fn set_path(&self) -> String {
        format!("/apis/apps/v1/namespaces/{}/statefulsets/{}", self.api.namespace, self.args.name)
    }

    /// An error is a reason to try again.
    async fn run_round(&mut self) -> Result<Progress, Failure> {
        // First, because it can take seconds, in which the pods may change.
        let topology = self.session.client.topology().await.map_err(|error| error.to_string());
        let set = self.api.get(&self.set_path()).await?.unwrap_or_default();
        let job = text(&set["metadata"]["annotations"][JOB_ANNOTATION]);
        if job != self.args.job {
            let reason = format!("StatefulSet {} belongs to the Job {job:?}", self.args.name);
            return Ok(if self.was_current_job { Progress::Ended(Ok(reason)) } else { Progress::Waiting(reason) });
        }
        if !self.was_current_job
            && let Some(value) = self.switched_by_default().await?
        {
            return Ok(Progress::Ended(Err(Failure::error(format!(
                "{value} is on by default, but this release may have it off: set it to false, or to true once the \
                 clients are ready; see docs/start/helm.md#tls-and-authentication"
            )))));
        }
        self.was_current_job = true;
        if set["status"]["observedGeneration"] != set["metadata"]["generation"] {
            return Ok(Progress::Waiting("the StatefulSet's status is outdated".to_owned()));
        }
        let are_pods_available = set["status"]["availableReplicas"] == set["spec"]["replicas"];
        let spread = &set["spec"]["template"]["spec"]["topologySpreadConstraints"][0];
        let observed = Observed {
            pods: self.pods(&set).await?,
            zones_min: spread["minDomains"].as_u64().unwrap_or(0) as usize,
            are_pods_available,
            topology,
            is_initialized: self.is_initialized,
        };
        Ok(match self.take_step(&set, &observed).await? {
            Progress::Waiting(reason) => Progress::Waiting(self.desired.with_unscheduled_pod(reason, &observed)),
            progress => progress,
        })
    }

    fn record_name(&self) -> String {
        format!("{}-cluster", self.args.name)
    }

    /// A value whose default would lock out the clients of a cluster that exists. `checks.yaml` rejects the same, but
    /// cannot read the record if a GitOps tool renders the chart.
    async fn switched_by_default(&self) -> Result<Option<&String>, Failure> {
        let Some(record) = self.api.get(&self.api.path("configmaps", &self.record_name())).await? else {
            return Ok(None);
        };
        let enabled: Vec<&str> = text(&record["data"][ENABLED_KEY]).split(',').collect();
        Ok(self.args.by_default.iter().find(|value| !enabled.contains(&value.as_str())))
    }

    async fn pods(&self, set: &Value) -> Result<Vec<Pod>, Failure> {
        let mut pods = Vec::new();
        for ordinal in 0..set["spec"]["replicas"].as_u64().unwrap_or(0) as usize {
            let pod = self.api.get(&self.api.path("pods", &self.desired.pod_name(ordinal))).await?;
            pods.push(read_pod(&pod.unwrap_or_default(), set));
        }
        Ok(pods)
    }

    async fn take_step(&mut self, set: &Value, observed: &Observed) -> Result<Progress, Failure> {
        let (client, desired) = (&self.session.client, &self.desired);
        Ok(Progress::Changed(match desired.next_step(observed) {
            Step::Scale { replicas } => {
                // Fails if the StatefulSet has changed since it was read.
                let metadata = json!({ "resourceVersion": set["metadata"]["resourceVersion"] });
                let scale = json!({ "metadata": metadata, "spec": { "replicas": replicas } });
                self.api.patch(&format!("{}/scale", self.set_path()), &scale).await?;
                format!("StatefulSet scaled to {replicas} pods")
            }
            Step::Initialize => return self.initialize(observed).await,
            Step::Add(ordinal) => {
                client.member_add([desired.peer_url(ordinal)], JoinAs::Voter).await?;
                format!("Member {} added", desired.pod_name(ordinal))
            }
            Step::Retire(ordinal) => {
                self.label_as_serving(ordinal, "false").await?;
                tokio::time::sleep(SERVICE_UPDATE_TIME).await;
                format!("Pod {} gets no new clients", desired.pod_name(ordinal))
            }
            Step::Reinstate(ordinal) => {
                self.label_as_serving(ordinal, "true").await?;
                format!("Pod {} gets new clients again", desired.pod_name(ordinal))
            }
            Step::Decommission(member) => {
                decommission(self.session, &member).await?;
                format!("Member {member} decommissioned")
            }
            Step::Restart { ordinal, successor } => {
                let name = desired.pod_name(ordinal);
                // If this fails, the member transfers leadership when it stops.
                if let Some(successor) = successor
                    && let Err(error) = client.move_leader(successor).await
                {
                    warn(&format!("Note: leadership not moved from {name}: {error}"));
                }
                let options = json!({ "preconditions": { "uid": observed.pods[ordinal].uid } });
                let eviction = json!({
                    "apiVersion": "policy/v1",
                    "kind": "Eviction",
                    "metadata": { "name": name },
                    "deleteOptions": options,
                });
                self.api.post(&format!("{}/eviction", self.api.path("pods", &name)), &eviction).await?;
                format!("Pod {name} is outdated, and restarts")
            }
            Step::Wait(reason) => return Ok(Progress::Waiting(reason)),
            Step::Fail(reason) => return Ok(Progress::Ended(Err(Failure::error(reason)))),
            Step::Done => return Ok(Progress::Ended(Ok("All members are ready and up to date".to_owned()))),
        }))
    }

    async fn label_as_serving(&self, ordinal: usize, value: &str) -> Result<(), Failure> {
        let path = self.api.path("pods", &self.desired.pod_name(ordinal));
        self.api.patch(&path, &json!({ "metadata": { "labels": { SERVING_LABEL: value } } })).await
    }

    async fn initialize(&mut self, observed: &Observed) -> Result<Progress, Failure> {
        let name = self.record_name();
        let path = self.api.path("configmaps", &name);
        let record = self.api.get(&path).await?.unwrap_or_default();
        let recorded = record["data"][CLUSTER_ID_KEY].as_str().map(parse_cluster_id).transpose();
        let recorded = recorded.map_err(|wrong| Failure::error(format!("ConfigMap {name} is invalid: {wrong}")))?;
        let mut cluster_id = recorded.filter(|id| Some(*id) != self.args.replaces);
        // An operator has confirmed a recovery, so its cluster takes the place of the recorded one.
        let found = observed.topology.as_ref().ok().and_then(|topology| Some(topology.header?.cluster_id));
        if cluster_id.zip(found).is_some_and(|(recorded, found)| recorded != found)
            && found == Some(self.session.client.list_set_aside().await?.recovered_cluster_id)
        {
            cluster_id = found;
        }
        let cluster = match try_initialize(self.session, &InitArgs { cluster_id, ..self.args.init.clone() }).await {
            Ok(Attempt::Done(cluster)) => cluster,
            Ok(Attempt::OtherInitRuns(_)) => {
                return Ok(Progress::Waiting("an earlier Job creates the cluster".to_owned()));
            }
            Ok(Attempt::Obstacle(obstacle) | Attempt::OutcomeUnknown(obstacle)) => {
                return Ok(Progress::Waiting(obstacle));
            }
            Ok(Attempt::ClusterMissing(id)) => {
                return Ok(Progress::Waiting(format!(
                    "cluster {id:x} not found: the members that answer are empty. If its volumes are lost for good, \
                     run `holdfastctl recover` in a pod, or set init.replaces={id:x}; see \
                     docs/start/helm.md#a-lost-quorum"
                )));
            }
            Err(failure) => {
                let reason = format!("{}\nHint: in the chart, see the values of `init`", failure.message());
                return Ok(Progress::Ended(Err(Failure::error(reason))));
            }
        };
        let id = format!("{:x}", cluster.cluster_id);
        if Some(cluster.cluster_id) == self.args.replaces {
            let reason = format!("cluster {id} still exists: delete the volumes that have it, or remove init.replaces");
            return Ok(Progress::Ended(Err(Failure::error(reason))));
        }
        if cluster.is_new {
            self.session.printer.show(&cluster)?;
        }
        let metadata = kept_metadata(&name, &self.args.name);
        let data = json!({ CLUSTER_ID_KEY: id, ENABLED_KEY: self.args.enabled.join(",") });
        let record = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data });
        self.api.apply(&path, &record).await?;
        if let Some(password) = self.args.init.root_password(self.session)? {
            self.enable_auth(password).await?;
        }
        self.is_initialized = true;
        Ok(Progress::Changed(format!("ConfigMap {name} has the cluster's ID")))
    }

    /// For a cluster that began without authentication. An earlier root is replaced, because any client could have
    /// created it.
    async fn enable_auth(&self, password: &str) -> Result<(), Failure> {
        let client = &self.session.client;
        if client.auth_status().await?.enabled {
            return Ok(());
        }
        if client.topology().await?.replication.is_some_and(|status| status.role() != Role::Primary) {
            return Err(Failure::error(
                "authentication is off, and only the primary can turn it on; set auth.enabled in its release",
            ));
        }
        if client.user_list().await?.users.iter().any(|user| user == ROOT) {
            client.user_delete(ROOT).await?;
        }
        client.user_add(ROOT, Some(password)).await?;
        client.user_grant_role(ROOT, ROOT).await?;
        client.auth_enable().await?;
        line("Authentication enabled")
    }
}

/// `pod` is null if it does not exist.
fn read_pod(pod: &Value, set: &Value) -> Pod {
    let metadata = &pod["metadata"];
    let conditions = || pod["status"]["conditions"].as_array().into_iter().flatten();
    let status = if pod.is_null() || !metadata["deletionTimestamp"].is_null() {
        PodStatus::Missing
    } else if conditions().any(|condition| condition["type"] == "Ready" && condition["status"] == "True") {
        PodStatus::Ready
    } else {
        PodStatus::NotReady
    };
    let is_outdated = metadata["labels"]["controller-revision-hash"] != set["status"]["updateRevision"];
    let is_retired = metadata["labels"][SERVING_LABEL] == "false";
    let unscheduled = conditions().find(|it| it["type"] == "PodScheduled" && it["status"] == "False");
    let unscheduled_because = unscheduled.map(|condition| text(&condition["message"]).to_owned());
    Pod { uid: text(&metadata["uid"]).to_owned(), status, is_outdated, is_retired, unscheduled_because }
}

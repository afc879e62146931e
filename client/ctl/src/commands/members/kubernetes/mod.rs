//! `kubernetes`: what the pods of the Helm chart run. Each command works in its pod's namespace, and can be repeated.
//!
//! ```text
//! reconcile     the Job that creates the cluster, changes its members and restarts their pods: observes and acts
//! plan          its decisions
//! events        its reasons to wait or fail, as Events
//! secrets       the Job that keeps CAs, certificates and root's password in Secrets
//! certificates  issues those certificates
//! api           the Kubernetes API
//! ```

mod api;
mod certificates;
mod events;
mod plan;
mod reconcile;
mod secrets;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Subcommand;
use serde_json::{Value, json};

use self::api::Api;
use crate::failure::{Failure, warn};
use crate::interruption::Interruptions;
use crate::output::line;
use crate::session::Session;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Covers a restart of the API server, and permissions that are created after the pod.
const API_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Creates the cluster of a StatefulSet, adds and removes members, and restarts outdated pods one at a time
    Reconcile(Box<reconcile::ReconcileArgs>),
    /// Creates the Secrets that are missing, and renews certificates
    Secrets(secrets::SecretsArgs),
    /// Writes the zone of a node into a configuration file of the server
    Zone {
        node: String,
        #[arg(long, value_name = "FILE")]
        config_file: PathBuf,
    },
}

pub(crate) async fn kubernetes(session: &Session, command: KubernetesCommand) -> Result<(), Failure> {
    let api = Api::in_pod()?;
    let run = async {
        match command {
            KubernetesCommand::Reconcile(args) => reconcile::reconcile(session, &api, &args).await,
            KubernetesCommand::Secrets(args) => retry(|| secrets::ensure(&api, &args)).await,
            KubernetesCommand::Zone { node, config_file } => retry(|| write_zone(&api, &node, &config_file)).await,
        }
    };
    // The first process of a container ignores the signals that it does not handle.
    let mut interruptions = Interruptions::listen()?;
    tokio::select! {
        biased;
        _ = interruptions.next() => Err(Failure::interrupted("interrupted; the next run continues")),
        result = run => result,
    }
}

/// For an object that outlives the release. With an owner or the release's labels, a GitOps tool would delete it.
fn kept_metadata(name: &str, stateful_set: &str) -> Value {
    json!({ "name": name, "labels": { "holdfast/cluster": stateful_set } })
}

async fn write_zone(api: &Api, node: &str, file: &Path) -> Result<(), Failure> {
    let found = api.get(&format!("/api/v1/nodes/{node}")).await?;
    let found = found.ok_or_else(|| Failure::error(format!("node not found: {node}")))?;
    let zone = &found["metadata"]["labels"][ZONE_LABEL];
    // JSON is YAML too.
    let config = if zone.is_string() { format!("zone: {zone}") } else { "{}".to_owned() };
    std::fs::write(file, &config)
        .map_err(|error| Failure::file(&format!("cannot write {}", file.display()), &error))?;
    line(&if zone.is_string() { config } else { format!("no zone: node {node} has no label {ZONE_LABEL}") })
}

async fn retry<F: Future<Output = Result<(), Failure>>>(attempt: impl Fn() -> F) -> Result<(), Failure> {
    let mut waiting = Waiting::new(API_TIMEOUT);
    while let Err(failure) = attempt().await {
        waiting.wait(failure.message()).await?;
    }
    Ok(())
}

/// The time between two attempts.
struct Waiting {
    deadline: Instant,
    reason: String,
}

impl Waiting {
    fn new(timeout: Duration) -> Self {
        Self { deadline: Instant::now() + timeout, reason: String::new() }
    }

    fn check_deadline(&self, reason: &str) -> Result<(), Failure> {
        if Instant::now() >= self.deadline {
            return Err(Failure::error(format!("timed out: {reason}; repair that, and upgrade the release again")));
        }
        Ok(())
    }

    /// Prints the reason if it is new. Fails with it after the timeout.
    async fn wait(&mut self, reason: &str) -> Result<(), Failure> {
        self.check_deadline(reason)?;
        if reason != self.reason {
            warn(&format!("Waiting: {reason}"));
            reason.clone_into(&mut self.reason);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

//! Events on the Job, so that the reason for a timeout of Helm shows in `kubectl events` and in GitOps tools.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use holdfast_client::proto::utc_text;
use serde_json::json;

use super::api::Api;
use crate::failure::warn;

/// Shorter waits are part of every change. Also the least time between two Events.
const WAIT_MIN: Duration = Duration::from_secs(20);
const MESSAGE_CHARS_MAX: usize = 1000;

pub(super) struct Events<'a> {
    api: &'a Api,
    job: &'a str,
    /// Of the last progress or Event.
    quiet_since: Instant,
    reported: String,
}

impl<'a> Events<'a> {
    pub(super) fn new(api: &'a Api, job: &'a str) -> Self {
        Self { api, job, quiet_since: Instant::now(), reported: String::new() }
    }

    pub(super) fn record_progress(&mut self) {
        self.quiet_since = Instant::now();
        self.reported.clear();
    }

    pub(super) async fn report_wait(&mut self, reason: &str) {
        if self.quiet_since.elapsed() >= WAIT_MIN && reason != self.reported {
            self.quiet_since = Instant::now();
            if self.post("Waiting", reason).await {
                reason.clone_into(&mut self.reported);
            }
        }
    }

    pub(super) async fn report_failure(&self, reason: &str) {
        self.post("Failed", reason).await;
    }

    /// Returns whether the Event was created. The Job goes on without it.
    async fn post(&self, reason: &str, message: &str) -> bool {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = utc_text(since_epoch.as_secs() * 1000);
        let event = json!({
            "metadata": { "generateName": format!("{}-", self.job) },
            "involvedObject": {
                "apiVersion": "batch/v1",
                "kind": "Job",
                "namespace": self.api.namespace,
                "name": self.job,
                "uid": std::env::var("JOB_UID").unwrap_or_default(),
            },
            "type": "Warning",
            "reason": reason,
            "message": message.chars().take(MESSAGE_CHARS_MAX).collect::<String>(),
            "source": { "component": "holdfastctl" },
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        });
        let posted = self.api.post(&format!("/api/v1/namespaces/{}/events", self.api.namespace), &event).await;
        posted.inspect_err(|failure| warn(&format!("Note: no Event created: {}", failure.message()))).is_ok()
    }
}

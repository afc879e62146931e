//! Membership changes and leadership transfers.
//!
//! Tests use the first half: it waits, and panics after `WAIT_TIMEOUT`. Fault injection uses the second: it has a time
//! limit, returns errors, and resolves unknown outcomes by listing the members.

use std::time::{Duration, Instant};

use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::{AlarmType, Member};

use super::cluster::ProcessCluster;
use super::cluster_spec::Server;
use super::node_process::JoinMode;
use super::wait::{WAIT_TIMEOUT, until};
use crate::testbed::NodeIndex;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl ProcessCluster {
    /// By a linearizable read.
    pub async fn members(&self) -> Vec<Member> {
        let client = self.client();
        until(WAIT_TIMEOUT, "member list", || async {
            client.member_list().await.map(|list| list.members).map_err(|error| error.to_string())
        })
        .await
    }

    /// # Panics
    /// If the node is not a member.
    pub async fn member_id(&self, index: NodeIndex) -> u64 {
        let url = self.peer_url(index);
        let member = self.members().await.into_iter().find(|member| member.peer_ur_ls.contains(&url));
        member.unwrap_or_else(|| panic!("{} is not a member", self.name(index))).id
    }

    /// Waits until a member has published itself. A member that is removed before that halts.
    pub async fn wait_published(&self, index: NodeIndex) {
        self.wait_for_log(index, "ready to serve client requests").await;
    }

    /// Does not stop the process.
    pub async fn remove_member(&self, index: NodeIndex) {
        let id = self.member_id(index).await;
        let client = self.client();
        until(WAIT_TIMEOUT, "removal of a member", || async {
            match client.member_remove(id).await {
                Ok(_) => Ok(()),
                Err(error) if error.message().contains("member not found") => Ok(()),
                Err(error) => Err(error.to_string()),
            }
        })
        .await;
    }

    /// The next start joins the cluster. The data directory must be empty.
    pub async fn add_member(&mut self, index: NodeIndex, role: JoinAs) -> u64 {
        let (client, url) = (self.client(), self.peer_url(index));
        // etcd rejects a change while its members have been connected for less than five seconds.
        let answer = until(WAIT_TIMEOUT, "addition of a member", || async {
            client.member_add([url.clone()], role).await.map_err(|error| error.to_string())
        })
        .await;
        let id = answer.member.expect("the answer names the new member").id;
        self.set_role(index, JoinMode::Joiner, &self.initial_cluster(&answer.members));
        id
    }

    /// The value of `--initial-cluster`.
    pub(super) fn initial_cluster(&self, members: &[Member]) -> String {
        let named = |member: &Member| {
            let url = member.peer_ur_ls.first()?;
            let node = self.nodes.iter().find(|node| node.peer_url() == *url)?;
            Some(format!("{}={url}", node.name))
        };
        members.iter().filter_map(named).collect::<Vec<_>>().join(",")
    }

    /// Waits until the learner has caught up.
    pub async fn promote(&self, id: u64) {
        let client = self.client();
        until(WAIT_TIMEOUT, "promotion of a learner", || async {
            client.member_promote(id).await.map(drop).map_err(|error| error.to_string())
        })
        .await;
    }

    pub async fn move_leader(&self, to: NodeIndex) {
        let (client, id) = (self.client(), self.member_id(to).await);
        until(WAIT_TIMEOUT, "change of leadership", || async {
            client.move_leader(id).await.map(drop).map_err(|error| error.to_string())
        })
        .await;
        // The other nodes learn of it with the next heartbeat.
        let _elected = tokio::time::timeout(Duration::from_secs(5), self.wait_leader(None)).await;
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ChangeError {
    #[error("member list failed for {0:?}: {1}")]
    Unlisted(Duration, String),
    #[error("rejected: {0}")]
    Rejected(String),
}

impl ProcessCluster {
    /// By a linearizable read, retried until `limit`.
    async fn listed(&self, limit: Duration) -> Result<Vec<Member>, ChangeError> {
        let (begun, client) = (Instant::now(), self.watcher(REQUEST_TIMEOUT));
        loop {
            match client.member_list().await {
                Ok(list) => return Ok(list.members),
                Err(error) if begun.elapsed() > limit => return Err(ChangeError::Unlisted(limit, error.to_string())),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn id_of(&self, index: NodeIndex, limit: Duration) -> Result<Option<u64>, ChangeError> {
        let url = self.peer_url(index);
        let members = self.listed(limit).await?;
        Ok(members.iter().find(|member| member.peer_ur_ls.contains(&url)).map(|member| member.id))
    }

    /// Adds the node unless it is a member, and prepares its next start. Removes the data of a node that is not a
    /// member.
    pub(super) async fn try_join(
        &mut self,
        index: NodeIndex,
        role: JoinAs,
        limit: Duration,
    ) -> Result<(), ChangeError> {
        let (begun, url) = (Instant::now(), self.peer_url(index));
        let is_listed = |members: &[Member]| members.iter().any(|member| member.peer_ur_ls.contains(&url));
        let members = self.listed(limit).await?;
        if is_listed(&members) {
            // An attempt with unknown outcome may have added it; it has not run since.
            if !self.data_dir(index).exists() {
                self.set_role(index, JoinMode::Joiner, &self.initial_cluster(&members));
            }
            return Ok(());
        }
        if self.data_dir(index).exists() {
            let wiped = std::fs::remove_dir_all(self.data_dir(index));
            wiped.map_err(|error| ChangeError::Rejected(format!("data removal failed: {error}")))?;
        }
        loop {
            let rejected = match self.watcher(REQUEST_TIMEOUT).member_add([url.clone()], role).await {
                Ok(_) => String::new(),
                Err(error) => error.to_string(),
            };
            let members = self.listed(limit).await?;
            if is_listed(&members) {
                self.set_role(index, JoinMode::Joiner, &self.initial_cluster(&members));
                return Ok(());
            }
            if begun.elapsed() > limit {
                return Err(ChangeError::Rejected(rejected));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Does not stop the process.
    pub(super) async fn try_leave(&self, index: NodeIndex, limit: Duration) -> Result<(), ChangeError> {
        let begun = Instant::now();
        while let Some(id) = self.id_of(index, limit).await? {
            if let Err(error) = self.watcher(REQUEST_TIMEOUT).member_remove(id).await {
                if begun.elapsed() > limit {
                    return Err(ChangeError::Rejected(error.to_string()));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Ignores learners, which the workload `membership` leaves behind. In etcd every member added here votes at once.
    pub(super) async fn all_vote(&self, members: usize) -> bool {
        if self.server() == Server::Etcd {
            return true;
        }
        let Ok(known) = self.watcher(REQUEST_TIMEOUT).topology().await else { return false };
        let voters: u32 = known.zones.iter().map(|zone| zone.voters).sum();
        voters as usize == members
    }

    /// After a full disk has free space again. etcd's alarms must be disarmed.
    pub(super) async fn clear_alarms(&self, limit: Duration) -> Result<(), ChangeError> {
        let (begun, client) = (Instant::now(), self.watcher(REQUEST_TIMEOUT));
        loop {
            let left = match client.alarms().await {
                Ok(list) if list.alarms.is_empty() => return Ok(()),
                Ok(list) => format!("alarms raised: {:?}", list.alarms),
                Err(error) => error.to_string(),
            };
            if begun.elapsed() > limit {
                return Err(ChangeError::Rejected(left));
            }
            if self.server() == Server::Etcd {
                let _disarmed = client.alarm_disarm(0, AlarmType::Nospace).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn try_move_leader(&self, to: NodeIndex, limit: Duration) -> Result<(), ChangeError> {
        let not_member = || ChangeError::Rejected(format!("{} is not a member", self.name(to)));
        let id = self.id_of(to, limit).await?.ok_or_else(not_member)?;
        match self.watcher(limit).move_leader(id).await.map_err(|error| error.to_string()) {
            Ok(_) => Ok(()),
            // The leader has stepped down all the same.
            Err(error) if error.contains("was elected instead") => Ok(()),
            Err(error) => Err(ChangeError::Rejected(error)),
        }
    }
}

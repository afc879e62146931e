//! Queries other members for the terms of log entries of which this member has lost everything.
//!
//! The entry after the lost ones is known. A member that has the same entry, by term and index, also has the same
//! entries before it (Raft's log matching property), so its terms are those that were lost.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::LogId;
use holdfast_proto::peer::HelloRequest;

use super::bootstrap;
use super::open::ResolvedIdentity;
use crate::net::Dialer;
use crate::node::settings::Settings;
use crate::raft::{Acknowledged, PeerPool};
use crate::repair::fetch_terms;

/// The other members may be starting too.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The terms of `lost`, which ends directly before `next`. `None` if no member has sent them in time.
pub async fn fetch(
    settings: &Settings,
    resolved: &ResolvedIdentity,
    (dialer, acknowledged): (&Dialer, &Arc<Acknowledged>),
    lost: Range<u64>,
    next: LogId,
) -> Option<BTreeMap<u64, u64>> {
    let identity = &resolved.identity;
    let peers =
        PeerPool::new(identity.cluster, (identity.member, settings.role), dialer.clone(), Arc::clone(acknowledged));
    let pending_call = async {
        loop {
            for (url, answer) in bootstrap::query_peers(settings, dialer, HelloRequest::default()).await {
                if answer.cluster_id != identity.cluster.0 || answer.member_id == 0 {
                    continue;
                }
                peers.set_address(answer.member_id, &[url]);
                if let Some(terms) = fetch_terms(&peers, answer.member_id, &lost, next).await {
                    return terms;
                }
            }
            rt::sleep(RETRY_INTERVAL).await;
        }
    };
    let terms = rt::timeout(TIMEOUT, Box::pin(pending_call)).await.ok()?;
    tracing::warn!(first = lost.start, last = lost.end - 1, "terms of lost log entries fetched");
    Some(lost.zip(terms).collect())
}

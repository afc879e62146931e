//! Compares the final content of each member with the acknowledged writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_node::net;
use holdfast_proto::etcdserverpb::RangeRequest;
use holdfast_proto::etcdserverpb::kv_client::KvClient;

use crate::checker::durability::{AcknowledgedWrites, StoredKey};
use crate::testbed::{NodeIndex, Testbed, run_as_client};
use crate::workload::{CallResult, await_response};

const PAGE_KEYS: i64 = 500;
/// Acknowledged writes that are read at their own revision.
const HISTORICAL_READS_MAX: usize = 100;
const ATTEMPTS: usize = 20;
const COMPACTED: &str = "compacted";

/// Returns the number of acknowledged writes, and the lost ones.
pub async fn check(
    testbed: &Arc<dyn Testbed>,
    nodes: Vec<NodeIndex>,
    acknowledged: AcknowledgedWrites,
) -> (usize, Vec<String>) {
    let channels: Vec<(NodeIndex, net::Channel)> =
        nodes.into_iter().map(|node| (node, testbed.channel(node))).collect();
    run_as_client(testbed, async move {
        let (mut lost, mut shown) = (Vec::new(), Vec::new());
        for (node, channel) in &channels {
            let name = format!("n{}", node + 1);
            match read_content(channel).await {
                Ok(content) => {
                    lost.extend(acknowledged.check(&content).iter().map(|lost| format!("on {name}: {lost}")));
                    shown.push((*node, channel));
                }
                Err(why) => lost.push(format!("{name}: content unreadable: {why}")),
            }
        }
        let step = acknowledged.len().div_ceil(HISTORICAL_READS_MAX).max(1);
        // Skipped if no member returned its content.
        for (at, (key, revision, value)) in acknowledged.each().step_by(step).enumerate().filter(|_| !shown.is_empty())
        {
            let (node, channel) = shown[at % shown.len()];
            if let Err(what) = check_historical_read(channel, key, revision, value).await {
                lost.push(format!("on n{}: {what}", node + 1));
            }
        }
        (acknowledged.len(), lost)
    })
    .await
}

/// The node's own state, by serializable reads.
async fn read_content(channel: &net::Channel) -> Result<BTreeMap<String, StoredKey>, String> {
    let mut content = BTreeMap::new();
    let mut from = Bytes::from_static(b"\0");
    loop {
        let request = RangeRequest {
            key: from.clone(),
            range_end: Bytes::from_static(b"\0"),
            limit: PAGE_KEYS,
            serializable: true,
            ..RangeRequest::default()
        };
        let page = read_with_retries(channel, request).await?;
        for kv in &page.kvs {
            let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
            // Other values belong to workloads that check their content themselves.
            if let Ok(value) = text(&kv.value).parse() {
                content.insert(text(&kv.key), StoredKey { value, modified: kv.mod_revision });
            }
        }
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(content) };
        from = last.key.iter().copied().chain([0]).collect();
    }
}

async fn check_historical_read(channel: &net::Channel, key: &str, revision: i64, value: u64) -> Result<(), String> {
    let request = RangeRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        revision,
        serializable: true,
        ..RangeRequest::default()
    };
    match read_with_retries(channel, request).await {
        Ok(answer) => match answer.kvs.first() {
            Some(kv) if kv.value == value.to_string() && kv.mod_revision == revision => Ok(()),
            other => Err(format!("acknowledged write lost: {key} = {value} at {revision}, found {other:?}")),
        },
        Err(why) if why.contains(COMPACTED) => Ok(()),
        Err(why) => Err(format!("read failed: {key} at {revision}: {why}")),
    }
}

async fn read_with_retries(
    channel: &net::Channel,
    request: RangeRequest,
) -> Result<holdfast_proto::etcdserverpb::RangeResponse, String> {
    let mut last = String::new();
    for _ in 0..ATTEMPTS {
        let own_answer = async {
            let response = KvClient::new(channel.clone()).range(request.clone()).await?;
            let is_proxied = response.metadata().contains_key("holdfast-proxied");
            if is_proxied { Err(tonic::Status::unavailable("answered by another member")) } else { Ok(response) }
        };
        match await_response(own_answer).await {
            CallResult::Ok(answer) => return Ok(answer),
            CallResult::Failed(why) if why.contains(COMPACTED) => return Err(why),
            CallResult::Failed(why) | CallResult::Unknown(why) | CallResult::Unexpected(why) => last = why,
        }
        rt::sleep(Duration::from_millis(200)).await;
    }
    Err(last)
}

//! `LeaseKeepAlive`: each renewal of the application is one call, which is repeated and hedged like a read.
//!
//! Nothing upstream outlives a renewal, and a renewal is given up after the client's `request_timeout`. So the lease of
//! an application that is dead or frozen expires.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesOrdered;
use holdfast_client::relay::{ReadKind, is_passing, rt};
use holdfast_proto::etcdserverpb::LeaseKeepAliveRequest;
use tonic::{Status, Streaming};

use crate::mutants::Mutant;
use crate::service::{AgentCall, request_failure};
use crate::{Messages, decode, encode, locks};

/// Of one stream. The responses keep the order of the requests.
const RENEWALS_IN_FLIGHT_MAX: usize = 256;
/// Further ones are received meanwhile: the HTTP/2 library closes a connection with many unread small messages.
const RENEWALS_WAITING_MAX: usize = 128 * 1024;

pub(crate) fn serve(call: &AgentCall, mut requests: Streaming<Bytes>) -> Messages {
    let call = AgentCall { caller: call.caller.with_timeout(None), ..call.clone() };
    Box::pin(async_stream::stream! {
        let (mut waiting, mut in_flight) = (VecDeque::new(), FuturesOrdered::new());
        // Like a member, the stream answers the renewals that it has received before it reports a rejected one.
        let (mut is_open, mut rejection) = (true, None);
        loop {
            while in_flight.len() < RENEWALS_IN_FLIGHT_MAX && let Some(id) = waiting.pop_front() {
                in_flight.push_back(renew(&call, id));
            }
            let is_receiving = is_open && rejection.is_none() && waiting.len() < RENEWALS_WAITING_MAX;
            let renewed = tokio::select! {
                biased;
                Some(renewed) = in_flight.next() => renewed,
                request = requests.message(), if is_receiving => {
                    match request.map_err(request_failure).and_then(|request| request.map(decode).transpose()) {
                        Ok(Some(LeaseKeepAliveRequest { id })) => waiting.push_back(id),
                        Ok(None) => is_open = false,
                        Err(status) => rejection = Some(status),
                    }
                    continue;
                }
                else => break,
            };
            match renewed {
                Ok(response) => yield Ok(response),
                Err(status) if is_passing(&status) => {
                    rejection = Some(status);
                    break;
                }
                Err(status) => rejection = rejection.or(Some(status)),
            }
        }
        if let Some(status) = rejection {
            yield Err(status);
        }
    })
}

async fn renew(call: &AgentCall, id: i64) -> Result<Bytes, Status> {
    let request = encode(&LeaseKeepAliveRequest { id });
    if Mutant::DeadClientRenewed.is_active() {
        rt::spawn_detached(renew_forever(call.clone(), request.clone()));
    }
    let answer = call.caller.read(&call.path, ReadKind::Renewal, request).await?;
    if let Some(deletion) = call.agent.orphans.take(id) {
        let call = call.clone();
        rt::spawn_detached(async move { locks::delete_key(&call, id, deletion).await });
    }
    Ok(answer.message)
}

/// The planted bug.
async fn renew_forever(call: AgentCall, request: Bytes) {
    loop {
        rt::sleep(Duration::from_secs(1)).await;
        let _any_result = call.caller.read(&call.path, ReadKind::Renewal, request.clone()).await;
    }
}

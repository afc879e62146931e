//! `LeaseKeepAlive`: each renewal of the application is one call, which is repeated and hedged like a read.
//!
//! Nothing upstream outlives a renewal, and a renewal is given up after the client's `request_timeout`. So the lease of
//! an application that is dead or frozen expires.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_client::relay::{Caller, ReadKind, rt};
use http::uri::PathAndQuery;
use tonic::Streaming;

use crate::Messages;
use crate::mutants::Mutant;
use crate::service::{AgentCall, request_failure};

/// Of one stream. The responses keep the order of the requests.
const RENEWALS_IN_FLIGHT_MAX: usize = 256;

pub(crate) fn serve(call: &AgentCall, requests: Streaming<Bytes>) -> Messages {
    let (caller, path) = (call.caller.with_timeout(None), call.path.clone());
    let renew = move |request: Bytes| {
        let (caller, path) = (caller.clone(), path.clone());
        if Mutant::DeadClientRenewed.is_active() {
            rt::spawn_detached(renew_forever(caller.clone(), path.clone(), request.clone()));
        }
        async move { Ok(caller.read(&path, ReadKind::Renewal, request).await?.message) }
    };
    requests.map_err(request_failure).map_ok(renew).try_buffered(RENEWALS_IN_FLIGHT_MAX).boxed()
}

/// The planted bug.
async fn renew_forever(caller: Caller, path: PathAndQuery, request: Bytes) {
    loop {
        rt::sleep(Duration::from_secs(1)).await;
        let _any_result = caller.read(&path, ReadKind::Renewal, request.clone()).await;
    }
}

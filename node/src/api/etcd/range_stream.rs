//! `KV.RangeStream`: returns a range in chunks (`mvcc/read/range_chunks.rs`), as the client reads.
//!
//! Permissions, limits, switches, deadline and shutdown are checked for each chunk. No view is held in between.

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use holdfast_base::rt;
use holdfast_base::types::{Priority, RequestClass};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use holdfast_proto::v1::switch::Feature;
use holdfast_store::auth::{self, KeyRequest};
use holdfast_store::mvcc::RangeChunks;
use holdfast_store::state::validate;
use holdfast_store::storage::CountedView;
use prost::Message as _;
use tonic::{Status, Streaming};

use crate::api::call::authenticator::authorize_in;
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext, CallRecord};
use crate::api::grpc_status::{self, IntoStatus as _, OrStatus as _};
use crate::api::proxy::ProxyClient;
use crate::api::route;
use crate::requests::{OverRate, range_kind, read_kind};

type Chunks = Streaming<RangeStreamResponse>;

/// Of one stream, while large ranges are switched off.
const SMALL_RANGE_KEYS_MAX: usize = 10_000;
const SMALL_RANGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// While a stream waits for the rate of its tenant.
const POLICY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct RangeStreamReader {
    context: ApiContext,
    request: RangeRequest,
    call: CallContext,
    stopping: TerminationSignal,
    client: Option<ProxyClient>,
    keys_read: usize,
    bytes_read: usize,
}

/// The chunks. The last one has the header, the count and the `more` flag.
pub fn chunks(
    mut reader: RangeStreamReader,
    mut call_record: CallRecord,
) -> impl Stream<Item = Result<RangeStreamResponse, Status>> + Send {
    async_stream::stream! {
        let (mut position, mut upstream) = (RangeChunks::new(reader.request.clone()), None);
        let mut stopping = reader.stopping.clone();
        loop {
            let next = rt::timeout(reader.call.long_deadline.remaining(), reader.next(&mut position, &mut upstream));
            let next = async { next.await.unwrap_or_else(|_elapsed| Err(grpc_status::timed_out())) };
            let chunk = match stopping.or_stopped(next).await {
                Ok(chunk) => chunk,
                Err(status) => {
                    call_record.finish(Some(&status));
                    yield Err(status);
                    return;
                }
            };
            let is_last = chunk.header.is_some();
            let message = RangeStreamResponse { range_response: Some(chunk) };
            call_record.record_response_bytes(message.encoded_len());
            yield Ok(message);
            if is_last {
                call_record.finish(None);
                return;
            }
        }
    }
}

impl RangeStreamReader {
    pub fn new(
        context: ApiContext,
        request: RangeRequest,
        call: CallContext,
        stopping: TerminationSignal,
        client: Option<ProxyClient>,
    ) -> Self {
        Self { context, request, call, stopping, client, keys_read: 0, bytes_read: 0 }
    }

    /// Validates and admits the request, and waits until the state is new enough for it.
    pub async fn begin(&mut self) -> Result<(), Status> {
        validate::range_stream(&self.request).or_status()?;
        let needs = || auth::required_access(KeyRequest::Range(&self.request));
        self.context.admission().admit_tenants(self.call.requester(), needs)?;
        self.context.member().state_metrics().ranges.inc();
        if self.request.serializable {
            self.context.serializable_barrier(&self.call).await;
        } else {
            route::linearizable_read(&self.context, &self.call).await?;
        }
        route::check_keys_visible(self.context.member())?;
        route::check_keys_are_here(&self.context, self.call.client_kind, &self.call.caller, needs)
    }

    /// Reads from this member's state until that is damaged, and the rest from an upstream.
    async fn next(
        &mut self,
        position: &mut RangeChunks,
        upstream: &mut Option<Chunks>,
    ) -> Result<RangeResponse, Status> {
        if self.call.long_deadline.is_expired() {
            return Err(grpc_status::timed_out());
        }
        let upstream = match upstream {
            Some(upstream) => upstream,
            None => match self.read(position).await {
                Err(status) if self.context.record_damage(&status) => {
                    upstream.insert(self.open_upstream(position).await.ok_or(status)?)
                }
                read => return read,
            },
        };
        let chunk = upstream.message().await?.and_then(|message| message.range_response);
        let mut chunk = chunk.ok_or_else(grpc_status::upstream_lost)?;
        position.complete(&mut chunk);
        Ok(chunk)
    }

    async fn open_upstream(&self, position: &RangeChunks) -> Option<Chunks> {
        let client = self.client.as_ref()?;
        for upstream in self.context.health().upstreams().await {
            let mut kv = KvClient::new(client.channel(upstream)).max_decoding_message_size(usize::MAX);
            if let Ok(chunks) = kv.range_stream(position.remainder()).await {
                return Some(chunks.into_inner());
            }
        }
        None
    }

    /// The next chunk and the position after it, unless a tenant is over its rate of bytes.
    async fn try_read(&self, before: RangeChunks) -> Result<Result<(RangeChunks, RangeResponse), OverRate>, Status> {
        let (context, request) = (&self.context, &self.request);
        // Checks the token only once, and the permissions for every chunk.
        let (caller, class) = match self.keys_read {
            0 => (self.call.caller.clone(), self.call.class),
            _ => (context.member().auth_cache().caller_of_open_call(&self.call.caller), RequestClass::Continuation),
        };
        let needs = auth::required_access(KeyRequest::Range(request));
        let tenants = context.admission().find_tenants(&caller, || needs.clone());
        let tenants = tenants.map_err(|error| context.admission().count_rejection(error, class.priority()))?;
        let kind = read_kind(("stream", range_kind(request)));
        if let Err(over) = tenants.check_surplus() {
            return Ok(Err(over));
        }
        let reads = Arc::clone(context.reads());
        let read = move |view: &CountedView<'_>| {
            authorize_in(view, &caller, &needs)?;
            // Again, because other reads of the tenant may have run while this one waited.
            if let Err(over) = tenants.check_surplus() {
                return Ok(Err(over));
            }
            let mut after = before.clone();
            let chunk = after.next(view, &reads.range_counts()).or_status()?;
            tenants.count_response(|| chunk.encoded_len());
            Ok(Ok((after, chunk)))
        };
        context.reads().read(kind, class, self.call.long_deadline, read).await
    }

    /// Leaves `position` unchanged on an error.
    async fn read(&mut self, position: &mut RangeChunks) -> Result<RangeResponse, Status> {
        let context = &self.context;
        let is_large = self.keys_read > SMALL_RANGE_KEYS_MAX || self.bytes_read > SMALL_RANGE_BYTES_MAX;
        if let Some(switch) = context.member().switched_off(Feature::LargeRanges).filter(|_| is_large) {
            return Err(context.admission().reject_by_switch(&switch, Priority::P2).into());
        }
        let (after, mut chunk) = loop {
            match self.try_read(position.clone()).await? {
                Ok(read) => break read,
                Err(over) => rt::sleep(over.retry_after.min(POLICY_CHECK_INTERVAL)).await,
            }
        };
        if after.needs_sorting() && chunk.header.is_none() {
            return Err(validate::InvalidRequest::StreamSorted.into_status());
        }
        *position = after;
        self.keys_read += chunk.kvs.len();
        self.bytes_read += chunk.encoded_len();
        if chunk.header.is_some() {
            self.context.complete_header(&mut chunk.header);
        }
        Ok(chunk)
    }
}

//! KV: range, put, delete, transactions and compaction.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use holdfast_base::metrics::RpcKind::{ServerStream, Unary};
use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::kv_server::Kv;
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use holdfast_proto::log::Guard;
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_store::auth::{self, BuiltinRole, Caller, KeyRequest};
use holdfast_store::lock;
use holdfast_store::mvcc::{self, PageCounts};
use holdfast_store::state::{command, read_txn, validate};
use holdfast_store::storage::{CountedView, View};
use tonic::{Request, Response, Status};

use super::{extended_put, range_stream};
use crate::api::ApiOptions;
use crate::api::call::authenticator::authorize_in;
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{
    ApiContext, CallContext, LearnerPolicy, RequestHead, RpcMethod, Subject, guards, staleness_max,
};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::api::proxy::Proxy;
use crate::api::route::{self, Need, Route};
use crate::api::wire::large_response::Reply;
use crate::api::wire::response_stream::streamed;
use crate::control::Compaction;
use crate::requests::range_kind;

const SERVICE: &str = "etcdserverpb.KV";

/// Converts the response of a read, or encodes it.
type Convert<A, T> = fn(A, &CountedView<'_>) -> Result<T, Status>;

pub struct KvService {
    context: ApiContext,
    compaction: Arc<Compaction>,
    proxy: Arc<Proxy>,
    page_counts: Arc<PageCounts>,
    stopping: TerminationSignal,
    range: RpcMethod,
    range_stream: RpcMethod,
    put: RpcMethod,
    delete_range: RpcMethod,
    txn: RpcMethod,
    compact: RpcMethod,
}

impl KvService {
    pub fn new(context: &ApiContext, proxy: &Arc<Proxy>, options: &ApiOptions) -> Self {
        Self {
            context: context.clone(),
            compaction: Arc::clone(&options.components.compaction),
            proxy: Arc::clone(proxy),
            page_counts: Arc::default(),
            stopping: TerminationSignal::new(context, options),
            range: context.rpc(Unary, SERVICE, "Range").data_read(),
            range_stream: context.rpc(ServerStream, SERVICE, "RangeStream").data_read(),
            put: context.rpc(Unary, SERVICE, "Put").data_write(),
            delete_range: context.rpc(Unary, SERVICE, "DeleteRange").data_write(),
            txn: context.rpc(Unary, SERVICE, "Txn").data_write(),
            compact: context.rpc(Unary, SERVICE, "Compact").for_role(BuiltinRole::Operator),
        }
    }

    pub async fn serve_range(&self, head: &RequestHead, request: RangeRequest) -> Result<Reply<RangeResponse>, Status> {
        let read = async |mut range: RangeRequest, call: CallContext| {
            let call = if lock::requests::reads_predecessor(&range) { call.of_lock() } else { call };
            // A given revision may be newer than the local state.
            let age_max = staleness_max(&head.metadata)?.filter(|_| range.revision <= 0);
            let age_max =
                age_max.filter(|_| route::current(self.context.member(), Need::LinearizableRead) == Route::Here);
            range.serializable |= age_max.is_some_and(|age_max| self.context.reads().is_current_within(age_max));
            self.read_range(range, call, Reply::of_key, Reply::of_read).await
        };
        self.range.serve(learner_policy(&request), Subject::Key(request.key.clone()), head, request, read).await
    }

    pub async fn serve_put(&self, head: &RequestHead, request: PutRequest) -> Result<Reply<PutResponse>, Status> {
        let put = async |put, call| {
            Reply::of_write(self.answer_put(put, guards::from_metadata(&head.metadata), call).await?).await
        };
        self.put.serve(LearnerPolicy::Rejected, Subject::Key(request.key.clone()), head, request, put).await
    }

    pub async fn serve_delete_range(
        &self,
        head: &RequestHead,
        request: DeleteRangeRequest,
    ) -> Result<Reply<DeleteRangeResponse>, Status> {
        let lease = lock::requests::lease_in_name(&request.key).filter(|_| request.range_end.is_empty());
        let is_unlock = lease.is_some_and(|id| self.context.member().has_lease(id));
        let delete = |delete, call: CallContext| {
            let call = if is_unlock { call.of_lock() } else { call };
            self.reply_delete_range(delete, guards::from_metadata(&head.metadata), call)
        };
        self.delete_range.serve(LearnerPolicy::Rejected, Subject::Key(request.key.clone()), head, request, delete).await
    }

    pub async fn serve_txn(&self, head: &RequestHead, request: TxnRequest) -> Result<Reply<TxnResponse>, Status> {
        let txn = |txn, call: CallContext| {
            let call = if lock::requests::acquires(&txn) { call.of_lock() } else { call };
            self.reply_txn(txn, guards::from_metadata(&head.metadata), call)
        };
        self.txn.serve(LearnerPolicy::Rejected, first_key(&request).into(), head, request, txn).await
    }

    pub async fn answer_range(&self, request: RangeRequest, call: CallContext) -> Result<RangeResponse, Status> {
        self.read_range(request, call, Ok, |response, _view| Ok(response)).await
    }

    /// `convert` runs on the thread that read, `convert_key` for one key on the async thread.
    async fn read_range<T: Send + 'static>(
        &self,
        request: RangeRequest,
        call: CallContext,
        convert_key: fn(RangeResponse) -> Result<T, Status>,
        convert: Convert<RangeResponse, T>,
    ) -> Result<T, Status> {
        validate::range(&request).or_status()?;
        let context = &self.context;
        let tenants = context
            .admission()
            .admit_tenants(call.requester(), || auth::required_access(KeyRequest::Range(&request)))?;
        context.member().state_metrics().ranges.inc();
        // The newest version of one key takes two lookups. Ranges may be large, and old revisions may skip many
        // deleted rows.
        let is_cheap = request.range_end.is_empty() && request.revision <= 0;
        let kind = || range_kind(&request);
        match (request.serializable, is_cheap) {
            (true, _) => self.context.serializable_barrier(&call).await,
            (false, true) => route::linearizable_read(context, &call).await?,
            (false, false) => Box::pin(route::linearizable_scan(context, kind(), &call)).await?,
        }
        let needs = || auth::required_access(KeyRequest::Range(&request));
        if let Err(rejection) = route::check_keys_are_here(context, call.client_kind, &call.caller, needs)
            && !(is_cheap && Box::pin(context.migrator().is_probe_of_missing_key(&request.key, call.deadline)).await)
        {
            return Err(rejection);
        }
        let (start_by, class, state_id) = (call.deadline, call.class, context.member().store().installs());
        if is_cheap {
            self.context.check_debt(&tenants, &call)?;
            let (auth_cache, caller) = (Arc::clone(context.member().auth_cache()), call.caller.clone());
            let read = move |view: &dyn View| -> Result<_, Status> {
                // Loading the auth state would take as long as the read.
                if auth_cache.is_enabled() {
                    authorize_range(view, &caller, &request)?;
                }
                mvcc::range(view, &request).or_status()
            };
            let mut response = context.reads().lookup(class, start_by, read).await??;
            // Again, because other responses may have used up the rate while this read waited.
            self.context.check_debt(&tenants, &call)?;
            self.context.complete_header(&mut response.header);
            return tenants.count_response_if_ok(response, convert_key);
        }
        let (kind, context, page_counts) = (kind(), self.context.clone(), Arc::clone(&self.page_counts));
        let read = move |view: &CountedView<'_>| {
            context.check_debt(&tenants, &call)?;
            authorize_range(view, &call.caller, &request)?;
            let counts = context.reads().range_counts();
            let mut response = page_counts.range(view, state_id, &counts, &request).or_status()?;
            context.complete_header(&mut response.header);
            tenants.count_response_if_ok(response, |response| convert(response, view))
        };
        // Boxed, to keep the future small for reads of one key.
        Box::pin(self.context.reads().read(kind, class, start_by, read)).await
    }

    pub async fn answer_put(
        &self,
        mut request: PutRequest,
        guard: Result<Option<Guard>, Status>,
        call: CallContext,
    ) -> Result<PutResponse, Status> {
        validate::put(&request).or_status()?;
        extended_put::prepare_put(&self.context, &mut request)?;
        let command = command::guarded(command::put(request), guard?);
        let mut response = self
            .context
            .propose(command, &call, |outcome| match outcome {
                Outcome::Put(put) => Some(put),
                _ => None,
            })
            .await?;
        self.context.complete_header(&mut response.header);
        Ok(response)
    }

    pub async fn answer_delete_range(
        &self,
        request: DeleteRangeRequest,
        guard: Result<Option<Guard>, Status>,
        call: CallContext,
    ) -> Result<DeleteRangeResponse, Status> {
        validate::delete_range(&request).or_status()?;
        let command = command::guarded(command::delete_range(request), guard?);
        let mut response = self
            .context
            .propose(command, &call, |outcome| match outcome {
                Outcome::DeleteRange(deleted) => Some(deleted),
                _ => None,
            })
            .await?;
        self.context.complete_header(&mut response.header);
        Ok(response)
    }

    /// Same, for a client.
    pub async fn reply_delete_range(
        &self,
        request: DeleteRangeRequest,
        guard: Result<Option<Guard>, Status>,
        call: CallContext,
    ) -> Result<Reply<DeleteRangeResponse>, Status> {
        Reply::of_write(self.answer_delete_range(request, guard, call).await?).await
    }

    pub async fn answer_txn(
        &self,
        request: TxnRequest,
        guard: Result<Option<Guard>, Status>,
        call: CallContext,
    ) -> Result<TxnResponse, Status> {
        validate::txn(&request, self.context.member().limits().txn_ops_max).or_status()?;
        let guard = guard?;
        if is_local_read(&request, guard.as_ref()) {
            return self.read_txn(request, call, |response, _view| Ok(response)).await;
        }
        self.propose_txn(request, guard, call).await
    }

    /// Same, for a client.
    pub async fn reply_txn(
        &self,
        request: TxnRequest,
        guard: Result<Option<Guard>, Status>,
        call: CallContext,
    ) -> Result<Reply<TxnResponse>, Status> {
        validate::txn(&request, self.context.member().limits().txn_ops_max).or_status()?;
        let guard = guard?;
        if is_local_read(&request, guard.as_ref()) {
            return self.read_txn(request, call, Reply::of_read).await;
        }
        Reply::of_write(self.propose_txn(request, guard, call).await?).await
    }

    async fn propose_txn(
        &self,
        mut request: TxnRequest,
        guard: Option<Guard>,
        call: CallContext,
    ) -> Result<TxnResponse, Status> {
        extended_put::prepare_txn(&self.context, &mut request)?;
        let command = command::guarded(command::txn(request), guard);
        let mut response = self
            .context
            .propose(command, &call, |outcome| match outcome {
                Outcome::Txn(txn) => Some(txn),
                _ => None,
            })
            .await?;
        self.context.complete_header(&mut response.header);
        Ok(response)
    }

    /// `convert` runs on the thread that read.
    async fn read_txn<T: Send + 'static>(
        &self,
        request: TxnRequest,
        call: CallContext,
        convert: Convert<TxnResponse, T>,
    ) -> Result<T, Status> {
        let needs = || auth::required_access(KeyRequest::Txn(&request));
        let tenants = self.context.admission().admit_tenants(call.requester(), needs)?;
        if validate::is_serializable(&request) {
            self.context.serializable_barrier(&call).await;
        } else {
            route::linearizable_scan(&self.context, None, &call).await?;
        }
        route::check_keys_are_here(&self.context, call.client_kind, &call.caller, needs)?;
        let (context, class, start_by) = (self.context.clone(), call.class, call.deadline);
        let read = move |view: &CountedView<'_>| {
            route::check_keys_visible(context.member())?;
            context.check_debt(&tenants, &call)?;
            authorize_in(view, &call.caller, &auth::required_access(KeyRequest::Txn(&request)))?;
            let mut response = read_txn(view, context.reads().range_counts(), &request).or_status()?;
            context.complete_header(&mut response.header);
            tenants.count_response_if_ok(response, |response| convert(response, view))
        };
        self.context.reads().read(None, class, start_by, read).await
    }

    async fn answer_compact(
        &self,
        request: CompactionRequest,
        call: CallContext,
    ) -> Result<CompactionResponse, Status> {
        let physical = request.physical.then_some(Revision(request.revision));
        let result = self
            .context
            .propose(command::compact(request), &call, |outcome| match outcome {
                Outcome::Compact(compacted) => Some(compacted),
                _ => None,
            })
            .await;
        // As in etcd, a repeated call waits too: its client may have lost the first one during GC.
        let is_compacted = result.as_ref().err().is_none_or(grpc_status::is_compacted);
        if let Some(revision) = physical.filter(|_| is_compacted) {
            let gc = async { Ok(self.compaction.wait_for_gc(revision, call.long_deadline).await?) };
            self.stopping.clone().or_stopped(gc).await?;
        }
        let mut response = result?;
        self.context.complete_header(&mut response.header);
        Ok(response)
    }
}

/// Checks permissions in the view that is read, so a revocation never leaks later writes.
fn authorize_range(view: &dyn View, caller: &Caller, request: &RangeRequest) -> Result<(), Status> {
    authorize_in(view, caller, &auth::required_access(KeyRequest::Range(request)))
}

pub fn first_key(txn: &TxnRequest) -> Option<Bytes> {
    txn.compare.first().map(|compare| compare.key.clone()).or_else(|| match txn.success.first()?.request.as_ref()? {
        Operation::RequestRange(range) => Some(range.key.clone()),
        Operation::RequestPut(put) => Some(put.key.clone()),
        Operation::RequestDeleteRange(delete) => Some(delete.key.clone()),
        Operation::RequestTxn(inner) => first_key(inner),
    })
}

/// Read-only transactions are not replicated. Guards can be checked only in apply.
fn is_local_read(request: &TxnRequest, guard: Option<&Guard>) -> bool {
    guard.is_none() && validate::is_read_only(request)
}

/// Learners serve serializable reads only.
fn learner_policy(request: &RangeRequest) -> LearnerPolicy {
    if request.serializable { LearnerPolicy::Served } else { LearnerPolicy::Rejected }
}

impl Kv for KvService {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let (head, request) = RequestHead::split(request);
        self.serve_range(&head, request).await.map(Reply::into_response)
    }

    type RangeStreamStream = BoxStream<'static, Result<RangeStreamResponse, Status>>;

    async fn range_stream(&self, request: Request<RangeRequest>) -> Result<Response<Self::RangeStreamStream>, Status> {
        let client = self.proxy.client(request.metadata().as_ref(), request.extensions());
        let (policy, subject) = (learner_policy(request.get_ref()), Subject::Key(request.get_ref().key.clone()));
        let (call_record, request, call) = self.range_stream.open_response_stream(policy, subject, request).await?;
        let (context, stopping) = (self.context.clone(), self.stopping.clone());
        let mut reader = range_stream::RangeStreamReader::new(context, request, call, stopping, client);
        // Before the response begins, so that `proxy/` can still pass the whole call on.
        if let Err(status) = reader.begin().await {
            call_record.finish(Some(&status));
            return Err(status);
        }
        let mut chunks = Box::pin(range_stream::chunks(reader, call_record).peekable());
        // The first chunk too. It also chooses the revision, and an upstream's headers must not report an older one.
        chunks.as_mut().peek().await;
        Ok(streamed(chunks))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let (head, request) = RequestHead::split(request);
        self.serve_put(&head, request).await.map(Reply::into_response)
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let (head, request) = RequestHead::split(request);
        self.serve_delete_range(&head, request).await.map(Reply::into_response)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let (head, request) = RequestHead::split(request);
        self.serve_txn(&head, request).await.map(Reply::into_response)
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        let about = format!("revision {}", request.get_ref().revision);
        self.compact.unary_about(about, request, |compaction, call| self.answer_compact(compaction, call)).await
    }
}

//! Inspect: listings, sizes, history, locks and load. `holdfast_store::inspect` reads them from a view.

use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::metrics::RpcKind::Unary;
use holdfast_base::rt;
use holdfast_base::types::{KeyRange, LeaseId, Priority, RangeEnd, RequestClass};
use holdfast_proto::v1::inspect_server::Inspect;
use holdfast_proto::v1::{
    DiffRequest, DiffResponse, HistoryRequest, HistoryResponse, HistoryStart, ListLeasesRequest, ListLeasesResponse,
    ListRequest, ListResponse, LoadRequest, LoadResponse, LocksRequest, LocksResponse, UsageRequest, UsageResponse,
};
use holdfast_store::auth::{self, KeySet, RequiredAccess};
use holdfast_store::mvcc::{self, ReadError};
use holdfast_store::storage::{CountedView, View};
use holdfast_store::{inspect, state};
use prost::Message;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use crate::api::ApiOptions;
use crate::api::call::{ApiContext, CallContext, LearnerPolicy, RequestHead, RequiredRole, RpcMethod, Subject};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::api::route::{self, Need, Route};
use crate::api::wire::large_response::Reply;
use crate::journal::Monitor;
use crate::member::{Deadline, RequestError};
use crate::requests::{Leases, read_kind};

const SERVICE: &str = "holdfast.v1.Inspect";
/// Then a response has no remaining times of leases, so that it does not need a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

pub struct InspectService {
    context: ApiContext,
    leases: Arc<Leases>,
    monitor: Monitor,
    /// One query of the load at a time for root, and one for all other users. The samples of an hour take megabytes on
    /// the connections that also carry writes.
    load_turns: [Semaphore; 2],
    list: RpcMethod,
    usage: RpcMethod,
    history: RpcMethod,
    diff: RpcMethod,
    locks: RpcMethod,
    list_leases: RpcMethod,
    load: RpcMethod,
}

/// What a request reads.
struct Scope {
    /// The caller must be able to read some of them. `None` if the request names no keys.
    keys: Option<KeyRange>,
    is_serializable: bool,
}

impl Scope {
    fn of_prefix(prefix: &Bytes, is_serializable: bool) -> Self {
        Self { keys: Some(KeyRange::of_prefix(prefix.clone())), is_serializable }
    }
}

impl InspectService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        let read = |method| context.rpc(Unary, SERVICE, method).data_read();
        Self {
            context: context.clone(),
            leases: Arc::clone(&options.components.leases),
            monitor: options.monitor.clone(),
            load_turns: [Semaphore::new(1), Semaphore::new(1)],
            list: read("List"),
            usage: read("Usage"),
            history: read("History"),
            diff: read("Diff"),
            locks: read("Locks"),
            list_leases: read("Leases"),
            // Not rejected under overload, whose cause it shows. It reads no state.
            load: context.rpc(Unary, SERVICE, "Load").require_role(RequiredRole::User).served_by_learners(),
        }
    }

    /// As for a range, learners and secondaries serve only serializable reads.
    async fn serve<Q: Message, A: Message + Default, F: Future<Output = Result<Reply<A>, Status>>>(
        rpc: &RpcMethod,
        request: Request<Q>,
        scope_of: impl FnOnce(&Q) -> Scope,
        work: impl FnOnce(Q, Scope, CallContext) -> F,
    ) -> Result<Response<A>, Status> {
        let (head, request) = RequestHead::split(request);
        let scope = scope_of(&request);
        let policy = if scope.is_serializable { LearnerPolicy::Served } else { LearnerPolicy::Rejected };
        let subject = Subject::from(scope.keys.as_ref().map(|keys| keys.start.clone()));
        let work =
            |request, call| work(request, scope, CallContext { class: RequestClass::Data(Priority::P2), ..call });
        rpc.serve(policy, subject, &head, request, work).await.map(Reply::into_response)
    }

    /// Runs `read` with the keys that the caller may read in the same view. `kind` is as for [`read_kind`].
    ///
    /// No limit or switch applies to root, who uses these calls to find out what to limit.
    async fn read<A: Message + 'static, T: Send + 'static>(
        &self,
        (kind, scope): (impl Hash, Scope),
        call: &CallContext,
        read: impl Fn(&CountedView<'_>, &KeySet) -> Result<A, Status> + Send + 'static,
        convert: fn(A, &CountedView<'_>) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let (context, kind) = (&self.context, read_kind(kind));
        let is_root = context.is_root(&call.caller);
        // Those of the readable parts, which are what the response has.
        let needs = || {
            let readable = auth::readable_keys(&*context.member().store().engine().view(), &call.caller);
            let parts = scope.keys.iter().zip(&readable).flat_map(|(keys, readable)| readable.parts_of(keys));
            parts.map(RequiredAccess::Read).collect()
        };
        let tenants = (!is_root).then(|| context.admission().admit_tenants(call.requester(), needs));
        let tenants = tenants.transpose()?.unwrap_or_default();
        if scope.is_serializable {
            context.serializable_barrier(call).await;
        } else {
            // The deadline is long for the sake of the scan. A missing quorum must show sooner.
            let deadline = call.deadline.min(Deadline::after_ms(context.member().limits().request_deadline_ms));
            Box::pin(route::linearizable_read(context, &CallContext { deadline, ..call.clone() })).await?;
        }
        let (own_context, own_call) = (context.clone(), call.clone());
        let read = move |view: &CountedView<'_>| {
            own_context.check_debt(&tenants, &own_call)?;
            let readable = auth::readable_keys(view, &own_call.caller).or_status()?;
            if scope.keys.as_ref().is_some_and(|keys| readable.parts_of(keys).next().is_none()) {
                return Err(grpc_status::permission_denied());
            }
            if let Some(keys) = &scope.keys {
                route::check_scope_is_here(own_context.member(), keys)?;
            }
            tenants.count_response_if_ok(read(view, &readable)?, |answer| convert(answer, view))
        };
        match is_root {
            true => context.reads().read_unswitched(kind, call.class, call.deadline, read).await?,
            false => context.reads().read(kind, call.class, call.deadline, read).await,
        }
    }

    async fn answer_list(&self, request: ListRequest, scope: Scope, call: CallContext) -> Answer<ListResponse> {
        check_delimiter(&request.delimiter)?;
        let (context, kind) = (self.context.clone(), ("list", request.prefix.clone()));
        let read = move |view: &CountedView<'_>, readable: &KeySet| {
            let page = inspect::list(view, readable, &context.member().key_counts().ranges(), &request).or_status()?;
            Ok(ListResponse { header: Some(context.member().header()?), ..page })
        };
        self.read((kind, scope), &call, read, Reply::of_read).await
    }

    async fn answer_usage(&self, request: UsageRequest, scope: Scope, call: CallContext) -> Answer<UsageResponse> {
        check_delimiter(&request.delimiter)?;
        let (member, kind) = (Arc::clone(self.context.member()), ("usage", request.prefix.clone()));
        let read = move |view: &CountedView<'_>, readable: &KeySet| {
            let usage = inspect::usage(view, readable, &request).or_status()?;
            Ok(UsageResponse { header: Some(member.header()?), ..usage })
        };
        self.read((kind, scope), &call, read, Reply::of_read).await
    }

    async fn answer_history(
        &self,
        request: HistoryRequest,
        scope: Scope,
        call: CallContext,
    ) -> Answer<HistoryResponse> {
        if request.key.is_empty() {
            return Err(grpc_status::key_not_provided());
        }
        let (member, kind) = (Arc::clone(self.context.member()), ("history", request.key.clone()));
        let read = move |view: &CountedView<'_>, _: &KeySet| {
            let (page, start) = (inspect::history(view, &request).or_status()?, history_start(view).or_status()?);
            let (header, start) = (Some(member.header()?), Some(start));
            Ok(HistoryResponse { header, versions: page.versions, more: page.more, start })
        };
        self.read((kind, scope), &call, read, Reply::of_read).await
    }

    async fn answer_diff(&self, request: DiffRequest, scope: Scope, call: CallContext) -> Answer<DiffResponse> {
        if request.from_revision <= 0 || (1..request.from_revision).contains(&request.to_revision) {
            return Err(Status::invalid_argument(
                "holdfast: invalid period: need a first revision, and no earlier end",
            ));
        }
        let (member, kind) = (Arc::clone(self.context.member()), ("diff", request.prefix.clone()));
        let read = move |view: &CountedView<'_>, readable: &KeySet| {
            let page = inspect::diff(view, readable, &request).or_status()?;
            Ok(DiffResponse { header: Some(member.header()?), ..page })
        };
        self.read((kind, scope), &call, read, Reply::of_read).await
    }

    async fn answer_locks(&self, request: LocksRequest, scope: Scope, call: CallContext) -> Answer<LocksResponse> {
        let read =
            move |view: &CountedView<'_>, readable: &KeySet| inspect::locks(view, readable, &request).or_status();
        let mut page = self.read(("locks", scope), &call, read, |page, _| Ok(page)).await?;
        let now_unix_ms = self.context.member().peers().wall_clocks().cluster_unix_ms();
        for key in page.locks.iter_mut().flat_map(|lock| lock.holder.iter_mut().chain(&mut lock.waiters)) {
            key.age_ms = key.author.as_ref().map_or(0, |author| now_unix_ms.saturating_sub(author.unix_ms));
        }
        let holders = page.locks.iter_mut().flat_map(|lock| &mut lock.holder);
        self.set_remaining(holders.map(|holder| (holder.lease, &mut holder.remaining_s)).collect(), &call).await;
        Reply::of_key(LocksResponse { header: Some(self.context.member().header()?), ..page })
    }

    async fn answer_leases(
        &self,
        request: ListLeasesRequest,
        scope: Scope,
        call: CallContext,
    ) -> Answer<ListLeasesResponse> {
        let caller = call.caller.clone();
        let read = move |view: &CountedView<'_>, readable: &KeySet| {
            let is_root = auth::is_permitted(view, &caller, &[RequiredAccess::Root]).or_status()?;
            inspect::leases(view, readable, (!is_root).then(|| caller.name()), &request).or_status()
        };
        let mut page = self.read((("leases", call.caller.name()), scope), &call, read, |page, _| Ok(page)).await?;
        self.set_remaining(page.leases.iter_mut().map(|it| (it.id, &mut it.remaining_s)).collect(), &call).await;
        Reply::of_key(ListLeasesResponse { header: Some(self.context.member().header()?), ..page })
    }

    /// Sets the remaining seconds of each lease, if the leader has them.
    async fn set_remaining(&self, leases: Vec<(i64, &mut Option<i64>)>, call: &CallContext) {
        if leases.is_empty() || route::current(self.context.member(), Need::Lease) != Route::Here {
            return;
        }
        let ids: Vec<_> = leases.iter().map(|(id, _)| LeaseId(*id)).collect();
        let ttls = self.leases.remaining(&ids, call.deadline.min(Deadline::after(LEADER_TIMEOUT))).await;
        for ((_, remaining_s), ttl) in leases.into_iter().zip(ttls.unwrap_or_default()) {
            *remaining_s = ttl.map(|ttl| ttl.remaining_s);
        }
    }

    async fn answer_load(&self, request: LoadRequest, call: CallContext) -> Result<LoadResponse, Status> {
        let is_partial = !self.context.is_monitor(&call.caller);
        if is_partial {
            self.context.admission().admit_tenants(call.requester(), Vec::new)?;
        }
        let turn = self.load_turns[usize::from(is_partial)].acquire();
        let _turn = rt::timeout(call.deadline.remaining(), turn).await.map_err(|_elapsed| RequestError::Overloaded)?;
        // A user of the same name may have made calls with other permissions.
        let readable = || auth::readable_keys(&*self.context.member().store().engine().view(), &call.caller);
        let load = self.monitor.load(request, &call.caller, is_partial.then(readable).transpose().or_status()?).await?;
        Ok(LoadResponse {
            header: Some(self.context.member().header_at(self.context.member().hub().published())),
            ..load
        })
    }
}

type Answer<A> = Result<Reply<A>, Status>;

fn check_delimiter(delimiter: &[u8]) -> Result<(), Status> {
    match delimiter.len() {
        0 | 1 => Ok(()),
        bytes => Err(Status::invalid_argument(format!("holdfast: invalid delimiter: {bytes} bytes; use one byte"))),
    }
}

pub(super) fn history_start(view: &dyn View) -> Result<HistoryStart, ReadError> {
    Ok(HistoryStart { compact_revision: mvcc::compacted(view)?.0, unix_s: state::first_second(view)?.unwrap_or(0) })
}

impl Inspect for InspectService {
    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let scope = |it: &ListRequest| Scope::of_prefix(&it.prefix, it.serializable);
        Self::serve(&self.list, request, scope, |it, scope, call| self.answer_list(it, scope, call)).await
    }

    async fn usage(&self, request: Request<UsageRequest>) -> Result<Response<UsageResponse>, Status> {
        let scope = |it: &UsageRequest| Scope::of_prefix(&it.prefix, it.serializable);
        Self::serve(&self.usage, request, scope, |it, scope, call| self.answer_usage(it, scope, call)).await
    }

    async fn history(&self, request: Request<HistoryRequest>) -> Result<Response<HistoryResponse>, Status> {
        let scope = |it: &HistoryRequest| Scope {
            keys: Some(KeyRange { start: it.key.clone(), end: RangeEnd::Single }),
            is_serializable: it.serializable,
        };
        Self::serve(&self.history, request, scope, |it, scope, call| self.answer_history(it, scope, call)).await
    }

    async fn diff(&self, request: Request<DiffRequest>) -> Result<Response<DiffResponse>, Status> {
        let scope = |it: &DiffRequest| Scope::of_prefix(&it.prefix, it.serializable);
        Self::serve(&self.diff, request, scope, |it, scope, call| self.answer_diff(it, scope, call)).await
    }

    async fn locks(&self, request: Request<LocksRequest>) -> Result<Response<LocksResponse>, Status> {
        let scope = |it: &LocksRequest| Scope::of_prefix(&it.prefix, it.serializable);
        Self::serve(&self.locks, request, scope, |it, scope, call| self.answer_locks(it, scope, call)).await
    }

    async fn leases(&self, request: Request<ListLeasesRequest>) -> Result<Response<ListLeasesResponse>, Status> {
        let scope = |it: &ListLeasesRequest| Scope { keys: None, is_serializable: it.serializable };
        Self::serve(&self.list_leases, request, scope, |it, scope, call| self.answer_leases(it, scope, call)).await
    }

    async fn load(&self, request: Request<LoadRequest>) -> Result<Response<LoadResponse>, Status> {
        self.load.unary(request, |request, call| self.answer_load(request, call)).await
    }
}

//! Policy: limits of tenants and switches, for `holdfastctl limits` and `holdfastctl switch`.

use bytes::Bytes;
use holdfast_base::metrics::RpcKind::Unary;
use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_proto::log::policy_change::Change;
use holdfast_proto::log::{LimitChange, Policy};
use holdfast_proto::v1::policy_server::Policy as PolicyApi;
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::v1::tenant::Tenant as TenantKind;
use holdfast_proto::v1::{
    CountedRange, GetPolicyRequest, LimitStatus, PolicyResponse, SetLimitRequest, SetSwitchRequest, Tenant,
};
use holdfast_store::auth::{self, BuiltinRole, Caller};
use holdfast_store::mvcc::{self, RevisionBounds};
use holdfast_store::policy::{self, Usage, describe_switch, describe_tenant, feature_name, tenant_of};
use holdfast_store::state::command;
use holdfast_store::storage::CountedView;
use tonic::{Request, Response, Status};

use crate::api::call::{ApiContext, CallContext, RpcMethod};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::member::Deadline;

/// For names, prefixes, authors and reasons, which every member keeps in memory and puts into errors.
const TEXT_BYTES_MAX: usize = 512;
/// Ranges of one user.
const RANGES_MAX: usize = 64;
/// Revisions that are left for apply to count.
const UNCOUNTED_REVISIONS_MAX: i64 = 5_000;
const DOC: &str = "docs/operate/overload.md#switches";

/// A limit with its usage, and the revision of that; 0 if its ranges are counted already.
type Counted = (LimitStatus, i64);

pub struct PolicyService {
    context: ApiContext,
    set_limit: RpcMethod,
    set_switch: RpcMethod,
    get: RpcMethod,
}

impl PolicyService {
    pub fn new(context: &ApiContext) -> Self {
        let rpc = |method| context.rpc(Unary, "holdfast.v1.Policy", method);
        Self {
            context: context.clone(),
            set_limit: rpc("SetLimit").for_role(BuiltinRole::Operator),
            set_switch: rpc("SetSwitch").for_role(BuiltinRole::Operator),
            get: rpc("Get").for_role(BuiltinRole::Monitor),
        }
    }

    async fn answer_set_limit(&self, request: SetLimitRequest, call: CallContext) -> Result<PolicyResponse, Status> {
        let limit = request.limit.unwrap_or_default();
        let tenant = validated_tenant(limit.tenant.as_ref())?.clone();
        let mut change = LimitChange::default();
        let mut status = LimitStatus { limit: Some(limit.clone()), ..LimitStatus::default() };
        if limit.keys > 0 || limit.stored_bytes > 0 {
            self.context.read_barrier(&call).await?;
            let counted = rt::timeout(call.long_deadline.remaining(), self.count(tenant, status, &call)).await;
            (status, change.counted_revision) = counted.map_err(|_elapsed| grpc_status::timed_out())??;
        }
        change.status = Some(status);
        // Counting may have taken longer than the default deadline.
        let deadline = Deadline::after_ms(self.context.member().limits().request_deadline_ms).min(call.long_deadline);
        let call = CallContext { deadline, ..call };
        let (response, user) = (self.change(Change::Limit(change), &call).await?, call.caller.name());
        let (tenant, keys, stored_bytes) = (describe_tenant(limit.tenant.as_ref()), limit.keys, limit.stored_bytes);
        if [limit.requests_per_s, limit.bytes_per_s, keys, stored_bytes] == [0; 4] {
            tracing::info!(event = "configuration", tenant, user, "limit removed");
        } else {
            tracing::info!(
                event = "configuration",
                tenant,
                user,
                requests_per_s = limit.requests_per_s,
                bytes_per_s = limit.bytes_per_s,
                keys,
                stored_bytes,
                "limit set"
            );
        }
        Ok(response)
    }

    /// Counts the usage, and then what was written meanwhile, so that little is left for apply.
    async fn count(&self, tenant: TenantKind, status: LimitStatus, call: &CallContext) -> Result<Counted, Status> {
        let context = &self.context;
        let count = move |view: &CountedView<'_>| count_usage(view, &tenant, status.clone());
        let mut counted = context.reads().read(None, call.class, call.long_deadline, count).await?;
        while counted.1 > 0 && context.member().revision()?.0 - counted.1 > UNCOUNTED_REVISIONS_MAX {
            let catch_up = move |view: &CountedView<'_>| catch_up(view, counted.clone());
            counted = context.reads().read(None, call.class, call.long_deadline, catch_up).await?;
        }
        Ok(counted)
    }

    async fn answer_set_switch(&self, request: SetSwitchRequest, call: CallContext) -> Result<PolicyResponse, Status> {
        let (mut switch, is_on) = (request.switch.unwrap_or_default(), request.is_on);
        match (switch.feature(), &switch.tenant) {
            (Feature::Unspecified, _) => return Err(invalid("unknown switch; see `holdfastctl switch list`")),
            (Feature::Tenant, tenant) => drop(validated_tenant(tenant.as_ref())?),
            (Feature::PrefixWrites, Some(Tenant { tenant: Some(TenantKind::Prefix(prefix)) }))
                if prefix.len() <= TEXT_BYTES_MAX => {}
            (Feature::PrefixWrites, _) => {
                return Err(invalid(&format!("need a prefix of up to {TEXT_BYTES_MAX} bytes")));
            }
            (_, Some(_)) => {
                return Err(invalid("only the switches `tenant` and `prefix-writes` take a user or a prefix"));
            }
            (_, None) => {}
        }
        if switch.feature() != Feature::PrefixWrites {
            switch.id = 0;
        }
        let is_valid = |text: &str| !text.trim().is_empty() && text.len() <= TEXT_BYTES_MAX;
        if !(is_on || is_valid(&switch.author) && is_valid(&switch.reason)) {
            return Err(invalid(&format!("need an author and a reason of 1 to {TEXT_BYTES_MAX} bytes")));
        }
        if matches!(&call.caller, Caller::User(identity) if *identity.user != switch.author) {
            switch.author = format!("{} (as {})", switch.author, call.caller.name());
        }
        let change = Change::Switch(SetSwitchRequest { switch: Some(switch.clone()), is_on });
        let response = self.change(change, &call).await?;
        if is_on {
            let (feature, tenant) = (feature_name(switch.feature()), describe_tenant(switch.tenant.as_ref()));
            tracing::info!(event = "switch", feature, tenant, user = call.caller.name(), "switch turned on");
        } else {
            tracing::warn!(event = "switch", switch = describe_switch(&switch), doc = DOC, "switch turned off");
        }
        Ok(response)
    }

    async fn change(&self, change: Change, call: &CallContext) -> Result<PolicyResponse, Status> {
        let about = describe_change(&change);
        let changed = self.context.propose(command::policy_change(change), call, |outcome| match outcome {
            Outcome::PolicyChange(policy) => Some(policy),
            _ => None,
        });
        let changed = changed.await;
        if changed.as_ref().is_err_and(grpc_status::is_outcome_unknown) {
            let user = call.caller.name();
            tracing::warn!(event = "configuration", change = about, user, "policy change outcome unknown");
        }
        self.response(changed?)
    }

    async fn answer_get(&self, request: GetPolicyRequest, call: CallContext) -> Result<PolicyResponse, Status> {
        if !request.serializable {
            self.context.read_barrier(&call).await?;
        }
        let read = |view: &CountedView<'_>| policy::load_with_usage(view).or_status();
        self.response(self.context.reads().read(None, call.class, call.deadline, read).await?)
    }

    fn response(&self, Policy { limits, switches_off }: Policy) -> Result<PolicyResponse, Status> {
        Ok(PolicyResponse { header: Some(self.context.member().header()?), limits, switches_off })
    }
}

fn describe_change(change: &Change) -> String {
    match change {
        Change::Limit(change) => format!("limit of {}", describe_tenant(change.status.as_ref().and_then(tenant_of))),
        Change::Switch(request) => format!("switch {}", describe_switch_request(request)),
    }
}

fn describe_switch_request(SetSwitchRequest { switch, is_on }: &SetSwitchRequest) -> String {
    format!("{} {}", if *is_on { "on" } else { "off" }, switch.as_ref().map(describe_switch).unwrap_or_default())
}

/// Sets the ranges of a limit, and their usage.
fn count_usage(view: &CountedView<'_>, tenant: &TenantKind, mut status: LimitStatus) -> Result<Counted, Status> {
    status.ranges = match tenant {
        TenantKind::Prefix(prefix) => vec![policy::range_of_prefix(prefix)],
        TenantKind::User(name) => {
            let writable = auth::writable_ranges(view, name).or_status()?.ok_or_else(grpc_status::user_not_found)?;
            let to_range = |(start, end): (Bytes, Option<Bytes>)| CountedRange { start, end: end.unwrap_or_default() };
            writable.into_iter().map(to_range).collect()
        }
    };
    if !(1..=RANGES_MAX).contains(&status.ranges.len()) {
        let ranges = status.ranges.len();
        return Err(invalid(&format!("the user can write {ranges} ranges, need 1 to {RANGES_MAX}; limit a prefix")));
    }
    let is_same = |old: &LimitStatus| tenant_of(old) == tenant_of(&status) && old.ranges == status.ranges;
    if policy::load(view).or_status()?.limits.iter().any(is_same) {
        return Ok((status, 0));
    }
    let usage = policy::count_usage(view, &status.ranges).or_status()?;
    Ok((LimitStatus { used_keys: usage.keys, used_bytes: usage.bytes, ..status }, mvcc::revision(view).or_status()?.0))
}

fn catch_up(view: &CountedView<'_>, (status, revision): Counted) -> Result<Counted, Status> {
    let bounds = RevisionBounds::load(view).or_status()?;
    bounds.resolve(Revision(revision)).or_status()?;
    let mut usage = Usage { keys: status.used_keys, bytes: status.used_bytes };
    usage.catch_up(view, &status.ranges, Revision(revision)).or_status()?;
    Ok((LimitStatus { used_keys: usage.keys, used_bytes: usage.bytes, ..status }, bounds.revision.0))
}

fn validated_tenant(tenant: Option<&Tenant>) -> Result<&TenantKind, Status> {
    let length = |tenant: &TenantKind| match tenant {
        TenantKind::User(name) => name.len(),
        TenantKind::Prefix(prefix) => prefix.len(),
    };
    let tenant = tenant.and_then(|tenant| tenant.tenant.as_ref());
    let tenant = tenant.filter(|tenant| (1..=TEXT_BYTES_MAX).contains(&length(tenant)));
    tenant.ok_or_else(|| invalid(&format!("need a user or a prefix of 1 to {TEXT_BYTES_MAX} bytes")))
}

fn invalid(detail: &str) -> Status {
    Status::invalid_argument(format!("holdfast: invalid policy: {detail}"))
}

impl PolicyApi for PolicyService {
    async fn set_limit(&self, request: Request<SetLimitRequest>) -> Result<Response<PolicyResponse>, Status> {
        let limit = request.get_ref().limit.clone().unwrap_or_default();
        let about = format!(
            "{}: requests_per_s={} bytes_per_s={} keys={} stored_bytes={}",
            describe_tenant(limit.tenant.as_ref()),
            limit.requests_per_s,
            limit.bytes_per_s,
            limit.keys,
            limit.stored_bytes
        );
        self.set_limit.unary_about(about, request, |limit, call| self.answer_set_limit(limit, call)).await
    }

    async fn set_switch(&self, request: Request<SetSwitchRequest>) -> Result<Response<PolicyResponse>, Status> {
        let about = describe_switch_request(request.get_ref());
        self.set_switch.unary_about(about, request, |switch, call| self.answer_set_switch(switch, call)).await
    }

    async fn get(&self, request: Request<GetPolicyRequest>) -> Result<Response<PolicyResponse>, Status> {
        self.get.unary(request, |get, call| self.answer_get(get, call)).await
    }
}

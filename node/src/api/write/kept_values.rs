//! The values that puts with `ignore_value` write again. A request of a few bytes can write megabytes that way, so they
//! count for byte rates as if the client had read them.

use bytes::Bytes;
use holdfast_base::types::KeyRange;
use holdfast_proto::log::command::Request;
use holdfast_store::auth::RequiredAccess;
use holdfast_store::mvcc;
use holdfast_store::state::command;
use holdfast_store::storage::{CountedView, View};
use tonic::Status;

use crate::api::call::{ApiContext, CallContext};
use crate::api::grpc_status::OrStatus as _;
use crate::requests::Tenants;

/// Counts each value for the tenants of its key, as of this member's state, and in both branches of a transaction.
pub async fn count_kept_values(
    context: &ApiContext,
    request: &Request,
    tenants: &Tenants,
    call: &CallContext,
) -> Result<(), Status> {
    let mut keys = Vec::new();
    command::for_each_put(request, &mut |put| keys.extend(put.ignore_value.then(|| put.key.clone())));
    if keys.is_empty() {
        return Ok(());
    }
    let count = {
        let (context, tenants, call) = (context.clone(), tenants.clone(), call.clone());
        move |view: &CountedView<'_>| {
            context.check_debt(&tenants, &call)?;
            // All reads come first, because they may be stopped and repeated.
            let sizes = keys.iter().map(|key| value_bytes(view, key)).collect::<Result<Vec<_>, _>>()?;
            for (key, bytes) in keys.iter().zip(sizes) {
                let needs = || vec![RequiredAccess::Write(KeyRange::from_wire(key.clone(), Bytes::new()))];
                context.admission().find_tenants(&call.caller, needs)?.count_response(|| bytes);
            }
            Ok(())
        }
    };
    context.reads().read(None, call.class, call.deadline, count).await
}

/// 0 for a missing key.
pub fn value_bytes(view: &dyn View, key: &[u8]) -> Result<usize, Status> {
    let Some(meta) = mvcc::key_meta(view, key).or_status()? else { return Ok(0) };
    Ok(mvcc::read_value(view, key, &meta).or_status()?.value.len())
}

//! Request → validation → log entry → apply → idempotency record → forwarded outcome.
//!
//! What validation accepts, every member must decode and apply, with the same rows.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::codec::message::decode_batch;
use holdfast_base::env::FaultyDisk;
use holdfast_base::types::{FeatureLevel, LeaseId, Limits, LogId};
use holdfast_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};
use holdfast_proto::log::outcome::Result as Answer;
use holdfast_proto::log::{Batch, Command, Guard, Idempotency};
use holdfast_proto::peer::ProposeResponse;
use holdfast_store::mvcc;
use holdfast_store::state::{self, CommittedEntry, CommittedPayload, StateMachine, command, validate};
use holdfast_store::storage::{self, Column, Engine, MemoryEngineFactory, Store};
use prost::Message;

use crate::input::Input;
use crate::message::{descriptor, generate};

const REQUESTS_MAX: usize = 32;

/// A state in memory, to which commands are applied as on a member.
pub(crate) struct Member {
    pub disk: Arc<FaultyDisk>,
    pub store: Arc<Store>,
    unix_ms: u64,
}

impl Member {
    pub fn new() -> Self {
        let disk = Arc::new(FaultyDisk::new(1));
        let engines = Arc::new(MemoryEngineFactory::new(disk.clone()));
        let store = Store::open(engines, disk.clone(), Path::new("/data"), FeatureLevel::SUPPORTED);
        Self { disk, store: Arc::new(store.expect("an empty state")), unix_ms: 1_000_000 }
    }

    pub fn with_all_features() -> Self {
        let (member, mut rows) = (Self::new(), storage::Batch::default());
        let (key, row) = storage::feature_level_row(FeatureLevel::SUPPORTED, "");
        rows.put(Column::Meta, key, row);
        member.engine().write(rows).expect("memory takes it");
        member
    }

    pub fn engine(&self) -> Arc<dyn Engine> {
        self.store.engine()
    }

    /// Returns the entry, and its payload in the log.
    pub fn apply(&mut self, command: Command) -> Result<(LogId, Vec<u8>), String> {
        self.unix_ms += 500;
        let engine = self.engine();
        let applied = state::applied(&*engine.view()).expect("a valid row");
        let log_id = LogId { term: 1, index: applied.map_or(1, |applied| applied.index + 1) };
        let batch = Batch { leader_unix_ms: self.unix_ms, commands: vec![command], parts: Vec::new() };
        let payload = batch.encode_to_vec();
        assert_eq!(decode_batch(payload.clone().into()).expect("members can read the entry"), batch);

        let entries = [CommittedEntry { log_id, payload: CommittedPayload::Commands(batch) }];
        let apply = |is_awaited| StateMachine::default().apply_first(&*engine.view(), &entries, &|_| is_awaited);
        let mut effects = apply(true).map_err(|error| error.to_string())?;
        let of_others = apply(false).map_err(|error| error.to_string())?;
        assert_eq!(effects.batch, of_others.batch, "a member without the caller writes the same rows");
        engine.write(effects.batch).expect("memory takes it");

        let forwarded = ProposeResponse { outcomes: effects.outcomes.remove(0), ..ProposeResponse::default() };
        assert_eq!(ProposeResponse::decode(&*forwarded.encode_to_vec()).as_ref(), Ok(&forwarded));
        if let Some(Answer::DeferredTxn(txn)) = &forwarded.outcomes[0].result {
            let _may_be_too_large = state::read_deferred(&*engine.view(), Default::default(), txn);
        }
        if effects.compacted.is_some() {
            let step = mvcc::gc_step(&*engine.view(), 4).map_err(|error| error.to_string())?;
            engine.write(step.batch).expect("memory takes it");
        }
        Ok((log_id, payload))
    }
}

pub fn check(input: &mut Input<'_>) {
    let mut member = Member::with_all_features();
    for _ in 0..REQUESTS_MAX {
        if input.is_empty() {
            break;
        }
        let Some(command) = accepted_command(input) else { continue };
        let command = with_options(command, input);
        // The second time, a key is answered from its record.
        for _ in 0..=usize::from(command.idempotency.is_some()) {
            member.apply(command.clone()).expect("an accepted request is applied");
        }
    }
}

fn decoded<M: Message + Default>(input: &mut Input<'_>, name: &str) -> Option<M> {
    M::decode(&*generate(input, &descriptor(name))).ok()
}

/// `None` if the API would reject the request.
pub(crate) fn accepted_command(input: &mut Input<'_>) -> Option<Command> {
    let limits = Limits::default();
    let txn = |txn: TxnRequest| validate::txn(&txn, limits.txn_ops_max).is_ok().then(|| command::txn(txn));
    match input.below(10) {
        0 | 1 => txn(decoded(input, "etcdserverpb.TxnRequest")?),
        2 => txn(TxnRequest::decode(input.rest()).ok()?),
        3 => {
            let put: PutRequest = decoded(input, "etcdserverpb.PutRequest")?;
            validate::put(&put).is_ok().then(|| command::put(put))
        }
        4 => {
            let delete: DeleteRangeRequest = decoded(input, "etcdserverpb.DeleteRangeRequest")?;
            validate::delete_range(&delete).is_ok().then(|| command::delete_range(delete))
        }
        5 => {
            let grant: LeaseGrantRequest = decoded(input, "etcdserverpb.LeaseGrantRequest")?;
            let is_valid = validate::ttl(grant.ttl, limits.lease_ttl_s_max).is_ok();
            is_valid.then(|| command::lease_grant(grant, Duration::from_secs(2)))
        }
        6 => decoded::<LeaseRevokeRequest>(input, "etcdserverpb.LeaseRevokeRequest").map(command::lease_revoke),
        7 => decoded::<CompactionRequest>(input, "etcdserverpb.CompactionRequest").map(command::compact),
        8 => decoded::<AlarmRequest>(input, "etcdserverpb.AlarmRequest").map(command::alarm),
        _ => Some(command::lease_expire(&[LeaseId(input.number().cast_signed())], 1)),
    }
}

/// Adds a guard and an idempotency key, in the forms that the API accepts.
fn with_options(mut command: Command, input: &mut Input<'_>) -> Command {
    let options = input.byte();
    if options & 3 == 3 {
        command.guard = decoded::<Guard>(input, "holdfast.v1.Guard").filter(|guard| guard.held.is_some());
    }
    if options & 4 != 0 {
        let (key, request_digest) = (vec![input.byte() % 4].into(), vec![input.byte() % 2].into());
        let mut numbers =
            if options & 8 != 0 { [(); 2].map(|()| input.number().clamp(1, u64::MAX / 2)) } else { [0; 2] };
        numbers.sort_unstable();
        let ([unanswered, number], ttl_s) = (numbers, 1 + input.below(4) as u32);
        command.idempotency = Some(Idempotency { key, number, unanswered, ttl_s, request_digest });
    }
    command
}

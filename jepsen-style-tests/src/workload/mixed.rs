//! Several workloads on one store, which must not affect one another.
//!
//! Without compaction, which removes the history that the watch checker needs.

use futures::future::BoxFuture;

use super::counter::Counter;
use super::{Workload, WorkloadContext, WorkloadKind};
use crate::history::OperationCounts;
use crate::report::{Count, Violation};

const PARTS: [WorkloadKind; 7] = [
    WorkloadKind::Register,
    WorkloadKind::Set,
    WorkloadKind::ListAppend,
    WorkloadKind::Txn,
    WorkloadKind::Watch,
    WorkloadKind::Lease,
    WorkloadKind::Lock,
];

pub struct Mixed {
    parts: Vec<Box<dyn Workload>>,
}

fn with_fewer_clients(context: &WorkloadContext) -> WorkloadContext {
    WorkloadContext { clients: context.clients.div_ceil(2).clamp(1, 2), ..context.clone() }
}

impl Mixed {
    pub fn new(context: &WorkloadContext) -> Self {
        let counter: Box<dyn Workload> = Box::new(Counter::default());
        Self { parts: PARTS.into_iter().map(|kind| kind.build(context)).chain([counter]).collect() }
    }
}

impl Workload for Mixed {
    fn clients(&self, context: &WorkloadContext) -> Vec<BoxFuture<'static, ()>> {
        let context = with_fewer_clients(context);
        self.parts.iter().flat_map(|part| part.clients(&context)).collect()
    }

    fn final_reads(&self, context: &WorkloadContext) -> BoxFuture<'static, ()> {
        let context = with_fewer_clients(context);
        let final_reads: Vec<BoxFuture<'static, ()>> =
            self.parts.iter().map(|part| part.final_reads(&context)).collect();
        Box::pin(async move {
            for final_read in final_reads {
                final_read.await;
            }
        })
    }

    fn check(&self) -> Vec<Violation> {
        self.parts.iter().flat_map(|part| part.check()).collect()
    }

    fn operation_counts(&self) -> OperationCounts {
        self.parts.iter().fold(OperationCounts::default(), |tally, part| tally.and(part.operation_counts()))
    }

    fn counts(&self) -> Vec<Count> {
        self.parts.iter().flat_map(|part| part.counts()).collect()
    }
}

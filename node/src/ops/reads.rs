//! Reads of many rows for clients. They run in a pool of their own, see [`rt::reads`].

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use holdfast_proto::v1::switch::Feature;

use super::{Deadline, Ops, OpsError};
use crate::rt::{self, NotRun, ReadAttempt, ReadInfo};
use crate::storage::{CountedView, EngineError};
use crate::types::{Priority, RequestClass};

/// What a read may touch while large ranges are switched off: about 10,000 keys with their values.
const SMALL_RANGE_ROWS_MAX: u64 = 1 << 16;

/// Reads of the same kind touch about as many rows. `None`: unknown.
pub type ReadKind = Option<u64>;

pub fn read_kind(request: impl Hash) -> ReadKind {
    let mut hasher = DefaultHasher::new();
    request.hash(&mut hasher);
    Some(hasher.finish())
}

impl Ops {
    /// Runs `read`, which may be stopped and repeated with a newer view. Rejected if it does not start by `start_by`,
    /// and stopped when the caller is dropped.
    pub async fn read<T, E>(
        &self,
        kind: ReadKind,
        class: RequestClass,
        start_by: Deadline,
        read: impl Fn(&CountedView<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<OpsError> + Send + 'static,
    {
        let store = Arc::clone(self.store());
        let switch = self.switched_off(Feature::LargeRanges).filter(|_| class != RequestClass::Essential);
        let rows_max = if switch.is_some() { SMALL_RANGE_ROWS_MAX } else { u64::MAX };
        let read = move |attempt: &ReadAttempt<'_>| {
            let engine = store.engine();
            let view = engine.view();
            let view = CountedView::new(&*view, attempt).limited_to(rows_max);
            (read(&view), view.is_over_limit())
        };
        let is_member_overloaded = self.inner.admission.gate.is_overloaded();
        let info = ReadInfo { kind, start_by: start_by.instant(), class, is_member_overloaded };
        match (rt::reads().read(info, read).await, switch) {
            (Ok((_, true)), Some(switch)) => Err(self.reject_by_switch(&switch, Priority::P2).into()),
            (Ok((result, _)), _) => result,
            (Err(NotRun::Busy(priority)), _) => Err(self.reject_by_overload(priority).into()),
            (Err(not_run), _) => Err(OpsError::from(not_run).into()),
        }
    }
}

impl From<NotRun> for OpsError {
    fn from(not_run: NotRun) -> Self {
        match not_run {
            NotRun::Busy(_) => OpsError::Overloaded,
            NotRun::Failed(error) => EngineError::Io(error).into(),
        }
    }
}

//! Reads of many rows for clients. They run in a pool of their own, see [`rt::reads`].

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use super::{Deadline, Ops, OpsError};
use crate::rt::{self, NotRun, ReadAttempt, ReadInfo};
use crate::storage::{CountedView, EngineError};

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
        start_by: Deadline,
        read: impl Fn(&CountedView<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<OpsError> + Send + 'static,
    {
        let store = Arc::clone(self.store());
        let read = move |attempt: &ReadAttempt<'_>| {
            let engine = store.engine();
            let view = engine.view();
            read(&CountedView::new(&*view, attempt))
        };
        match rt::reads().read(ReadInfo { kind, start_by: start_by.instant() }, read).await {
            Ok(result) => result,
            Err(not_run) => Err(OpsError::from(not_run).into()),
        }
    }
}

impl From<NotRun> for OpsError {
    fn from(not_run: NotRun) -> Self {
        match not_run {
            NotRun::Busy => OpsError::Overloaded,
            NotRun::Failed(error) => EngineError::Io(error).into(),
        }
    }
}

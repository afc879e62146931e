//! The state and the log of a member as the source of a first state.

use std::sync::Arc;

use holdfast_base::types::{LogId, Revision};
use holdfast_store::mvcc::{self, Overlay};
use holdfast_store::state;
use holdfast_store::storage::Engine;
use holdfast_store::wal::Wal;

use crate::apply::log_tail::{ReplayStop, replay};
use crate::archive::{ArchiveError, Workspace};

#[derive(Clone)]
pub struct MemberData {
    pub engine: Arc<dyn Engine>,
    pub log: Arc<Wal>,
}

/// What a state has with the tail of its log.
#[derive(Clone, Debug)]
pub struct DataEnd {
    pub last: LogId,
    pub revision: Revision,
    /// Without the tail, which may never have been committed.
    pub committed_revision: Revision,
    /// Of the last write.
    pub unix_ms: u64,
    /// Set if the log goes on after `last`.
    pub stop: Option<ReplayStop>,
}

impl MemberData {
    /// Blocks.
    pub fn end(&self) -> Result<DataEnd, ArchiveError> {
        self.apply_tail(&mut Overlay::new(&*self.engine.view()))
    }

    /// The state with the tail of the log. It shares the files of the state, so the workspace must be on their disk.
    pub async fn copy(&self, workspace: &Workspace) -> Result<(Arc<dyn Engine>, DataEnd), ArchiveError> {
        let data = self.clone();
        workspace
            .run(move |workspace| {
                data.engine.checkpoint(&workspace.dir)?;
                let copy = workspace.engines.open(&workspace.dir)?;
                let view = copy.view();
                let mut state = Overlay::new(&*view);
                let end = data.apply_tail(&mut state)?;
                let changes = state.into_batch();
                drop(view);
                copy.write(changes)?;
                Ok((copy, end))
            })
            .await
    }

    fn apply_tail(&self, state: &mut Overlay<'_>) -> Result<DataEnd, ArchiveError> {
        let committed_revision = mvcc::revision(state)?;
        let stop = replay(state, &self.log)?.stop;
        let (last, revision) = (state::applied(state)?.unwrap_or_default(), mvcc::revision(state)?);
        Ok(DataEnd { last, revision, committed_revision, unix_ms: state::leader_unix_ms(state)?, stop })
    }
}

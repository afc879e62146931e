//! Lists the changes of keys that a member has set aside, and that the recovered cluster lacks.

use std::sync::Arc;

use holdfast_base::types::{LogId, Revision};
use holdfast_proto::peer::RecoveryRecord;
use holdfast_proto::v1::lost_write::Kind;
use holdfast_proto::v1::{Fork, LostWrite, LostWritesSummary};
use holdfast_store::mvcc::{self, EventKind, author, versions};
use holdfast_store::state;
use holdfast_store::storage::{Engine, View};

use super::source::blocking;
use super::{Recovery, set_aside, switch};
use crate::api::SendWrites;
use crate::archive::{ArchiveError, Workspace};
use crate::node::first_state::{DataEnd, MemberData};

/// Of the keys and values in one message, unless one revision is larger.
const MESSAGE_BYTES: usize = 1024 * 1024;

pub async fn list(recovery: &Recovery, send: SendWrites) -> Result<LostWritesSummary, String> {
    let _turn = recovery.turn.try_lock().map_err(|_busy| "a recovery or another listing is running; try again")?;
    let record = recovery.record().ok_or("this cluster has not begun with a recovery")?;
    let (_, data) = set_aside::open_newest(recovery).await?;
    let (disk, engines) = (Arc::clone(&recovery.io.disk), Arc::clone(&recovery.io.engines));
    let dir = recovery.settings.data_dir.join(switch::UNFINISHED);
    let workspace = Workspace { disk, engines, dir, reserved_bytes: 0 };
    let listing = async {
        let (engine, end) = data.copy(&workspace).await.map_err(|error| error.to_string())?;
        let (copy, last) = (Arc::clone(&engine), end.revision);
        let (mut next, summary) = blocking(move || find_fork(&record, &data, &*copy, &end)).await?;
        while next <= last {
            let engine = Arc::clone(&engine);
            let page;
            (page, next) = blocking(move || read_page(&*engine.view(), next, last)).await?;
            if !send(page).await {
                return Err("canceled".to_owned());
            }
        }
        Ok(summary)
    };
    workspace.remove_after(listing).await
}

/// Returns the first revision to list.
fn find_fork(
    record: &RecoveryRecord,
    data: &MemberData,
    copy: &dyn Engine,
    end: &DataEnd,
) -> Result<(Revision, LostWritesSummary), ArchiveError> {
    let (view, source_end) = (copy.view(), LogId::from(record.last_log.unwrap_or_default()));
    let (compacted, mut warning) = (mvcc::compacted(&*view)?, end.stop.as_ref().map(ToString::to_string));
    let mut kept = if state::origin(&*view)?.history_id != record.source_history_id {
        // It is from a cluster that has begun with a jump, or from an earlier one.
        warning
            .get_or_insert(format!("the data is of another cluster than the source; listed is all after {compacted}"));
        compacted
    } else if end.last < source_end {
        end.revision
    } else if data.log.log_id_at(source_end.index) == Some(source_end) {
        Revision(record.revision)
    } else {
        Revision(record.committed_revision)
    };
    if kept < compacted {
        warning.get_or_insert(format!("revisions {} to {compacted} were compacted", kept.next()));
        kept = compacted;
    }
    let fork = Some(Fork { last_revision: kept.0, ..Fork::default() });
    Ok((kept.next(), LostWritesSummary { fork, is_complete: warning.is_none(), warning: warning.unwrap_or_default() }))
}

/// Also returns the next revision.
fn read_page(view: &dyn View, from: Revision, upto: Revision) -> Result<(Vec<LostWrite>, Revision), ArchiveError> {
    let (chunk, mut writes) = (mvcc::history(view, from, upto, MESSAGE_BYTES)?, Vec::new());
    for event in chunk.events {
        let author = versions::encoded_author(view, event.rev)?.and_then(|it| author::decode(&it)).unwrap_or_default();
        writes.push(LostWrite {
            kind: if event.kind == EventKind::Put { Kind::Put } else { Kind::Delete }.into(),
            revision: event.rev.main.0,
            unix_ms: author.unix_ms,
            user: author.user,
            key: event.key,
            value: event.value,
            lease: event.lease.map_or(0, |lease| lease.0),
            detail: String::new(),
        });
    }
    Ok((writes, chunk.next))
}

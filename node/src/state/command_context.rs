//! Reads and writes of one command.

use holdfast_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
};
use holdfast_proto::log::rejection::Reason;

use super::command_error::CommandError;
use super::read_budget::ReadBudget;
use crate::lease;
use crate::mvcc::{self, KeyMeta, NewValue, Overlay, ReadError, RevisionBounds, RevisionEvents, RevisionWriter};
use crate::storage::Column;
use crate::types::{KeyRange, LeaseId, Revision};

/// May fail at any point with a [`CommandError`]; the caller rolls back the writes.
pub(super) struct CommandContext<'s, 'v> {
    overlay: &'s mut Overlay<'v>,
    /// From before the command.
    revision_bounds: RevisionBounds,
    writer: RevisionWriter,
    /// Whether a caller on this member waits for the response. Otherwise, what only the response needs is not read.
    is_awaited: bool,
    reads: &'s ReadBudget,
}

impl<'s, 'v> CommandContext<'s, 'v> {
    pub fn new(overlay: &'s mut Overlay<'v>, bounds: RevisionBounds, is_awaited: bool, reads: &'s ReadBudget) -> Self {
        Self { overlay, revision_bounds: bounds, writer: RevisionWriter::new(bounds.revision), is_awaited, reads }
    }

    /// Whether to read what only the response needs. If not, the response is dropped.
    fn reads_for_response(&self) -> bool {
        if !self.is_awaited {
            self.reads.skip();
        }
        self.is_awaited
    }

    /// Includes this command's writes.
    pub fn view(&self) -> &Overlay<'v> {
        self.overlay
    }

    /// With the newest revision inside the command.
    pub fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.writer.revision().0, ..Default::default() })
    }

    pub fn finish(self) -> Option<RevisionEvents> {
        self.writer.finish()
    }

    /// `checksum` is that of the request's value.
    pub fn put(&mut self, request: &PutRequest, checksum: u32) -> Result<PutResponse, CommandError> {
        let requested_lease = lease_id(request.lease);
        if let Some(id) = requested_lease {
            self.check_lease(id)?;
        }
        let previous = mvcc::key_meta(self.overlay, &request.key)?;
        if previous.is_none() && (request.ignore_value || request.ignore_lease) {
            return Err(previous_value_missing());
        }
        let answers_old = request.prev_kv && self.reads_for_response();
        let old = match &previous {
            Some(meta) if answers_old || request.ignore_value => {
                Some(mvcc::read_value(self.overlay, &request.key, meta)?)
            }
            _ => None,
        };
        let kept = old.as_ref().filter(|_| request.ignore_value);
        let new = NewValue {
            value: kept.map_or(&request.value, |old| &old.value),
            checksum: kept.map_or(checksum, |old| old.checksum),
            lease: if request.ignore_lease { previous.and_then(|head| head.lease) } else { requested_lease },
        };
        self.writer.put(self.overlay, &request.key, new, previous.as_ref());
        self.move_to_lease(&request.key, previous.and_then(|head| head.lease), new.lease);

        let prev_kv = previous.zip(old).filter(|_| answers_old);
        let prev_kv = prev_kv.map(|(head, old)| head.to_key_value(request.key.clone(), old.value));
        Ok(PutResponse { header: self.header(), prev_kv })
    }

    pub fn delete_range(&mut self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, CommandError> {
        let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
        let found = mvcc::list_keys(self.overlay, &keys)?;
        let mut prev_kvs = Vec::new();
        if request.prev_kv && self.reads_for_response() {
            for (key, meta) in &found {
                let old = mvcc::read_value(self.overlay, key, meta)?;
                prev_kvs.push(meta.to_key_value(key.clone(), old.value));
            }
        }
        for (key, head) in &found {
            self.delete(key, head);
        }
        Ok(DeleteRangeResponse { header: self.header(), deleted: found.len() as i64, prev_kvs })
    }

    /// For puts in transactions. As in etcd, checks the key before the lease.
    pub fn check_put(&self, request: &PutRequest) -> Result<(), CommandError> {
        if (request.ignore_value || request.ignore_lease) && mvcc::key_meta(self.overlay, &request.key)?.is_none() {
            return Err(previous_value_missing());
        }
        lease_id(request.lease).map_or(Ok(()), |id| self.check_lease(id))
    }

    /// For ranges in transactions. As in etcd, negative revisions are compared with the compacted one, -1 before the
    /// first. Elsewhere they mean the newest.
    pub fn check_range(&self, request: &RangeRequest) -> Result<(), CommandError> {
        let requested = Revision(request.revision);
        if requested.0 < 0 && requested < self.revision_bounds.compacted.unwrap_or(Revision(-1)) {
            let compacted = self.revision_bounds.oldest();
            return Err(ReadError::Compacted { requested, compacted }.into());
        }
        self.revision_bounds.resolve(requested)?;
        Ok(())
    }

    /// Includes this command's writes. A requested revision must be older.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, CommandError> {
        self.revision_bounds.resolve(Revision(request.revision))?;
        if !self.reads_for_response() {
            return Ok(RangeResponse::default());
        }
        let bounds = RevisionBounds { revision: self.writer.revision(), ..self.revision_bounds };
        Ok(self.reads.read(|| mvcc::range_within(self.overlay, &bounds, request))?)
    }

    /// Deletes the lease and its keys, sorted so that all members number the deletions alike.
    pub fn end_lease(&mut self, id: LeaseId) -> Result<(), CommandError> {
        for key in lease::attached_keys(self.overlay, id)? {
            if let Some(meta) = mvcc::key_meta(self.overlay, &key)? {
                self.delete(&key, &meta);
            }
        }
        let (row_key, _) = lease::lease_row(id, 0);
        self.overlay.delete(Column::Lease, row_key);
        Ok(())
    }

    pub fn check_lease(&self, id: LeaseId) -> Result<(), CommandError> {
        match lease::granted(self.overlay, id)? {
            Some(_) => Ok(()),
            None => Err(CommandError::rejected(Reason::LeaseNotFound, format!("lease not found: {id}"))),
        }
    }

    fn delete(&mut self, key: &[u8], meta: &KeyMeta) {
        self.writer.delete(self.overlay, key, meta);
        self.move_to_lease(key, meta.lease, None);
    }

    fn move_to_lease(&mut self, key: &[u8], from: Option<LeaseId>, to: Option<LeaseId>) {
        if from == to {
            return;
        }
        if let Some(id) = from {
            self.overlay.delete(Column::LeaseKey, lease::attachment(id, key));
        }
        if let Some(id) = to {
            self.overlay.put(Column::LeaseKey, lease::attachment(id, key), Vec::new());
        }
    }
}

fn previous_value_missing() -> CommandError {
    CommandError::rejected(Reason::KeyNotFound, "no value or lease to keep")
}

/// 0 means no lease.
pub(super) fn lease_id(wire: i64) -> Option<LeaseId> {
    (wire != 0).then_some(LeaseId(wire))
}

//! Reads and writes of one command.

use bytes::Bytes;
use holdfast_base::env::sometimes;
use holdfast_base::types::{KeyRange, LeaseId, Revision, deletion_weight, value_checksum};
use holdfast_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
};
use holdfast_proto::log::DeferredRange;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::mvccpb::event::EventType;
use holdfast_proto::mvccpb::{Event, KeyValue};
use holdfast_proto::v1::author::Cause;

use super::counter;
use super::error::CommandError;
use crate::lease::{self, LeaseChange, StoredLease};
use crate::mvcc::{
    self, AsOf, KeyGaps, KeyMeta, NewValue, Overlay, ReadError, RevisionBounds, RevisionEvents, RevisionWriter, author,
};
use crate::state::txn::read_budget::ReadBudget;
use crate::storage::{Column, View};

/// May fail at any point with a [`CommandError`]; the caller rolls back the writes.
pub(crate) struct CommandContext<'s, 'v> {
    overlay: &'s mut Overlay<'v>,
    /// From before the command.
    revision_bounds: RevisionBounds,
    writer: RevisionWriter<'s>,
    reads: &'s ReadBudget,
    gaps: KeyGaps,
    author: Option<&'s [u8]>,
    /// Those that keys had before a put.
    replaced_leases: Vec<LeaseId>,
    lease_changes: Vec<LeaseChange>,
    lease_key_changes: Vec<(LeaseId, i64)>,
}

/// The revision of a command.
pub(crate) struct Written {
    pub events: RevisionEvents,
    /// The leases of puts with a TTL.
    pub lease_changes: Vec<LeaseChange>,
    /// The weight of the keys that leases have gained or lost.
    pub lease_key_changes: Vec<(LeaseId, i64)>,
}

impl<'s, 'v> CommandContext<'s, 'v> {
    pub fn new(
        overlay: &'s mut Overlay<'v>,
        bounds: RevisionBounds,
        reads: &'s ReadBudget,
        author: Option<&'s [u8]>,
    ) -> Self {
        let writer = RevisionWriter::new(bounds.revision, author);
        Self {
            overlay,
            revision_bounds: bounds,
            writer,
            reads,
            gaps: KeyGaps::default(),
            author,
            replaced_leases: Vec::new(),
            lease_changes: Vec::new(),
            lease_key_changes: Vec::new(),
        }
    }

    /// Includes this command's writes.
    pub fn view(&self) -> &Overlay<'v> {
        self.overlay
    }

    /// With the newest revision inside the command.
    pub fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.writer.revision().0, ..Default::default() })
    }

    /// Ends the leases of puts whose last key was put again. That of a deleted key stays, so that a restore can bring
    /// the key back with its TTL. `None` if nothing was written.
    pub fn finish(mut self) -> Result<Option<Written>, CommandError> {
        for &id in &self.replaced_leases {
            if lease::is_of_put(self.overlay, id)? && !lease::has_key_in(self.overlay, id, &[], None)? {
                self.overlay.delete(Column::Lease, lease::lease_row(id, 0).0);
                self.lease_changes.push(LeaseChange::Revoked { id });
                sometimes!(LeaseOfPutEnded);
            }
        }
        let Self { writer, lease_changes, lease_key_changes, .. } = self;
        Ok(writer.finish().map(|events| Written { events, lease_changes, lease_key_changes }))
    }

    /// `checksum` is that of the request's value.
    pub fn put(&mut self, request: &PutRequest, checksum: u32) -> Result<PutResponse, CommandError> {
        let requested_lease = lease_id(request.lease);
        match requested_lease {
            Some(id) if request.ttl > 0 => self.grant_for_put(id, request.ttl)?,
            Some(id) => self.check_lease(id)?,
            None => {}
        }
        let previous = mvcc::key_meta(self.overlay, &request.key)?;
        if previous.is_none() && (request.ignore_value || request.ignore_lease) {
            return Err(previous_value_missing());
        }
        let replaced = previous.filter(|_| request.prev_kv).map(|meta| (request.key.clone(), meta));
        let prev_kv = self.previous_values(replaced.as_slice())?.pop();
        let old = previous.filter(|_| request.ignore_value || request.add.is_some());
        let old = old.map(|meta| mvcc::read_value(self.overlay, &request.key, &meta)).transpose()?;
        let sum = request.add.map(|amount| counter::add(old.as_ref().map(|old| &old.value[..]), amount)).transpose()?;
        let sum_text = sum.map(|sum| sum.to_string());
        let (value, checksum) = match (&sum_text, &old) {
            (Some(text), _) => (text.as_bytes(), value_checksum(&request.key, text.as_bytes())),
            (None, Some(old)) => (&old.value[..], old.checksum),
            (None, None) => (&request.value[..], checksum),
        };
        let previous_lease = previous.and_then(|head| head.lease);
        let keeps_lease = request.ignore_lease || (sum.is_some() && requested_lease.is_none());
        let lease = if keeps_lease { previous_lease } else { requested_lease };
        self.writer.put(self.overlay, &request.key, NewValue { value, checksum, lease }, previous.as_ref());
        self.gaps.record_put(&request.key);
        self.move_to_lease(&request.key, previous_lease, lease);
        self.replaced_leases.extend(previous_lease.filter(|_| previous_lease != lease));
        let lease = if request.ttl > 0 { request.lease } else { 0 };
        Ok(PutResponse { header: self.header(), prev_kv, sum, lease, ttl: request.ttl })
    }

    fn grant_for_put(&mut self, id: LeaseId, ttl_s: i64) -> Result<(), CommandError> {
        if lease::granted(self.overlay, id)?.is_some() {
            return Err(CommandError::rejected(Reason::LeaseExists, format!("lease exists: {id}")));
        }
        let owner = author::with_cause(self.author.unwrap_or_default(), Cause::PutWithTtl);
        let (row_key, row) = lease::full_row(StoredLease { id, ttl_s, remaining: None }, &owner);
        self.overlay.put(Column::Lease, row_key, row);
        self.lease_changes.push(LeaseChange::Granted { id, ttl_s });
        Ok(())
    }

    pub fn delete_range(&mut self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, CommandError> {
        let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
        let found = mvcc::list_keys(&self.gaps.skipping(self.overlay), &keys)?;
        let prev_kvs = self.previous_values(if request.prev_kv { &found } else { &[] })?;
        for (key, head) in &found {
            self.delete(key, head);
        }
        self.gaps.record_deletion(&keys);
        Ok(DeleteRangeResponse { header: self.header(), deleted: found.len() as i64, prev_kvs })
    }

    /// Repeats an event of another store. Returns false if the key was in another state there.
    pub fn replay(&mut self, event: &Event) -> Result<bool, CommandError> {
        let kv = event.kv.as_ref().ok_or(CommandError::Unknown)?;
        let previous = mvcc::key_meta(self.overlay, &kv.key)?;
        if event.r#type() == EventType::Delete {
            return Ok(previous.inspect(|meta| self.delete(&kv.key, meta)).is_some());
        }
        let new =
            NewValue { value: &kv.value, checksum: value_checksum(&kv.key, &kv.value), lease: lease_id(kv.lease) };
        self.writer.put(self.overlay, &kv.key, new, previous.as_ref());
        self.move_to_lease(&kv.key, previous.and_then(|meta| meta.lease), new.lease);
        let expected = previous.map_or((kv.mod_revision, 1), |meta| (meta.create_revision.0, meta.version + 1));
        Ok((kv.create_revision, kv.version) == expected)
    }

    /// Only the response needs them. Empty if it is incomplete.
    fn previous_values(&self, keys: &[(Bytes, KeyMeta)]) -> Result<Vec<KeyValue>, ReadError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let read = |mut bytes_left: usize| {
            let mut kvs = Vec::new();
            for (key, meta) in keys {
                let value = mvcc::read_value(self.overlay, key, meta)?.value;
                let Some(left) = bytes_left.checked_sub(key.len() + value.len()) else { return Ok(None) };
                bytes_left = left;
                kvs.push(meta.to_key_value(key.clone(), value));
            }
            Ok::<_, ReadError>(Some(kvs))
        };
        let kvs = self.reads.read_previous(read)?.unwrap_or_default();
        self.reads.count(&kvs);
        Ok(kvs)
    }

    /// For puts in transactions. As in etcd, checks the key before the lease.
    pub fn check_put(&self, request: &PutRequest) -> Result<(), CommandError> {
        if (request.ignore_value || request.ignore_lease) && mvcc::key_meta(self.overlay, &request.key)?.is_none() {
            return Err(previous_value_missing());
        }
        lease_id(request.lease).filter(|_| request.ttl == 0).map_or(Ok(()), |id| self.check_lease(id))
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
        let bounds = RevisionBounds { revision: self.writer.revision(), ..self.revision_bounds };
        let at = bounds.resolve(Revision(request.revision))?;
        // Each key between two gaps costs a new scan, so only apply skips: it limits the keys.
        let skipping = self.gaps.skipping(self.overlay);
        let view: &dyn View = if self.reads.is_in_apply() && at == AsOf::Newest { &skipping } else { self.overlay };
        if let Some(response) = self.reads.read_range(view, at, request)? {
            return Ok(RangeResponse { header: self.header(), ..response });
        }
        self.reads.defer_or_omit(|| DeferredRange {
            request: Some(request.clone()),
            base_revision: self.revision_bounds.revision.0,
            earlier_events: self.writer.next_rev().sub,
        });
        Ok(RangeResponse::default())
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
        let weight = deletion_weight(key) as i64;
        if let Some(id) = from {
            self.overlay.delete(Column::LeaseKey, lease::attachment(id, key));
            self.count_for_lease(id, -weight);
        }
        if let Some(id) = to {
            self.overlay.put(Column::LeaseKey, lease::attachment(id, key), Vec::new());
            self.count_for_lease(id, weight);
        }
    }

    fn count_for_lease(&mut self, id: LeaseId, weight: i64) {
        match self.lease_key_changes.last_mut() {
            Some((last, sum)) if *last == id => *sum += weight,
            _ => self.lease_key_changes.push((id, weight)),
        }
    }
}

fn previous_value_missing() -> CommandError {
    CommandError::rejected(Reason::KeyNotFound, "no value or lease to keep")
}

/// 0 means no lease.
pub(crate) fn lease_id(wire: i64) -> Option<LeaseId> {
    (wire != 0).then_some(LeaseId(wire))
}

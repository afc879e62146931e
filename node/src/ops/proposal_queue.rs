//! Bounded queue of encoded commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use holdfast_proto::log::command::Request;
use holdfast_proto::log::{Batch, Command, Outcome};
use prost::Message;
use tokio::sync::{Notify, mpsc, oneshot};

use super::{Deadline, OpsError};
use crate::rt;
use crate::types::Limits;

/// Each lane has its own queue and batcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    Normal,
    Urgent,
}

/// Who sent the commands.
#[derive(Clone, Copy, Debug)]
pub enum ProposalOrigin {
    /// A client of this member, or the member itself.
    Local,
    /// Another member, to the leader of this term. Forwarding is limited to one hop.
    Forwarded { term: u64, propose_by: Deadline },
}

#[derive(Clone, Debug)]
pub struct ProposalResult {
    pub outcomes: Vec<Outcome>,
    pub term: u64,
    pub index: u64,
}

pub type Answer = Result<ProposalResult, OpsError>;

/// Commands in log format, encoded by the member that received them.
#[derive(Clone, Debug)]
pub struct CommandBatch {
    /// A `Batch` without a timestamp. Several of them concatenated decode as one. Forwarded ones contain their part.
    pub encoded: Bytes,
    pub count: usize,
    /// Certainly no command grants or ends a lease.
    pub is_keys_only: bool,
}

/// Commands with a common response.
pub struct PendingProposal {
    pub commands: CommandBatch,
    pub deadline: Deadline,
    pub origin: ProposalOrigin,
    pub answer: oneshot::Sender<Answer>,
}

impl PendingProposal {
    pub fn is_local(&self) -> bool {
        matches!(self.origin, ProposalOrigin::Local)
    }

    /// The earliest deadline of its commands.
    pub fn propose_by(&self) -> Deadline {
        match self.origin {
            ProposalOrigin::Local => self.deadline,
            ProposalOrigin::Forwarded { propose_by, .. } => propose_by,
        }
    }
}

pub struct ProposalQueue {
    sender: mpsc::Sender<PendingProposal>,
    waiting_bytes: Arc<AtomicUsize>,
    waiting_bytes_max: usize,
    /// Batches in flight without a slot.
    in_flight_without_slot: AtomicUsize,
    slot_released: Notify,
}

/// Releases the slot of a batch in flight: until this is dropped, another batch may use it.
pub struct ReleasedSlot<'a>(&'a ProposalQueue);

impl Drop for ReleasedSlot<'_> {
    fn drop(&mut self) {
        self.0.in_flight_without_slot.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The receiving side of [`ProposalQueue`].
pub struct ProposalReceiver {
    receiver: mpsc::Receiver<PendingProposal>,
    waiting_bytes: Arc<AtomicUsize>,
    /// Not part of a batch yet.
    gathered: Vec<PendingProposal>,
}

impl CommandBatch {
    pub fn of(commands: Vec<Command>) -> Self {
        let count = commands.len();
        let is_keys_only = commands.iter().all(|command| {
            matches!(command.request, Some(Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_)))
        });
        Self { encoded: Bytes::from(Batch { commands, ..Batch::default() }.encode_to_vec()), count, is_keys_only }
    }

    /// `None` if the checksum does not match.
    pub fn from_wire(encoded: Bytes, count: u32, checksum: u32, is_keys_only: bool) -> Option<Self> {
        (crc32fast::hash(&encoded) == checksum).then_some(Self { encoded, count: count as usize, is_keys_only })
    }

    pub fn checksum(&self) -> u32 {
        crc32fast::hash(&self.encoded)
    }

    pub fn concat<'a>(all: impl Iterator<Item = &'a CommandBatch> + Clone) -> Self {
        let mut encoded = BytesMut::with_capacity(all.clone().map(|commands| commands.encoded.len()).sum());
        let (mut count, is_keys_only) = (0, all.clone().all(|commands| commands.is_keys_only));
        for commands in all {
            encoded.extend_from_slice(&commands.encoded);
            count += commands.count;
        }
        Self { encoded: encoded.freeze(), count, is_keys_only }
    }

    /// The encoded batch, with the fields of `header` in front.
    pub fn with_header(&self, header: &Batch) -> Bytes {
        let mut batch = BytesMut::with_capacity(header.encoded_len() + self.encoded.len());
        header.encode(&mut batch).expect("a buffer that grows");
        batch.extend_from_slice(&self.encoded);
        batch.freeze()
    }
}

impl ProposalQueue {
    pub fn new(limits: &Limits) -> (Self, ProposalReceiver) {
        let (sender, receiver) = mpsc::channel(limits.proposals_waiting_max);
        let waiting_bytes = Arc::new(AtomicUsize::new(0));
        let queue = Self {
            sender,
            waiting_bytes: Arc::clone(&waiting_bytes),
            waiting_bytes_max: limits.proposals_waiting_bytes_max,
            in_flight_without_slot: AtomicUsize::new(0),
            slot_released: Notify::new(),
        };
        (queue, ProposalReceiver { receiver, waiting_bytes, gathered: Vec::new() })
    }

    pub fn waiting(&self) -> usize {
        self.sender.max_capacity() - self.sender.capacity()
    }

    pub fn release_slot(&self) -> ReleasedSlot<'_> {
        self.in_flight_without_slot.fetch_add(1, Ordering::Relaxed);
        self.slot_released.notify_one();
        ReleasedSlot(self)
    }

    /// Batches in flight without a slot.
    pub fn in_flight_without_slot(&self) -> usize {
        self.in_flight_without_slot.load(Ordering::Relaxed)
    }

    /// Resolves when another slot is released.
    pub async fn wait_slot_released(&self) {
        self.slot_released.notified().await;
    }

    pub async fn submit(&self, commands: CommandBatch, deadline: Deadline, origin: ProposalOrigin) -> Answer {
        let bytes = commands.encoded.len();
        if self.waiting_bytes.load(Ordering::Relaxed).saturating_add(bytes) > self.waiting_bytes_max {
            return Err(OpsError::Overloaded);
        }
        let (answer, answered) = oneshot::channel();
        let proposal = PendingProposal { commands, deadline, origin, answer };
        self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Err(error) = self.sender.try_send(proposal) {
            self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(match error {
                mpsc::error::TrySendError::Full(_) => OpsError::Overloaded,
                mpsc::error::TrySendError::Closed(_) => OpsError::Stopped("proposal queue closed".to_owned()),
            });
        }
        match rt::timeout(deadline.remaining(), answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_dropped)) => Err(OpsError::OutcomeUnknown),
            Err(_elapsed) => Err(OpsError::OutcomeUnknown),
        }
    }
}

impl ProposalReceiver {
    /// Whether a unit did not fit into the last batch.
    pub fn has_overflow(&self) -> bool {
        !self.gathered.is_empty()
    }

    /// Waits for a unit, then adds those that fit into the same log entry. Cancel-safe.
    pub async fn next_batch(
        &mut self,
        bytes_max: usize,
        commands_max: impl Fn() -> usize,
    ) -> Option<Vec<PendingProposal>> {
        if self.gathered.is_empty() {
            let first = self.receiver.recv().await?;
            self.gathered.push(first);
            // Lets other connections read requests that have arrived, for larger batches. Costs a single client
            // nothing.
            rt::yield_now().await;
        }
        let (mut bytes, mut count) = self.gathered.iter().fold((0, 0), |(bytes, count), proposal| {
            (bytes + proposal.commands.encoded.len(), count + proposal.commands.count)
        });
        let (commands_max, mut next) = (commands_max(), None);
        while let Ok(unit) = self.receiver.try_recv() {
            bytes += unit.commands.encoded.len();
            count += unit.commands.count;
            if bytes > bytes_max || count > commands_max {
                bytes -= unit.commands.encoded.len();
                next = Some(unit);
                break;
            }
            self.gathered.push(unit);
        }
        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(std::mem::replace(&mut self.gathered, next.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::PutRequest;
    use holdfast_proto::log::Part;

    use super::*;

    fn put(key: &'static str) -> Command {
        let request = Request::Put(PutRequest { key: Bytes::from(key), ..Default::default() });
        Command { request: Some(request), ..Default::default() }
    }

    #[test]
    fn joined_commands_with_a_header_decode_as_one_batch() {
        let parts = [CommandBatch::of(vec![put("a"), put("b")]), CommandBatch::of(vec![put("c")])];
        let joined = CommandBatch::concat(parts.iter());
        assert_eq!(joined.count, 3);
        let part = |sequence| Part { sequence, ..Part::default() };
        let forwarded = joined.with_header(&Batch { parts: vec![part(1)], ..Batch::default() });
        let forwarded = CommandBatch { encoded: forwarded, ..joined };
        let header = Batch { leader_unix_ms: 77, parts: vec![part(2)], ..Batch::default() };
        let batch = Batch::decode(forwarded.with_header(&header)).unwrap();
        let commands = vec![put("a"), put("b"), put("c")];
        assert_eq!(batch, Batch { leader_unix_ms: 77, commands, parts: vec![part(2), part(1)] });
    }

    #[test]
    fn corrupt_forwarded_commands_are_rejected() {
        let sent = CommandBatch::of(vec![put("a")]);
        assert!(CommandBatch::from_wire(sent.encoded.clone(), 1, sent.checksum(), true).is_some());
        let mut flipped = sent.encoded.to_vec();
        flipped[3] ^= 1;
        assert!(CommandBatch::from_wire(Bytes::from(flipped), 1, sent.checksum(), true).is_none());
    }
}

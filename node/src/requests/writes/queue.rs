//! Bounded queue of encoded commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use holdfast_base::rt;
use holdfast_base::types::Limits;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::{Batch, Command, Outcome};
use holdfast_proto::peer::ProposeRequest;
use holdfast_store::state::command::leases_of_puts;
use prost::Message;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::member::{Deadline, RequestError, WriteDeadlines};

/// A lingering batch checks this often whether it is full. A wakeup for each command would cost more.
pub const LINGER_STEP: Duration = Duration::from_millis(2);

/// [`CommandBatch::hidden_bytes`] of a log entry, because apply writes an entry at once. A larger command gets its own.
const HIDDEN_BYTES_MAX: u64 = 64 * 1024 * 1024;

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
    Forwarded { term: u64 },
}

#[derive(Clone, Debug)]
pub struct ProposalResult {
    pub outcomes: Vec<Outcome>,
    pub term: u64,
    pub index: u64,
}

pub type Answer = Result<ProposalResult, RequestError>;

/// Commands in log format, encoded by the member that received them.
#[derive(Clone, Debug)]
pub struct CommandBatch {
    /// A `Batch` without a timestamp. Several of them concatenated decode as one. Forwarded ones contain their part.
    pub encoded: Bytes,
    pub count: usize,
    /// Certainly no command grants or ends a lease.
    pub is_keys_only: bool,
    /// Estimated memory in apply for rows that the commands change but do not contain, such as those of deleted keys.
    pub hidden_bytes: u64,
}

/// Commands with a common response.
pub struct PendingProposal {
    pub commands: CommandBatch,
    pub deadline: Deadline,
    /// The earliest deadline of its commands.
    pub propose_by: Deadline,
    pub origin: ProposalOrigin,
    pub answer: oneshot::Sender<Answer>,
}

impl PendingProposal {
    pub fn is_local(&self) -> bool {
        matches!(self.origin, ProposalOrigin::Local)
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
    has_overflow: bool,
}

impl CommandBatch {
    pub fn of(commands: Vec<Command>) -> Self {
        let count = commands.len();
        let is_keys_only = commands.iter().all(|command| match &command.request {
            Some(request @ (Request::Put(_) | Request::Txn(_))) => leases_of_puts(request).is_empty(),
            request => matches!(request, Some(Request::DeleteRange(_))),
        });
        let encoded = Bytes::from(Batch { commands, ..Batch::default() }.encode_to_vec());
        Self { encoded, count, is_keys_only, hidden_bytes: 0 }
    }

    /// `None` if the checksum does not match.
    pub fn from_wire(request: &ProposeRequest) -> Option<Self> {
        let &ProposeRequest { count, is_keys_only, hidden_bytes, .. } = request;
        let batch = Self { encoded: request.commands.clone(), count: count as usize, is_keys_only, hidden_bytes };
        (batch.checksum() == request.checksum).then_some(batch)
    }

    /// Sets only the fields that describe the commands.
    pub fn into_wire(self) -> ProposeRequest {
        let (checksum, Self { encoded, count, is_keys_only, hidden_bytes }) = (self.checksum(), self);
        ProposeRequest {
            commands: encoded,
            count: count as u32,
            checksum,
            is_keys_only,
            hidden_bytes,
            ..Default::default()
        }
    }

    fn checksum(&self) -> u32 {
        crc32fast::hash(&self.encoded)
    }

    /// One batch of all commands, with the fields of `header` in front.
    pub fn concat<'a>(header: &Batch, all: impl Iterator<Item = &'a CommandBatch> + Clone) -> Self {
        let bytes = header.encoded_len() + all.clone().map(|commands| commands.encoded.len()).sum::<usize>();
        let mut encoded = BytesMut::with_capacity(bytes);
        header.encode(&mut encoded).expect("a buffer that grows");
        let (mut count, is_keys_only) = (0, all.clone().all(|commands| commands.is_keys_only));
        let hidden_bytes = all.clone().map(|commands| commands.hidden_bytes).fold(0, u64::saturating_add);
        for commands in all {
            encoded.extend_from_slice(&commands.encoded);
            count += commands.count;
        }
        Self { encoded: encoded.freeze(), count, is_keys_only, hidden_bytes }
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
        (queue, ProposalReceiver { receiver, waiting_bytes, gathered: Vec::new(), has_overflow: false })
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

    pub async fn submit(
        &self,
        commands: CommandBatch,
        deadlines: impl Into<WriteDeadlines>,
        origin: ProposalOrigin,
    ) -> Answer {
        let WriteDeadlines { propose_by, outcome_by: deadline } = deadlines.into();
        let bytes = commands.encoded.len();
        if self.waiting_bytes.load(Ordering::Relaxed).saturating_add(bytes) > self.waiting_bytes_max {
            return Err(RequestError::Overloaded);
        }
        let (answer, answered) = oneshot::channel();
        let proposal = PendingProposal { commands, deadline, propose_by, origin, answer };
        self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Err(error) = self.sender.try_send(proposal) {
            self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(match error {
                mpsc::error::TrySendError::Full(_) => RequestError::Overloaded,
                mpsc::error::TrySendError::Closed(_) => RequestError::Stopped("proposal queue closed".to_owned()),
            });
        }
        match rt::timeout(deadline.remaining(), answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_dropped)) => Err(RequestError::OutcomeUnknown),
            Err(_elapsed) => Err(RequestError::OutcomeUnknown),
        }
    }
}

impl ProposalReceiver {
    /// Whether a unit did not fit into the last batch.
    pub fn has_overflow(&self) -> bool {
        self.has_overflow
    }

    /// Waits for a unit, then adds those that fit into the same log entry. A batch that is not full waits for more
    /// until `linger_until`. Cancel-safe.
    pub async fn next_batch(
        &mut self,
        bytes_max: usize,
        commands_max: impl Fn() -> usize,
        linger_until: Option<Deadline>,
    ) -> Option<Vec<PendingProposal>> {
        if self.gathered.is_empty() {
            let first = self.receiver.recv().await?;
            self.gathered.push(first);
        }
        if !self.has_overflow {
            rt::yield_while_growing(|| self.receiver.len()).await;
        }
        let next = loop {
            let next = self.gather(bytes_max, commands_max());
            match linger_until.map(Deadline::remaining).filter(|left| next.is_none() && !left.is_zero()) {
                Some(left) => rt::sleep(left.min(LINGER_STEP)).await,
                None => break next,
            }
        };
        self.has_overflow = next.is_some();
        self.waiting_bytes.fetch_sub(self.gathered_bytes(), Ordering::Relaxed);
        Some(std::mem::replace(&mut self.gathered, next.into_iter().collect()))
    }

    /// Takes the waiting units. Returns the first that does not fit.
    fn gather(&mut self, bytes_max: usize, commands_max: usize) -> Option<PendingProposal> {
        let (mut bytes, mut count) = (self.gathered_bytes(), command_count(&self.gathered));
        let mut hidden_bytes = self.gathered.iter().map(|unit| unit.commands.hidden_bytes).fold(0, u64::saturating_add);
        while let Ok(unit) = self.receiver.try_recv() {
            hidden_bytes = hidden_bytes.saturating_add(unit.commands.hidden_bytes);
            bytes += unit.commands.encoded.len();
            count += unit.commands.count;
            if bytes > bytes_max || count > commands_max || hidden_bytes > HIDDEN_BYTES_MAX {
                return Some(unit);
            }
            self.gathered.push(unit);
        }
        None
    }

    fn gathered_bytes(&self) -> usize {
        self.gathered.iter().map(|proposal| proposal.commands.encoded.len()).sum()
    }
}

pub fn command_count(proposals: &[PendingProposal]) -> usize {
    proposals.iter().map(|proposal| proposal.commands.count).sum()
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
        let part = |sequence| Part { sequence, ..Part::default() };
        let forwarded = CommandBatch::concat(&Batch { parts: vec![part(1)], ..Batch::default() }, parts.iter());
        assert_eq!(forwarded.count, 3);
        let header = Batch { leader_unix_ms: 77, parts: vec![part(2)], ..Batch::default() };
        let batch = Batch::decode(CommandBatch::concat(&header, [forwarded].iter()).encoded).unwrap();
        let commands = vec![put("a"), put("b"), put("c")];
        assert_eq!(batch, Batch { leader_unix_ms: 77, commands, parts: vec![part(2), part(1)] });
    }

    #[tokio::test]
    async fn batch_lingers_until_it_is_full_and_loses_nothing_when_canceled() {
        let ((queue, mut queued), late) = (ProposalQueue::new(&Limits::default()), Deadline::after_ms(3_600_000));
        let submit = || {
            let answer = queue.submit(CommandBatch::of(vec![put("a")]), late, ProposalOrigin::Local);
            assert!(futures::FutureExt::now_or_never(answer).is_none());
        };
        submit();
        assert!(rt::timeout(5 * LINGER_STEP, queued.next_batch(1000, || 3, Some(late))).await.is_err());
        assert!(!queued.has_overflow());

        (0..3).for_each(|_| submit());
        let full = rt::timeout(Duration::from_secs(30), queued.next_batch(1000, || 3, Some(late))).await.unwrap();
        assert_eq!((full.unwrap().len(), queued.has_overflow()), (3, true));
        assert_eq!(queued.next_batch(1000, || 3, Some(Deadline::after(LINGER_STEP))).await.unwrap().len(), 1);
        assert_eq!(queue.waiting_bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn corrupt_forwarded_commands_are_rejected() {
        let sent = CommandBatch::of(vec![put("a")]).into_wire();
        assert!(CommandBatch::from_wire(&sent).is_some());
        let mut flipped = sent.commands.to_vec();
        flipped[3] ^= 1;
        assert!(CommandBatch::from_wire(&ProposeRequest { commands: flipped.into(), ..sent }).is_none());
    }

    #[tokio::test]
    async fn commands_that_change_many_rows_do_not_share_an_entry_also_if_forwarded() {
        let ((queue, mut queued), late) = (ProposalQueue::new(&Limits::default()), Deadline::after_ms(3_600_000));
        for mib in [20, 20, 0, 30, 500, 1] {
            let unit = CommandBatch { hidden_bytes: mib << 20, ..CommandBatch::of(vec![put("a")]) };
            let forwarded = CommandBatch::concat(&Batch::default(), [unit].iter()).into_wire();
            let answer = queue.submit(CommandBatch::from_wire(&forwarded).unwrap(), late, ProposalOrigin::Local);
            assert!(futures::FutureExt::now_or_never(answer).is_none());
        }
        for units in [3, 1, 1, 1] {
            assert_eq!(queued.next_batch(1000, || 100, None).await.unwrap().len(), units);
        }
    }
}

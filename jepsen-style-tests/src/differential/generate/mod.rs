//! Generates the next step from the seed and the reference's responses so far, so that most revisions and leases exist.
//!
//! ```text
//!   kv.rs         keys, ranges, puts, deletions, transactions, compactions
//!   leases.rs     grants, renewals, queries, revocations
//!   operator.rs   members, alarms, hashes, status
//!   watches.rs    watch streams
//!   auth.rs       users, roles and callers, in some rounds
//! ```
//!
//! There are few keys and values, so that requests affect one another; a small share is invalid.

mod auth;
mod kv;
mod leases;
mod operator;
mod watches;

use std::collections::VecDeque;

use holdfast_base::rt::TestRng;
use holdfast_proto::etcdserverpb as pb;

use self::auth::DiffPlan;
use super::normal::OWN;
use super::request::{DiffAnswer, Reply, Request};
use super::watching::WatchStep;

pub use self::auth::CallerIdentity;

#[derive(Clone, Debug)]
pub enum DiffStep {
    Request(Request),
    Watch(WatchStep),
}

impl DiffStep {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Request(request) => request.name(),
            Self::Watch(step) => step.name(),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Planned {
    pub who: CallerIdentity,
    pub step: DiffStep,
}

pub struct Generator {
    rng: TestRng,
    /// Highest one in the reference's responses.
    revision: i64,
    compacted: i64,
    leases: Vec<i64>,
    /// Should be disarmed soon.
    alarmed: bool,
    alarmed_member: u64,
    has_learner: bool,
    streams: watches::Streams,
    /// In rounds with authentication.
    auth: Option<DiffPlan>,
    /// Avoid ranges that can contain no key.
    keys_lie_in_ranges: bool,
    next: VecDeque<Planned>,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        let mut rng = TestRng::new(seed);
        Self {
            alarmed_member: rng.pick(&[0, OWN, 77]),
            rng,
            revision: 1,
            compacted: 0,
            leases: Vec::new(),
            alarmed: false,
            has_learner: false,
            streams: watches::Streams::default(),
            auth: None,
            keys_lie_in_ranges: false,
            next: [Planned { who: CallerIdentity::User("root"), step: DiffStep::Watch(WatchStep::OpenFullWatch) }]
                .into(),
        }
    }

    pub fn step(&mut self) -> Planned {
        if let Some(planned) = self.next.pop_front() {
            return planned;
        }
        if self.alarmed && self.rng.one_in(15) {
            let step = DiffStep::Request(self.alarm_off());
            return Planned { who: self.authorized_user(), step };
        }
        match self.auth_is_on() {
            Some(is_enabled) => self.step_with_auth(is_enabled),
            None => Planned { who: CallerIdentity::Anonymous, step: self.any_step() },
        }
    }

    fn any_step(&mut self) -> DiffStep {
        match self.rng.weighted(&[280, 250, 70, 240, 10, 50, 70, 12]) {
            0 => DiffStep::Request(Request::Put(self.put())),
            1 => DiffStep::Request(Request::Range(self.lone_range())),
            2 => DiffStep::Request(Request::DeleteRange(self.delete_range())),
            3 => DiffStep::Request(Request::Txn(self.txn())),
            4 => DiffStep::Request(Request::Compact(self.compaction())),
            5 => DiffStep::Request(self.lease_request()),
            6 => DiffStep::Watch(self.watch_step()),
            _ => DiffStep::Request(self.operator_request()),
        }
    }

    pub fn record_response(&mut self, request: &Request, answer: &DiffAnswer) {
        self.revision = self.revision.max(answer.revision().unwrap_or(0));
        let DiffAnswer::Reply(reply) = answer else { return };
        self.record_auth_response(request, reply);
        match (request, &**reply) {
            (Request::Compact(request), Reply::Compact(_)) => self.compacted = request.revision,
            (Request::LeaseGrant(request), Reply::LeaseGrant(_)) => self.leases.push(request.id),
            (Request::LeaseRevoke(request), Reply::LeaseRevoke(_)) => self.leases.retain(|id| *id != request.id),
            (Request::Alarm(request), Reply::Alarm(reply)) => self.record_alarms(request, reply),
            (Request::MemberAdd(_), Reply::MemberAdd(_)) => self.has_learner = true,
            (Request::MemberRemove(_), Reply::MemberRemove(_)) => self.has_learner = false,
            _ => {}
        }
    }

    fn queue_request(&mut self, request: Request) {
        let who = self.authorized_user();
        self.next.push_back(Planned { who, step: DiffStep::Request(request) });
    }

    fn record_alarms(&mut self, request: &pb::AlarmRequest, reply: &pb::AlarmResponse) {
        // Only a request for all alarms shows that none is active.
        let lists_all = *request == pb::AlarmRequest::default();
        self.alarmed = !reply.alarms.is_empty() || (self.alarmed && !lists_all);
    }

    /// Mostly one that exists.
    fn some_revision(&mut self) -> i64 {
        let (first, last) = (self.compacted.max(1), self.revision);
        match self.rng.weighted(&[50, 15, 8, 8, 8, 4, 3, 2, 1, 1]) {
            0 => self.rng.between_i64(first, last),
            1 => last,
            2 => self.compacted,
            3 => self.compacted - 1,
            4 => self.compacted + 1,
            5 => last + 1,
            6 => last + 1000,
            7 => -self.rng.between_i64(1, 10),
            8 => i64::MAX,
            _ => i64::MIN,
        }
    }
}

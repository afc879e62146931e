//! Three members in three zones, in process: real gRPC messages, a model of the idempotency records, and faults.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join};
use futures::{FutureExt as _, StreamExt};
use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::metadata::*;
use holdfast_proto::v1::DescribeResponse;
use http_body_util::{BodyExt, Full, StreamBody};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::{ms, secs};
use crate::{Channel, Client, Connector, Options, not_connected, rt};

/// The addresses of the members, and the names of their zones.
pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];
const SESSION_TTL: Duration = secs(IDEMPOTENCY_TTL_S as u64);

/// The link between the client and a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    Up,
    /// Connections are reset and refused.
    Down,
    /// Packets are dropped.
    Silent,
}

/// What happens to one request of a caller.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    Fail(Status),
    FailAfter(Duration, Status),
    /// Executes the request at once.
    RespondAfter(Duration),
    Hang,
    /// Executes the request and breaks the connection.
    LoseResponse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WithoutLeader {
    Reject,
    Wait,
}

pub(super) struct Member {
    pub(super) link: Link,
    /// Mean round trip time.
    pub(super) latency: Duration,
    /// `None`: like etcd, without `Describe`, and ignores keys.
    pub(super) level: Option<u32>,
    /// When it lost its peers, and the term and the leader that it knew then.
    cut_off: Option<(rt::Instant, u64, Option<usize>)>,
}

/// A request of a caller that reached a member.
#[derive(Clone, Debug)]
pub(super) struct Arrival {
    pub(super) member: usize,
    pub(super) at: rt::Instant,
    pub(super) method: String,
    headers: http::HeaderMap,
    body: Bytes,
}

impl Arrival {
    pub(super) fn header(&self, name: &str) -> Option<String> {
        self.headers.get(name).map(|value| value.to_str().expect("ASCII").to_owned())
    }

    pub(super) fn watch_start(&self) -> i64 {
        match pb::WatchRequest::decode(self.body.clone()).expect("a watch").request_union {
            Some(pb::watch_request::RequestUnion::CreateRequest(create)) => create.start_revision,
            other => panic!("{other:?}"),
        }
    }

    fn is_serializable(&self) -> bool {
        self.method == "Range" && pb::RangeRequest::decode(self.body.clone()).expect("a range").serializable
    }
}

#[derive(Clone)]
struct Session {
    unanswered: u64,
    written_at: rt::Instant,
}

/// The cluster among its partners.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Role {
    pub(super) cluster_id: u64,
    pub(super) origin: &'static str,
    pub(super) epoch: u64,
    /// The code with which it rejects what only a primary serves. `None` on a primary.
    pub(super) rejection: Option<tonic::Code>,
    /// After a forced promotion. Earlier revisions are compacted.
    pub(super) fork_revision: i64,
}

pub(super) struct State {
    pub(super) role: Role,
    /// It rejects keys, whatever its feature level.
    pub(super) is_migrating: bool,
    pub(super) members: [Member; 3],
    pub(super) leader: Option<usize>,
    pub(super) without_leader: WithoutLeader,
    /// How long a request that needs a leader takes on its member.
    pub(super) service_time: Duration,
    /// For the next requests of callers, one each.
    pub(super) faults: VecDeque<Fault>,
    /// For all later ones, with a probability.
    pub(super) random_fault: Option<(f64, Fault)>,
    pub(super) describe_fault: Option<Fault>,
    /// How much of a response the records keep.
    pub(super) kept: &'static str,
    pub(super) arrivals: Vec<Arrival>,
    pub(super) describes: usize,
    /// How often each write was executed, by its encoded request.
    pub(super) executions: BTreeMap<Bytes, u32>,
    term: u64,
    revision: i64,
    sessions: BTreeMap<String, Session>,
    /// The request and the revision of each key.
    records: BTreeMap<String, (Bytes, i64)>,
}

#[derive(Clone)]
pub(super) struct Cluster(Arc<Mutex<State>>);

impl Cluster {
    pub(super) fn new() -> Self {
        let member =
            |_| Member { link: Link::Up, latency: ms(4), level: Some(IDEMPOTENCY_FEATURE_LEVEL), cut_off: None };
        Self(Arc::new(Mutex::new(State {
            role: Role::default(),
            is_migrating: false,
            members: NAMES.map(member),
            leader: Some(0),
            without_leader: WithoutLeader::Reject,
            service_time: Duration::ZERO,
            faults: VecDeque::new(),
            random_fault: None,
            describe_fault: None,
            kept: REPLAYED_WHOLE,
            arrivals: Vec::new(),
            describes: 0,
            executions: BTreeMap::new(),
            term: 1,
            revision: 1,
            sessions: BTreeMap::new(),
            records: BTreeMap::new(),
        })))
    }

    pub(super) fn client(&self) -> Client {
        self.client_with(Options::default())
    }

    pub(super) fn client_with(&self, options: Options) -> Client {
        Client::with_connector(NAMES, options, Arc::new(self.clone())).expect("valid options")
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(super) fn set_level(&self, level: Option<u32>) {
        self.state().members.iter_mut().for_each(|member| member.level = level);
    }

    pub(super) fn set_link(&self, member: usize, link: Link) {
        self.state().members[member].link = link;
    }

    /// The member still answers its clients, but nothing that needs a leader.
    pub(super) fn cut_off(&self, member: usize) {
        let state = &mut *self.state();
        state.members[member].cut_off = Some((rt::Instant::now(), state.term, state.leader));
    }

    pub(super) fn inject(&self, faults: impl IntoIterator<Item = Fault>) {
        self.state().faults.extend(faults);
    }

    /// The cluster has no leader for `duration`, and then `winner`.
    pub(super) async fn elect(&self, winner: usize, duration: Duration) {
        self.state().leader = None;
        rt::sleep(duration).await;
        let mut state = self.state();
        state.term += 1;
        state.leader = Some(winner);
    }

    /// Applies all writes of `primary`.
    pub(super) fn follow(&self, primary: &Self) {
        let (mut state, primary) = (self.state(), primary.state());
        state.revision = primary.revision;
        (state.sessions, state.records) = (primary.sessions.clone(), primary.records.clone());
    }

    pub(super) fn forget_sessions(&self) {
        let mut state = self.state();
        state.sessions.clear();
        state.records.clear();
    }

    pub(super) fn executions(&self) -> u32 {
        self.state().executions.values().sum()
    }

    pub(super) fn take_arrivals(&self) -> Vec<Arrival> {
        std::mem::take(&mut self.state().arrivals)
    }

    /// One header of all requests since the last call.
    pub(super) fn take_headers(&self, name: &str) -> Vec<Option<String>> {
        self.take_arrivals().iter().map(|arrival| arrival.header(name)).collect()
    }

    /// Carries a message in one direction.
    async fn cross_link(&self, member: usize) -> Result<(), Status> {
        let latency = self.state().members[member].latency;
        rt::sleep(latency.mul_f64(0.25 + rt::random_fraction() / 2.0)).await;
        let link = self.state().members[member].link;
        match link {
            Link::Up => Ok(()),
            Link::Down => Err(Status::unknown("transport error")),
            Link::Silent => std::future::pending().await,
        }
    }

    async fn serve(self, member: usize, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let (head, mut body) = request.into_parts();
        if head.uri.path() == holdfast_proto::batch::PATH {
            return Ok(Status::unimplemented("no batches").into_http());
        }
        let frame = body.frame().await.expect("a message")?.into_data().expect("data");
        self.cross_link(member).await?;
        let method = head.uri.path().rsplit('/').next().expect("a method").to_owned();
        let arrival = Arrival { member, at: rt::Instant::now(), method, headers: head.headers, body: frame.slice(5..) };
        let fault = self.state().record_arrival(&arrival);
        let response = match fault {
            Some(Fault::Fail(status)) => Err(status),
            Some(Fault::FailAfter(delay, status)) => rt::sleep(delay).map(|()| Err(status)).await,
            Some(Fault::RespondAfter(delay)) => join(self.respond(&arrival), rt::sleep(delay)).await.0,
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::LoseResponse) => {
                drop(self.respond(&arrival).await);
                return Err(Status::unknown("transport error"));
            }
            None => self.respond(&arrival).await,
        };
        self.cross_link(member).await?;
        Ok(response.unwrap_or_else(Status::into_http))
    }

    async fn respond(&self, arrival: &Arrival) -> Result<http::Response<Body>, Status> {
        let is_local = matches!(arrival.method.as_str(), "Status" | "Describe") || arrival.is_serializable();
        if !is_local && self.state().members[arrival.member].cut_off.is_some() {
            return std::future::pending().await;
        }
        while !is_local && self.state().leader.is_none() {
            if self.state().without_leader == WithoutLeader::Reject || arrival.header(REQUIRE_LEADER).is_some() {
                return Err(Status::unavailable("etcdserver: no leader"));
            }
            rt::sleep(ms(10)).await;
        }
        let service_time = self.state().service_time;
        if !is_local && !service_time.is_zero() {
            rt::sleep(service_time).await;
        }
        self.state().respond(arrival)
    }
}

impl State {
    fn record_arrival(&mut self, arrival: &Arrival) -> Option<Fault> {
        match arrival.method.as_str() {
            "Status" => None,
            "Describe" => {
                self.describes += 1;
                self.describe_fault.clone()
            }
            _ => {
                self.arrivals.push(arrival.clone());
                let random = self.random_fault.clone().filter(|(probability, _)| rt::random_fraction() < *probability);
                self.faults.pop_front().or(random.map(|(_, fault)| fault))
            }
        }
    }

    fn header(&self, member: usize, revision: i64) -> Option<pb::ResponseHeader> {
        let (cluster_id, member_id) = (self.role.cluster_id, member as u64 + 1);
        let (_, raft_term, leader) =
            self.members[member].cut_off.unwrap_or((rt::Instant::now(), self.term, self.leader));
        let leader = leader.filter(|_| self.members[member].level.is_some());
        let leader_id = leader.map_or(0, |leader| leader as u64 + 1);
        Some(pb::ResponseHeader { cluster_id, member_id, revision, raft_term, leader_id })
    }

    fn respond(&mut self, arrival: &Arrival) -> Result<http::Response<Body>, Status> {
        let (member, header) = (arrival.member, self.header(arrival.member, self.revision));
        let is_served = ["Status", "Describe", "Watch", "MemberList"].contains(&arrival.method.as_str());
        if let Some(code) = self.role.rejection.filter(|_| !is_served && !arrival.is_serializable()) {
            return Err(crate::retry::not_sent(
                code,
                format!("{}: use http://primary", crate::Reason::NotPrimary.text()),
            ));
        }
        Ok(match arrival.method.as_str() {
            "Watch" => self.watch(arrival),
            "MemberList" => {
                let client_ur_ls = vec![format!("{}/b", self.role.cluster_id)];
                grpc(&pb::MemberListResponse {
                    header,
                    members: vec![pb::Member { client_ur_ls, ..Default::default() }],
                })
            }
            "Status" => {
                let leader = self.leader.map_or(0, |leader| leader as u64 + 1);
                grpc(&pb::StatusResponse { header, leader, raft_term: self.term, ..Default::default() })
            }
            "Describe" => {
                let feature_level = self.members[member].level.ok_or(Status::unimplemented("unknown service"))?;
                let Role { origin, epoch, rejection, fork_revision, .. } = self.role;
                let (zone, origin, is_secondary) = (NAMES[member].to_owned(), origin.to_owned(), rejection.is_some());
                let has_noticed = self.members[member].cut_off.is_some_and(|(since, ..)| since.elapsed() >= ms(400));
                let is_out_of_touch = has_noticed || self.leader.is_none();
                grpc(&DescribeResponse {
                    header,
                    zone,
                    feature_level,
                    is_secondary,
                    origin,
                    epoch,
                    fork_revision,
                    is_out_of_touch,
                })
            }
            "Range" => grpc(&pb::RangeResponse { header, ..Default::default() }),
            "LeaseKeepAlive" => grpc(&pb::LeaseKeepAliveResponse { header, id: 7, ttl: 600 }),
            _ => self.write(arrival)?,
        })
    }

    /// Creates the watch, and then stays silent.
    fn watch(&self, arrival: &Arrival) -> http::Response<Body> {
        let (header, compacted) = (self.header(arrival.member, self.revision), self.role.fork_revision);
        let canceled = (1..compacted).contains(&arrival.watch_start());
        let compact_revision = if canceled { compacted } else { 0 };
        let first = pb::WatchResponse { header, created: true, canceled, compact_revision, ..Default::default() };
        let frames = |body: Body| http_body_util::BodyStream::new(body).chain(futures::stream::pending());
        grpc(&first).map(|body| Body::new(StreamBody::new(frames(body))))
    }

    fn write(&mut self, arrival: &Arrival) -> Result<http::Response<Body>, Status> {
        let key = self.check_key(arrival)?;
        let record = key.as_ref().and_then(|key| self.records.get(key)).cloned();
        let revision = match &record {
            Some((request, revision)) if *request == arrival.body => *revision,
            Some(_) => return Err(Status::invalid_argument("holdfast: idempotency key reused with another request")),
            None => {
                self.revision += 1;
                *self.executions.entry(arrival.body.clone()).or_default() += 1;
                self.records.extend(key.map(|key| (key, (arrival.body.clone(), self.revision))));
                self.revision
            }
        };
        let header = self.header(arrival.member, revision);
        let mut response = match arrival.method.as_str() {
            "Txn" => grpc(&pb::TxnResponse { header, succeeded: true, responses: Vec::new() }),
            "LeaseGrant" => grpc(&pb::LeaseGrantResponse { header, id: 7, ttl: 600, ..Default::default() }),
            // The header is field 1 of every response.
            _ => grpc(&pb::PutResponse { header, ..Default::default() }),
        };
        if record.is_some() {
            response.headers_mut().insert(REPLAYED, http::HeaderValue::from_static(self.kept));
        }
        Ok(response)
    }

    /// The key under which the outcome is recorded, if any.
    fn check_key(&mut self, arrival: &Arrival) -> Result<Option<String>, Status> {
        let Some((key, level)) = arrival.header(IDEMPOTENCY_KEY).zip(self.members[arrival.member].level) else {
            return Ok(None);
        };
        if level < IDEMPOTENCY_FEATURE_LEVEL {
            return Err(Status::failed_precondition("holdfast: idempotency keys need feature level 3"));
        }
        if self.is_migrating {
            return Err(Status::failed_precondition("holdfast: idempotency keys need the cut-over"));
        }
        let Some(unanswered) = arrival.header(IDEMPOTENCY_UNANSWERED) else { return Ok(Some(key)) };
        let (id, number) = key.split_once('/').expect("session and number");
        let [number, unanswered] = [number, &unanswered].map(|text| text.parse::<u64>().expect("a number"));
        assert!(unanswered <= number, "{key} gives up its own number");
        let known = self.sessions.get(id).filter(|session| session.written_at.elapsed() < SESSION_TTL);
        if known.map_or(unanswered != 1, |session| number < session.unanswered) {
            return Err(Status::failed_precondition("holdfast: outcome no longer known"));
        }
        if known.is_none() {
            self.records.retain(|key, _| !key.starts_with(id));
        }
        let unanswered = known.map_or(1, |session| session.unanswered).max(unanswered);
        self.sessions.insert(id.to_owned(), Session { unanswered, written_at: rt::Instant::now() });
        Ok(Some(key))
    }
}

impl Connector for Cluster {
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let (cluster, member) = (self.clone(), NAMES.iter().position(|name| *name == address).expect("a member"));
        Box::pin(async move {
            cluster.cross_link(member).await.map_err(|_| not_connected("connection refused"))?;
            Ok(Channel::new(tower::service_fn(move |request| cluster.clone().serve(member, request))))
        })
    }
}

/// An overloaded member's rejection.
pub(super) fn overloaded(retry_after_ms: u32) -> Fault {
    let mut status = crate::retry::not_sent(tonic::Code::ResourceExhausted, "etcdserver: too many requests: p1");
    status.metadata_mut().insert(RETRY_AFTER_MS, retry_after_ms.into());
    Fault::Fail(status)
}

fn grpc(message: &impl Message) -> http::Response<Body> {
    let length = u32::try_from(message.encoded_len()).expect("small").to_be_bytes();
    let frame = [&[0], &length[..], &message.encode_to_vec()].concat();
    let response = http::Response::builder().header("content-type", "application/grpc").header("grpc-status", "0");
    response.body(Body::new(Full::new(Bytes::from(frame)))).expect("valid")
}

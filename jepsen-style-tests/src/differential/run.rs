//! Runs rounds of steps on fresh servers, until the number of requests or an unknown difference is reached.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{
    AuthUserGetRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse,
};

use super::generate::{CallerIdentity, DiffStep, Generator, Planned};
use super::known::{ETCD_ENDED, ETCD_STALE_ROLES, known};
use super::request::{DiffAnswer, Reply, Request};
use super::test_server::{RESPONSE_TIMEOUT, TestServer};
use super::watching::{DiffStream, WatchStep, WatcherMessage};
use super::{DiffOutcome, DiffReport, Difference};
use crate::testbed::process::ProcessClusterSpec;

/// Watches all keys.
const FULL_WATCH_STREAM: usize = usize::MAX;
/// For a single response.
const ONE_SHOT_STREAM: usize = usize::MAX - 1;
/// One in this many rounds.
const AUTH_EVERY: u64 = 3;
/// The lowest, as the test hashes many passwords.
const HASH_COST: u32 = 4;
/// etcd synchronizes past watchers every 100 ms.
const PAST_WATCH_SYNC_TIME: Duration = Duration::from_millis(150);
/// Limit for events to become equal on both servers.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub struct Options {
    pub seed: u64,
    pub requests: u64,
    /// Then fresh servers are started, with the next seed.
    pub round: u64,
    pub etcd: PathBuf,
    pub verbose: bool,
}

pub struct DiffFound {
    pub seed: u64,
    /// Requests in the round until it appears.
    pub requests: u64,
    pub difference: Difference,
    pub logs: String,
}

pub async fn run(options: &Options, report: &mut DiffReport) -> Result<(), Box<DiffFound>> {
    let mut seed = options.seed;
    while report.requests() < options.requests {
        let left = options.requests - report.requests();
        report.rounds += 1;
        let mut round = Round::start(options, seed).await;
        round.run(left.min(options.round), report).await?;
        eprintln!("seed {seed}: {} of {} requests are alike", report.requests(), options.requests);
        seed += 1;
    }
    Ok(())
}

struct Round {
    seed: u64,
    verbose: bool,
    etcd: TestServer,
    holdfast: TestServer,
    generator: Generator,
    /// Newest one from the reference.
    revision: i64,
    /// The first revision of the watch of all keys. `None` if that was rejected.
    full_watch_from: Option<i64>,
    past_watcher: Option<Instant>,
    /// Start revisions of active watchers, by stream and id.
    active_watchers: BTreeMap<(usize, i64), i64>,
}

impl Round {
    async fn start(options: &Options, seed: u64) -> Self {
        let etcd = ProcessClusterSpec::etcd(1).program(options.etcd.clone()).flag("--unsafe-no-fsync", true);
        let etcd = etcd.flag("--bcrypt-cost", HASH_COST);
        let holdfast = ProcessClusterSpec::holdfast(1).flag("--bcrypt-cost", HASH_COST);
        let (etcd, holdfast) = tokio::join!(TestServer::start(&etcd), TestServer::start(&holdfast));
        let is_with_auth = seed % AUTH_EVERY == AUTH_EVERY - 1;
        Self {
            seed,
            verbose: options.verbose,
            etcd,
            holdfast,
            generator: if is_with_auth { Generator::with_auth(seed) } else { Generator::new(seed) },
            revision: 1,
            full_watch_from: None,
            past_watcher: None,
            active_watchers: BTreeMap::new(),
        }
    }

    async fn run(&mut self, requests: u64, report: &mut DiffReport) -> Result<(), Box<DiffFound>> {
        for number in 1..=requests {
            let planned = self.generator.step();
            if self.verbose {
                eprintln!("{}/{number}: {planned:?}", self.seed);
            }
            let differences = self.step(&planned, report).await;
            for difference in differences {
                if let Some(known) = known(&difference) {
                    report.note_known(known);
                    continue;
                }
                if (ETCD_ENDED.is)(&difference) && self.etcd_has_ended().await {
                    report.note_known(&ETCD_ENDED);
                    return Ok(());
                }
                if (ETCD_STALE_ROLES.is)(&difference) && self.has_no_roles(&difference.who).await {
                    report.note_known(&ETCD_STALE_ROLES);
                    return Ok(());
                }
                return Err(Box::new(self.found(number, difference)));
            }
        }
        Ok(())
    }

    /// According to the reference.
    async fn has_no_roles(&mut self, who: &CallerIdentity) -> bool {
        let CallerIdentity::User(name) = who else { return false };
        let requested = Request::UserGet(AuthUserGetRequest { name: (*name).to_owned() });
        matches!(self.etcd.send(&CallerIdentity::User("root"), requested).await,
            DiffAnswer::Reply(reply) if matches!(&*reply, Reply::UserGet(user) if user.roles.is_empty()))
    }

    /// The connection breaks a moment before the process ends.
    async fn etcd_has_ended(&mut self) -> bool {
        let begun = Instant::now();
        while self.etcd.is_running() && begun.elapsed() < CONVERGENCE_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        !self.etcd.is_running()
    }

    fn found(&mut self, requests: u64, difference: Difference) -> DiffFound {
        let mut logs = String::new();
        for (name, side) in [("etcd", &mut self.etcd), ("holdfast", &mut self.holdfast)] {
            if !side.is_running() {
                logs.push_str(&format!("---- {name} has ended; the end of its log:\n{}\n", side.log()));
            }
        }
        DiffFound { seed: self.seed, requests, difference, logs }
    }

    async fn step(&mut self, planned: &Planned, report: &mut DiffReport) -> Vec<Difference> {
        match &planned.step {
            DiffStep::Request(request) => {
                let mut found = Vec::new();
                // A compaction would remove events that a slow watcher has not received yet, and authentication may
                // end the watcher.
                if matches!(request, Request::Compact(_) | Request::AuthEnable(_)) {
                    found.extend(self.wait_equal_events(planned).await);
                }
                let who = &planned.who;
                let (etcd, holdfast) =
                    tokio::join!(self.etcd.send(who, request.clone()), self.holdfast.send(who, request.clone()));
                report.note(planned.step.name(), !matches!(etcd, DiffAnswer::Reply(_)));
                self.revision = self.revision.max(etcd.revision().unwrap_or(0));
                self.generator.record_response(request, &etcd);
                if etcd != holdfast {
                    found.push(difference(planned, DiffOutcome::Answer(etcd), DiffOutcome::Answer(holdfast)));
                }
                found
            }
            DiffStep::Watch(watch) => {
                report.note(planned.step.name(), false);
                self.watch(planned, watch).await
            }
        }
    }

    async fn watch(&mut self, step: &Planned, watch: &WatchStep) -> Vec<Difference> {
        match watch {
            WatchStep::OpenFullWatch => self.open_full_watch(step).await,
            WatchStep::Open { stream } => {
                self.open(*stream, &step.who);
                Vec::new()
            }
            WatchStep::OneShot { request } => self.peek(step, request).await,
            WatchStep::Create { stream, request } => self.create(step, *stream, request).await,
            WatchStep::Cancel { stream, watch_id } => {
                let mut found = self.wait_equal_events(step).await;
                // etcd confirms the cancellation again, Holdfast does not.
                if has_ended(&self.etcd.streams[stream], *watch_id) {
                    return found;
                }
                let request = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: *watch_id });
                if self.active_watchers.remove(&(*stream, *watch_id)).is_none() {
                    // An unexpected response is found when the watchers are compared.
                    self.send(*stream, request).await;
                    return found;
                }
                let (etcd, holdfast) = self.request_on_stream(*stream, request).await;
                found.extend(differing_replies(step, etcd, holdfast));
                found
            }
            WatchStep::Progress { stream } => {
                let mut found = self.wait_equal_events(step).await;
                if self.has_progress(*stream) {
                    let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                    let (etcd, holdfast) = self.request_on_stream(*stream, request).await;
                    found.extend(differing_replies(step, etcd, holdfast));
                }
                found
            }
            WatchStep::Compare => self.wait_equal_events(step).await,
            WatchStep::Close { stream } => {
                let found = self.wait_equal_events(step).await;
                self.etcd.streams.remove(stream);
                self.holdfast.streams.remove(stream);
                self.active_watchers.retain(|(of, _), _| of != stream);
                found
            }
        }
    }

    async fn open_full_watch(&mut self, step: &Planned) -> Vec<Difference> {
        self.open(FULL_WATCH_STREAM, &step.who);
        let request = RequestUnion::CreateRequest(everything_from(self.revision + 1));
        let (etcd, holdfast) = self.request_on_stream(FULL_WATCH_STREAM, request).await;
        self.full_watch_from = etcd.as_ref().is_some_and(|reply| !reply.canceled).then_some(self.revision + 1);
        differing_replies(step, etcd, holdfast).into_iter().collect()
    }

    async fn peek(&mut self, step: &Planned, request: &WatchCreateRequest) -> Vec<Difference> {
        self.open(ONE_SHOT_STREAM, &step.who);
        let request = RequestUnion::CreateRequest(request.clone());
        let (etcd, holdfast) = self.request_on_stream(ONE_SHOT_STREAM, request).await;
        self.etcd.streams.remove(&ONE_SHOT_STREAM);
        self.holdfast.streams.remove(&ONE_SHOT_STREAM);
        differing_replies(step, etcd, holdfast).into_iter().collect()
    }

    async fn create(&mut self, step: &Planned, stream: usize, request: &WatchCreateRequest) -> Vec<Difference> {
        // After etcd has canceled a watcher, its id stays in use until the client cancels it too.
        if has_ended(&self.etcd.streams[&stream], request.watch_id) {
            return Vec::new();
        }
        let (etcd, holdfast) = self.request_on_stream(stream, RequestUnion::CreateRequest(request.clone())).await;
        if let Some(created) = etcd.as_ref().filter(|reply| reply.created && !reply.canceled) {
            self.active_watchers.insert((stream, created.watch_id), request.start_revision);
        }
        if request.start_revision != 0 {
            self.past_watcher = Some(Instant::now());
        }
        differing_replies(step, etcd, holdfast).into_iter().collect()
    }

    /// Whether both servers must answer a progress request. etcd 3.5.1 always does; Holdfast, like later versions, only
    /// if the stream has watchers and all are synced. Later versions of etcd also count watchers
    /// that were canceled by a compaction.
    fn has_progress(&self, stream: usize) -> bool {
        let mut of_stream = self.active_watchers.iter().filter(|((of, _), _)| *of == stream).peekable();
        let etcd = &self.etcd.streams[&stream];
        let has_canceled = etcd.received.keys().any(|id| has_ended(etcd, *id));
        of_stream.peek().is_some() && !has_canceled && of_stream.all(|(_, start)| *start <= self.revision)
    }

    fn open(&mut self, stream: usize, who: &CallerIdentity) {
        self.etcd.open(stream, who);
        self.holdfast.open(stream, who);
    }

    async fn send(&mut self, stream: usize, request: RequestUnion) {
        for side in [&mut self.etcd, &mut self.holdfast] {
            if let Some(stream) = side.streams.get_mut(&stream) {
                stream.send(request.clone()).await;
            }
        }
    }

    async fn request_on_stream(
        &mut self,
        stream: usize,
        request: RequestUnion,
    ) -> (Option<WatchResponse>, Option<WatchResponse>) {
        self.send(stream, request).await;
        let reply = async |side: &mut TestServer| match side.streams.get_mut(&stream) {
            Some(open) => open.reply(&side.names, RESPONSE_TIMEOUT).await,
            None => None,
        };
        tokio::join!(reply(&mut self.etcd), reply(&mut self.holdfast))
    }

    /// Waits until all watchers have received the same events on both servers, and all of them.
    async fn wait_equal_events(&mut self, step: &Planned) -> Vec<Difference> {
        if let Some(created) = self.past_watcher.take() {
            tokio::time::sleep(PAST_WATCH_SYNC_TIME.saturating_sub(created.elapsed())).await;
        }
        let begun = Instant::now();
        let mut alike_before = false;
        loop {
            self.etcd.drain();
            self.holdfast.drain();
            let is_alike = self.are_full_watches_current() && self.are_streams_equal();
            // Twice in a row: events in flight when the witness received them have arrived by then.
            if is_alike && alike_before {
                self.remove_ended_watchers();
                return Vec::new();
            }
            alike_before = is_alike;
            if begun.elapsed() > CONVERGENCE_TIMEOUT {
                return self.differing_streams(step);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn are_full_watches_current(&self) -> bool {
        [&self.etcd, &self.holdfast]
            .iter()
            .all(|side| newest_event_revision(&side.streams[&FULL_WATCH_STREAM]) >= self.revision)
            || self.full_watch_from.is_none_or(|first| self.revision < first)
    }

    fn are_streams_equal(&self) -> bool {
        let pairs = self.etcd.streams.values().zip(self.holdfast.streams.values());
        pairs.into_iter().all(|(one, other)| {
            one.received == other.received
                && one.ended.is_none()
                && other.ended.is_none()
                && !has_unsolicited_response(one, other)
        })
    }

    fn remove_ended_watchers(&mut self) {
        let streams = &self.etcd.streams;
        self.active_watchers.retain(|(stream, id), _| streams.get(stream).is_none_or(|stream| !has_ended(stream, *id)));
    }

    fn differing_streams(&self, step: &Planned) -> Vec<Difference> {
        let describe = |side: &TestServer, other: &TestServer| {
            let differing = side.streams.iter().flat_map(|(number, stream)| {
                let others = &other.streams[number].received;
                let differing = stream.received.iter().filter(move |(id, describe)| others.get(id) != Some(describe));
                differing.map(move |(id, describe)| (*number, *id, describe.clone()))
            });
            differing.collect::<Vec<_>>()
        };
        let (etcd, holdfast) = (describe(&self.etcd, &self.holdfast), describe(&self.holdfast, &self.etcd));
        if !etcd.is_empty() || !holdfast.is_empty() {
            return vec![difference(step, DiffOutcome::WatchMessages(etcd), DiffOutcome::WatchMessages(holdfast))];
        }
        let unasked = |side: &TestServer| {
            side.streams.values().find_map(|stream| stream.unsolicited_responses().first().cloned())
        };
        let (one, other) = (unasked(&self.etcd), unasked(&self.holdfast));
        if one.is_some() || other.is_some() {
            return differing_replies(step, one, other).into_iter().collect();
        }
        let ended = |side: &TestServer| {
            side.streams.iter().map(|(number, stream)| (*number, stream.ended.clone())).collect::<Vec<_>>()
        };
        vec![difference(step, DiffOutcome::Ended(ended(&self.etcd)), DiffOutcome::Ended(ended(&self.holdfast)))]
    }
}

fn has_ended(stream: &DiffStream, watcher: i64) -> bool {
    matches!(stream.received.get(&watcher).and_then(|describe| describe.last()), Some(WatcherMessage::Canceled { .. }))
}

fn has_unsolicited_response(one: &DiffStream, other: &DiffStream) -> bool {
    !one.unsolicited_responses().is_empty() || !other.unsolicited_responses().is_empty()
}

fn newest_event_revision(stream: &DiffStream) -> i64 {
    let newest = stream.received.values().flatten().rev().find_map(|describe| match describe {
        WatcherMessage::Event(event) => event.kv.as_ref().map(|kv| kv.mod_revision),
        WatcherMessage::Canceled { .. } => None,
    });
    newest.unwrap_or(1)
}

fn everything_from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: b"\0".as_slice().into(),
        range_end: b"\0".as_slice().into(),
        start_revision,
        prev_kv: true,
        ..WatchCreateRequest::default()
    }
}

fn differing_replies(
    step: &Planned,
    etcd: Option<WatchResponse>,
    holdfast: Option<WatchResponse>,
) -> Option<Difference> {
    let boxed = |reply: Option<WatchResponse>| DiffOutcome::WatchReply(reply.map(Box::new));
    (etcd != holdfast).then(|| difference(step, boxed(etcd), boxed(holdfast)))
}

fn difference(planned: &Planned, etcd: DiffOutcome, holdfast: DiffOutcome) -> Difference {
    let Planned { who, step } = planned.clone();
    Difference { who, step, etcd, holdfast }
}

//! What members observe, for operators: the journal, which they exchange, their recent traffic, and who has caused it.
//! Needs no quorum.

mod load;
mod load_report;
mod traffic;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::metrics::TrafficMeter;
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::peer::monitor_client::MonitorClient;
use holdfast_proto::peer::{JournalCursor, MemberLoad, MemberLoadRequest, MemberTrafficRequest, NewEventsRequest};
use holdfast_proto::v1::{LaggingWatcher, LoadRequest, LoadResponse, MemberTraffic, TrafficResponse};
use holdfast_store::auth::{Caller, KeySet};
use holdfast_store::watch::WatcherLag;
use parking_lot::Mutex;
use tonic::Status;

pub use self::load::{Call, LoadSampler};
use self::traffic::Samples;
use crate::journal::Journal;
use crate::member::{Member, PeerAnswers, RequestError};
use crate::net;
use crate::raft::{PEER_MESSAGE_BYTES_MAX, Purpose};

const EXCHANGE_INTERVAL: Duration = Duration::from_secs(2);
const ROTATION_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Cheap to clone.
#[derive(Clone)]
pub struct Monitor {
    inner: Arc<Inner>,
}

struct Inner {
    member: Arc<Member>,
    journal: Journal,
    started_unix_ms: u64,
    samples: Mutex<Samples>,
    load: Arc<LoadSampler>,
    /// How far the journal of each other member was read.
    cursors: Mutex<BTreeMap<u64, JournalCursor>>,
}

impl Monitor {
    /// Without a `journal`, as in the simulator, there are no events and no tasks.
    pub fn start(member: &Arc<Member>, journal: Option<Journal>, meter: TrafficMeter) -> Self {
        let has_tasks = journal.is_some();
        let (journal, started_unix_ms) = (journal.unwrap_or_else(|| Journal::new("")), rt::wall_unix_ms());
        let samples = Mutex::new(Samples::new(meter, started_unix_ms / 1000));
        let (load, cursors) = Default::default();
        let inner = Inner { member: member.clone(), journal, started_unix_ms, samples, load, cursors };
        let monitor = Self { inner: Arc::new(inner) };
        if has_tasks {
            member.halt().supervise("traffic-samples", traffic::run(monitor.clone()));
            member.halt().supervise("journal-exchange", monitor.clone().run_exchange());
            member.halt().supervise("journal-rotation", monitor.clone().run_rotation());
        }
        monitor
    }

    pub fn member(&self) -> &Arc<Member> {
        &self.inner.member
    }

    pub fn journal(&self) -> &Journal {
        &self.inner.journal
    }

    pub fn load_sampler(&self) -> &Arc<LoadSampler> {
        &self.inner.load
    }

    async fn run_exchange(self) {
        loop {
            self.fetch_new_events().await;
            rt::sleep(EXCHANGE_INTERVAL).await;
        }
    }

    async fn run_rotation(self) {
        rt::every(EXCHANGE_INTERVAL, async move || {
            if !self.journal().needs_rotation() {
                return;
            }
            let (journal, member) = (self.journal().clone(), self.member().clone());
            let rotate = move || journal.rotate(member.disk().as_ref(), member.data_dir());
            if let Err(error) = rt::spawn_blocking(rotate).await.and_then(|rotated| rotated) {
                tracing::warn!(%error, "journal rotation failed, retrying");
                rt::sleep(ROTATION_RETRY_INTERVAL).await;
            }
        })
        .await;
    }

    /// Returns the names of the members that did not answer.
    pub async fn fetch_new_events(&self) -> Vec<String> {
        let others = self.member().peers().others();
        self.inner.cursors.lock().retain(|member, _| others.contains(member));
        self.member().query_peers(|member| self.fetch_from(member)).await.silent_members
    }

    async fn fetch_from(&self, member: u64) -> Result<(), Status> {
        let mut client = self.client_of(member)?;
        loop {
            let (envelope, after) =
                (self.member().peers().envelope(member), self.inner.cursors.lock().get(&member).copied());
            let page = client.new_events(NewEventsRequest { envelope: Some(envelope), after }).await?.into_inner();
            self.inner.cursors.lock().insert(member, page.next.unwrap_or_default());
            if page.events.is_empty() {
                return Ok(());
            }
            self.journal().merge(page.events);
        }
    }

    fn client_of(&self, member: u64) -> Result<MonitorClient<net::Channel>, Status> {
        self.member().peers().channel_to(member, Purpose::Forwarding).map(MonitorClient::new)
    }

    pub fn own_traffic(&self, period: &Range<u64>) -> MemberTraffic {
        let (MemberId(id), samples) = (self.member().member_id(), self.inner.samples.lock().of_period(period));
        let name = self.member().peers().name_or_id(id);
        MemberTraffic { id, name, started_unix_ms: self.inner.started_unix_ms, samples }
    }

    /// Of all members that answer, without a header.
    pub async fn traffic(&self, period: Range<u64>) -> TrafficResponse {
        let (peers, from_unix_s, to_unix_s) = (self.member().peers(), period.start, period.end);
        let query = |member| async move {
            let request = MemberTrafficRequest { envelope: Some(peers.envelope(member)), from_unix_s, to_unix_s };
            Ok(self.client_of(member)?.traffic(request).await?.into_inner())
        };
        let mut members = self.member().query_peers(query).await.answers;
        members.push(self.own_traffic(&period));
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let step_s = u32::try_from(traffic::step_s(&period)).unwrap_or(u32::MAX);
        TrafficResponse { header: None, from_unix_s, to_unix_s, step_s, members }
    }

    pub async fn own_load(&self, request: MemberLoadRequest) -> Result<MemberLoad, RequestError> {
        let monitor = self.clone();
        let collect = move || {
            let name = monitor.member().peers().name_or_id(monitor.member().member_id().0);
            let lagging_watchers = monitor.lagging_watchers(&request, &name);
            let started_unix_s = monitor.inner.started_unix_ms / 1000;
            MemberLoad { name, lagging_watchers, started_unix_s, ..monitor.inner.load.load(&request) }
        };
        Ok(rt::conversions().run_step(collect).await?)
    }

    /// Those that have yet to take a revision of more than a second ago.
    fn lagging_watchers(&self, request: &MemberLoadRequest, member: &str) -> Vec<LaggingWatcher> {
        let is_wanted = |lag: &WatcherLag| {
            lag.first_key.starts_with(&request.prefix)
                && request.user.as_deref().is_none_or(|user| lag.client.user.as_deref() == Some(user))
        };
        let mut all: Vec<_> =
            self.member().hub().lagging(self.inner.load.earlier_revision()).filter(is_wanted).collect();
        all.sort_by_key(|lag| Reverse(lag.revisions));
        let to_wire = |WatcherLag { client, first_key, revisions }| LaggingWatcher {
            member: member.to_owned(),
            user: load::user_label(client.user.as_deref()),
            address: client.address.map(|address| address.to_string()).unwrap_or_default(),
            key: Bytes::copy_from_slice(&first_key[..first_key.len().min(load::KEY_BYTES_MAX)]),
            lag_revisions: revisions,
        };
        all.into_iter().take(load_report::ROWS_MAX).map(to_wire).collect()
    }

    /// Of all members that answer, without a header. With `readable`, only the caller's own calls, and only those keys.
    pub async fn load(
        &self,
        request: LoadRequest,
        caller: &Caller,
        readable: Option<KeySet>,
    ) -> Result<LoadResponse, RequestError> {
        let user = readable.as_ref().map(|_| caller.name().to_owned());
        let period = load_report::member_request(&request, user, rt::wall_unix_ms() / 1000);
        let period = MemberLoadRequest { caller: caller.to_wire(), ..period };
        let query = |member| {
            let request =
                MemberLoadRequest { envelope: Some(self.member().peers().envelope(member)), ..period.clone() };
            async move {
                let mut client = self.client_of(member)?.max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
                Ok(client.load(request).await?.into_inner())
            }
        };
        let PeerAnswers { mut answers, silent_members } = self.member().query_peers(query).await;
        answers.push(self.own_load(period.clone()).await?);
        let summarize = move || {
            if let Some(readable) = readable {
                answers.iter_mut().for_each(|load| load_report::hide_other_keys(load, &readable, &period.prefix));
            }
            LoadResponse { silent_members, ..load_report::summarize(answers, &request, &period) }
        };
        Ok(rt::conversions().run_step(summarize).await?)
    }
}

//! Queries all members that this one knows of, and sorts their answers.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{join, join_all};
use holdfast_base::rt;
use holdfast_base::types::{LogId, MemberRole};
use holdfast_proto::peer::bootstrap_client::BootstrapClient;
use holdfast_proto::peer::{
    Blank, ClusterReplacement, EmptyMember, HelloRequest, HelloResponse, MemberInfo, RecoveryStanding,
};
use holdfast_proto::status_text::STARTING;
use holdfast_proto::v1::{ListSetAsideResponse, list_set_aside_response};

use super::{Local, Recovery};
use crate::net::{self, Dialer};
use crate::node::bootstrap::{HELLO_TIMEOUT, other_urls};
use crate::raft::peer_client;

/// What is at a peer URL.
#[derive(Clone, Debug)]
pub enum Reply {
    Hello(Box<HelloResponse>),
    Empty(Box<EmptyMember>),
    Silence,
}

const QUESTION: HelloRequest = HelloRequest {
    is_for_recovery: true,
    initial_member_id: 0,
    incarnation: 0,
    envelope: None,
    may_pause: None,
    on_disk: None,
    is_for_status: false,
};

/// A member answers only one of the two calls.
pub async fn query(url: &str, dialer: &Dialer) -> Reply {
    let hello = async { peer_client(net::connect(url, dialer)?).hello(QUESTION).await };
    let empty = async { BootstrapClient::new(net::connect(url, dialer)?).describe(Blank {}).await };
    match join(rt::timeout(HELLO_TIMEOUT, Box::pin(hello)), rt::timeout(HELLO_TIMEOUT, Box::pin(empty))).await {
        (Ok(Ok(hello)), _) => Reply::Hello(Box::new(hello.into_inner())),
        (_, Ok(Ok(empty))) => Reply::Empty(Box::new(empty.into_inner())),
        _ => Reply::Silence,
    }
}

#[derive(Clone, Debug)]
pub enum Presence {
    Running(Box<HelloResponse>),
    /// It has not opened its data yet.
    Starting,
    /// `None` for a member without `--join`.
    Empty(Option<Box<EmptyMember>>),
    /// Of another cluster, or of one that was replaced.
    Foreign,
    Silent,
}

#[derive(Clone, Debug)]
pub struct Surveyed {
    /// The peer URL if it is unknown.
    pub name: String,
    pub peer_url: String,
    pub presence: Presence,
}

fn own_entry(hello: &HelloResponse) -> Option<&MemberInfo> {
    hello.members.iter().find(|member| member.id == hello.member_id)
}

impl Surveyed {
    pub fn hello(&self) -> Option<&HelloResponse> {
        if let Presence::Running(hello) = &self.presence { Some(hello) } else { None }
    }

    pub fn empty(&self) -> Option<&EmptyMember> {
        if let Presence::Empty(empty) = &self.presence { empty.as_deref() } else { None }
    }

    pub fn standing(&self) -> RecoveryStanding {
        self.hello().map(|it| it.recovery).or(self.empty().map(|it| it.recovery)).flatten().unwrap_or_default()
    }

    pub fn last_log(&self) -> LogId {
        self.standing().last_log.unwrap_or_default().into()
    }

    /// Higher for the set-aside data that an undo should take. `None` if it has none.
    pub fn set_aside_rank(&self) -> Option<(u64, bool, Option<LogId>)> {
        self.standing().set_aside.map(|it| (it.unix_ms, it.is_of_predecessor, it.last_log.map(Into::into)))
    }

    pub fn client_url(&self) -> String {
        self.hello().and_then(own_entry).and_then(|entry| entry.client_urls.first().cloned()).unwrap_or_default()
    }

    /// Why it cannot be the only voter of a cluster. `None` if it can.
    pub fn unfitness(&self) -> Option<&'static str> {
        let role = match (&self.presence, self.hello().and_then(own_entry)) {
            (Presence::Empty(Some(empty)), _) => empty.role(),
            (Presence::Running(hello), Some(entry)) if !entry.client_urls.is_empty() => {
                if !hello.damage.is_empty() {
                    return Some("is damaged");
                } else if self.standing().is_outsider {
                    return Some("is no full member");
                }
                entry.role()
            }
            (Presence::Running(_), _) => return Some("is no full member"),
            (Presence::Empty(None), _) => return Some("is empty, and has no --join"),
            (Presence::Starting | Presence::Foreign | Presence::Silent, _) => return Some("does not take part"),
        };
        match role {
            MemberRole::Data | MemberRole::Standby => None,
            MemberRole::Witness => Some("is a witness"),
            MemberRole::ReadReplica => Some("is a read replica; it would need --role data"),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Survey {
    /// By name. Includes the member that has made the survey.
    pub members: Vec<Surveyed>,
    /// The answer of the running member with the newest log.
    pub newest: Option<HelloResponse>,
    /// Whether an answer shows that the cluster of the surveying member was replaced.
    pub is_replaced: bool,
}

fn is_same_cluster(one: &HelloResponse, other: &HelloResponse) -> bool {
    let histories = [one.history_id, other.history_id];
    one.cluster_id == other.cluster_id && (histories[0] == histories[1] || histories.contains(&0))
}

fn last_log_of(hello: &HelloResponse) -> LogId {
    hello.recovery.and_then(|it| it.last_log).unwrap_or_default().into()
}

impl Survey {
    /// The first reply is that of the surveying member. `names` are those of peer URLs in its settings.
    pub fn of(replies: &[(String, Reply)], cluster_name: &str, mut names: BTreeMap<String, String>) -> Self {
        let hellos = || replies.iter().filter_map(|(_, it)| if let Reply::Hello(it) = it { Some(&**it) } else { None });
        let is_replaced = |hello: &HelloResponse| {
            let stops = |it: &ClusterReplacement| it.stops(hello.cluster_id, hello.history_id);
            hellos().any(|other| other.replacement.as_ref().is_some_and(stops))
        };
        let own = if let Some((_, Reply::Hello(own))) = replies.first() { Some(&**own) } else { None };
        let named = hellos().filter(|hello| hello.cluster_name == cluster_name && !is_replaced(hello));
        let cluster = own.or(named.max_by_key(|hello| (hello.leader != 0, last_log_of(hello))));
        let is_ours = |hello: &HelloResponse| cluster.is_some_and(|cluster| is_same_cluster(cluster, hello));
        let running = hellos().filter(|hello| hello.state != STARTING && is_ours(hello));
        let newest = running.max_by_key(|hello| (!hello.members.is_empty(), last_log_of(hello))).cloned();
        for member in newest.iter().flat_map(|hello| &hello.members).filter(|member| !member.name.is_empty()) {
            names.extend(member.peer_urls.iter().map(|url| (url.clone(), member.name.clone())));
        }
        let mut members: BTreeMap<String, Surveyed> = BTreeMap::new();
        for (url, reply) in replies {
            let (name, presence) = match reply {
                Reply::Silence => (None, Presence::Silent),
                Reply::Empty(empty) if empty.cluster_name != cluster_name => (None, Presence::Foreign),
                Reply::Empty(empty) => (Some(&empty.name), Presence::Empty(Some(empty.clone()))),
                Reply::Hello(hello) if hello.state != STARTING && is_ours(hello) => {
                    (own_entry(hello).map(|entry| &entry.name), Presence::Running(hello.clone()))
                }
                Reply::Hello(hello) if hello.state != STARTING => (None, Presence::Foreign),
                // After a recovery it is about to set its data aside.
                Reply::Hello(hello) if is_replaced(hello) => (None, Presence::Foreign),
                Reply::Hello(hello) if hello.is_fresh && hello.history_id == 0 && hello.replacement.is_none() => {
                    (None, Presence::Empty(None))
                }
                Reply::Hello(_) => (None, Presence::Starting),
            };
            let name = name.filter(|name| !name.is_empty()).or(names.get(url)).unwrap_or(url).clone();
            // A member may have several URLs, and a successor has the name of the member that it replaces.
            let rank = |it: &Surveyed| (it.hello().is_some(), it.last_log(), !matches!(it.presence, Presence::Silent));
            let surveyed = Surveyed { name: name.clone(), peer_url: url.clone(), presence };
            if members.get(&name).is_none_or(|known| rank(known) < rank(&surveyed)) {
                members.insert(name, surveyed);
            }
        }
        Self { members: members.into_values().collect(), newest, is_replaced: own.is_some_and(is_replaced) }
    }

    pub fn set_aside_list(mut self) -> ListSetAsideResponse {
        self.members.retain(|member| !matches!(member.presence, Presence::Foreign));
        self.members.sort_by_key(|member| std::cmp::Reverse(member.set_aside_rank()));
        let list = |member: &Surveyed| list_set_aside_response::Member {
            name: member.name.clone(),
            client_url: member.client_url(),
            unix_ms: member.standing().set_aside.map_or(0, |it| it.unix_ms),
        };
        let recovered = self.newest.and_then(|hello| hello.replacement).filter(ClusterReplacement::is_recovery);
        let recovered_cluster_id = recovered.map_or(0, |it| it.cluster_id);
        ListSetAsideResponse { members: self.members.iter().map(list).collect(), recovered_cluster_id }
    }
}

impl Recovery {
    pub(super) async fn survey(&self) -> Survey {
        let (settings, own_urls) = (&self.settings, &self.settings.advertise_peer_urls);
        let own = match &self.local {
            Local::Empty(service) => Reply::Empty(Box::new(service.member())),
            Local::Running(running) => Reply::Hello(Box::new(running.health.answer_hello(QUESTION).await)),
        };
        let initial = settings.initial_cluster.iter();
        let names = initial.flat_map(|(name, urls)| urls.iter().map(|url| (url.clone(), name.clone()))).collect();
        let mut replies = vec![(own_urls.first().cloned().unwrap_or_default(), own)];
        let mut unqueried: BTreeSet<String> = other_urls(settings).into_iter().collect();
        // An answer may list members that this one does not know.
        loop {
            let survey = Survey::of(&replies, &settings.cluster_name, BTreeMap::clone(&names));
            unqueried.extend(survey.newest.iter().flat_map(|it| &it.members).flat_map(|it| it.peer_urls.clone()));
            unqueried.retain(|url| !own_urls.contains(url) && replies.iter().all(|(queried, _)| queried != url));
            if unqueried.is_empty() {
                return survey;
            }
            replies.extend(
                join_all(unqueried.iter().map(async |url| (url.clone(), query(url, &self.dialer).await))).await,
            );
        }
    }
}

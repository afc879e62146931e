//! Watchers: each watches one folder or all keys on one node for a while, and then continues on another from the
//! revision it had reached.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use holdfast_base::rt;
use holdfast_node::net;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_create_request::FilterType;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use holdfast_proto::mvccpb;
use holdfast_proto::mvccpb::event::EventType;
use parking_lot::Mutex;
use tonic::Streaming;

use super::{NAME, Record, session};
use crate::checker::watch::{Filter, KeyState, Message, PrevKvOption, SeenEvent, Session};
use crate::workload::wire::{key_of, revision, value_of};
use crate::workload::{CALL_TIMEOUT, Client, Server};

/// With the same prefix and options.
const SESSIONS_MAX: u64 = 6;
/// Then the watcher checks whether to continue.
const MESSAGE_WAIT: Duration = Duration::from_millis(500);
const FIRST_REVISION: i64 = 1;
/// A progress notification shows that the final watch is complete.
const PROGRESS_REQUESTS_MAX: usize = 60;

struct Open {
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

pub async fn run(mut client: Client, record: Arc<Mutex<Record>>) {
    while !client.context().is_over() {
        let prefix = match client.below(3) {
            0 => format!("{NAME}/"),
            folder => format!("{NAME}/{}/", folder - 1),
        };
        let filter = match client.below(5) {
            0 => Filter::NoPuts,
            1 => Filter::NoDeletes,
            _ => Filter::All,
        };
        let before = if client.below(2) == 0 { PrevKvOption::Requested } else { PrevKvOption::NotRequested };
        // From the first revision, or from the current one.
        let mut from = if client.below(4) == 0 { FIRST_REVISION } else { 0 };
        for _ in 0..=client.below(SESSIONS_MAX) {
            let name = format!("{NAME} {} from {from}", client.process.0);
            let wanted = session(name, &prefix, filter, before, from);
            if let Some(seen) = one_session(&mut client, wanted).await {
                from = seen.seen_up_to() + 1;
                record.lock().sessions.push(seen);
            }
            client.context().pause_randomly().await;
            if client.context().is_over() {
                return;
            }
        }
    }
}

/// For up to a few seconds. `None` if the watch was not created.
async fn one_session(client: &mut Client, mut session: Session) -> Option<Session> {
    let (region, server) = client.random_server();
    let channel = client.channel(region, server);
    let mut open = rt::timeout(CALL_TIMEOUT, open(channel, &mut session)).await.ok()??;
    session.name = format!("{} at {}", session.name, server_name(region, server));
    let until = rt::now() + Duration::from_millis(200 + client.below(4_000));
    while rt::now() < until && !client.context().is_over() {
        if client.below(4) == 0 {
            request_progress(&mut open);
        }
        match rt::timeout(MESSAGE_WAIT, open.answers.message()).await {
            Ok(Ok(Some(answer))) if answer.canceled => {
                if answer.compact_revision != 0 {
                    client
                        .context()
                        .report_bad_response(&format!("{}: canceled as compacted without a compaction", session.name));
                }
                break;
            }
            Ok(Ok(Some(answer))) => match message(&answer) {
                Ok(message) => session.messages.push(message),
                Err(what) => client.context().report_bad_response(&format!("{}: {what}", session.name)),
            },
            Ok(Ok(None) | Err(_)) => break,
            Err(_) => {}
        }
    }
    client.context().timeline.record(&session.name, format!("ends, has seen all up to {}", session.seen_up_to()));
    Some(session)
}

fn request_progress(open: &mut Open) {
    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
    // The reader of the responses detects a closed stream.
    let _ended = open.requests.try_send(WatchRequest { request_union: Some(progress) });
}

/// Sets `session.from` to the start revision. `None` if the server did not create the watch.
async fn open(channel: net::Channel, session: &mut Session) -> Option<Open> {
    let (mut requests, queue) = mpsc::channel(4);
    let mut range_end = session.prefix.clone().into_bytes();
    // Every prefix ends with a slash.
    *range_end.last_mut()? += 1;
    let filters = match session.filter {
        Filter::All => Vec::new(),
        Filter::NoPuts => vec![FilterType::Noput.into()],
        Filter::NoDeletes => vec![FilterType::Nodelete.into()],
    };
    let create = WatchCreateRequest {
        key: Bytes::from(session.prefix.clone()),
        range_end: range_end.into(),
        start_revision: session.start_revision,
        prev_kv: session.prev_kv == PrevKvOption::Requested,
        filters,
        ..WatchCreateRequest::default()
    };
    requests.try_send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).ok()?;
    let mut answers = WatchClient::new(channel).watch(queue).await.ok()?.into_inner();
    let created = answers.message().await.ok()??;
    if !created.created || created.canceled {
        return None;
    }
    if session.start_revision == 0 {
        session.start_revision = revision(created.header.as_ref()) + 1;
    }
    Some(Open { requests, answers })
}

fn message(answer: &WatchResponse) -> Result<Message, String> {
    if answer.events.is_empty() {
        return Ok(Message::Progress(revision(answer.header.as_ref())));
    }
    answer.events.iter().map(event).collect::<Result<_, _>>().map(Message::Events)
}

fn event(event: &mvccpb::Event) -> Result<SeenEvent, String> {
    let kv = event.kv.as_ref().ok_or("an event without a key")?;
    let state = match event.r#type() {
        EventType::Put => Some(state(kv)?),
        EventType::Delete => None,
    };
    let before = event.prev_kv.as_ref().map(self::state).transpose()?;
    Ok(SeenEvent { key: key_of(kv), revision: kv.mod_revision, state, before })
}

fn state(kv: &mvccpb::KeyValue) -> Result<KeyState, String> {
    let (version, created, modified) = (kv.version, kv.create_revision, kv.mod_revision);
    Ok(KeyState { value: value_of(kv)?, version, created, modified })
}

/// Reads all events from each member. All members are equal by then.
pub async fn watch_full_history(mut client: Client, record: Arc<Mutex<Record>>) {
    for (region, testbed) in client.context().regions.clone().into_iter().enumerate() {
        for node in testbed.data_members().into_iter().map(Server::Node) {
            let name = server_name(region, node);
            match all_of(client.channel(region, node), format!("all of {name}")).await {
                Ok(session) => record.lock().last.push(session),
                Err(what) => record.lock().errors.push(format!("{name}: history incomplete: {what}")),
            }
        }
    }
}

fn server_name(region: usize, server: Server) -> String {
    match server {
        Server::Agent(agent) => format!("agent{}", agent + 1),
        Server::Node(node) if region == 0 => format!("n{}", node + 1),
        Server::Node(node) => format!("n{} of region {region}", node + 1),
    }
}

async fn all_of(channel: net::Channel, name: String) -> Result<Session, String> {
    let mut session = session(name, &format!("{NAME}/"), Filter::All, PrevKvOption::Requested, FIRST_REVISION);
    let created = rt::timeout(CALL_TIMEOUT, open(channel, &mut session)).await.map_err(|_| "watch creation timeout")?;
    let mut open = created.ok_or("watch not created")?;
    for _ in 0..PROGRESS_REQUESTS_MAX {
        request_progress(&mut open);
        while let Ok(answer) = rt::timeout(MESSAGE_WAIT, open.answers.message()).await {
            let answer = answer.map_err(|status| status.to_string())?.ok_or("stream ended")?;
            if answer.canceled {
                return Err(format!("canceled: {}", answer.cancel_reason));
            }
            let message = message(&answer)?;
            let is_mark = matches!(message, Message::Progress(_));
            session.messages.push(message);
            if is_mark {
                return Ok(session);
            }
        }
    }
    Err(format!("no progress notification after {PROGRESS_REQUESTS_MAX} requests"))
}

//! Watch streams of one server.
//!
//! The server decides how events are split into messages. So what is compared is the sequence of each watcher's events
//! and how it ended, and one by one the responses to requests (created, canceled, progress).

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use holdfast_proto::mvccpb::Event;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::normal::Names;
use super::request::with_token;

const REQUESTS_MAX: usize = 16;
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

#[derive(Clone, Debug)]
pub enum WatchStep {
    /// Watches all keys from the next revision on, in place of the earlier watch of this kind.
    OpenFullWatch,
    Open {
        stream: usize,
    },
    Create {
        stream: usize,
        request: WatchCreateRequest,
    },
    Cancel {
        stream: usize,
        watch_id: i64,
    },
    Progress {
        stream: usize,
    },
    /// On its own stream, closed after the response.
    OneShot {
        request: WatchCreateRequest,
    },
    /// Waits until every watcher has received everything, and compares.
    Compare,
    Close {
        stream: usize,
    },
}

impl WatchStep {
    pub fn name(&self) -> &'static str {
        match self {
            Self::OpenFullWatch => "Watch, witness",
            Self::Open { .. } => "Watch, open",
            Self::Create { .. } => "Watch, create",
            Self::Cancel { .. } => "Watch, cancel",
            Self::Progress { .. } => "Watch, progress",
            Self::OneShot { .. } => "Watch, peek",
            Self::Compare => "Watch, compare",
            Self::Close { .. } => "Watch, close",
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum WatcherMessage {
    Event(Event),
    /// Canceled because of a compaction. etcd 3.5.1 gives no reason text; later versions do.
    Canceled {
        compact_revision: i64,
    },
}

pub struct DiffStream {
    requests: mpsc::Sender<WatchRequest>,
    answers: mpsc::UnboundedReceiver<Result<WatchResponse, Status>>,
    /// By watcher.
    pub received: BTreeMap<i64, Vec<WatcherMessage>>,
    /// Responses to requests, not read yet.
    replies: Vec<WatchResponse>,
    pub ended: Option<(Code, String)>,
}

impl DiffStream {
    /// Stays open until dropped.
    pub fn open(channel: &Channel, token: Option<&str>) -> Self {
        let (requests, mut to_send) = mpsc::channel(REQUESTS_MAX);
        let (received, answers) = mpsc::unbounded_channel();
        let mut client = WatchClient::new(channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX);
        let outgoing = with_token(futures::stream::poll_fn(move |context| to_send.poll_recv(context)), token);
        tokio::spawn(async move {
            // The server may wait for the first request.
            let mut stream = match client.watch(outgoing).await {
                Ok(answer) => answer.into_inner(),
                Err(status) => {
                    let _receiver_gone = received.send(Err(status));
                    return;
                }
            };
            while let Some(answer) = stream.next().await {
                if received.send(answer).is_err() {
                    return;
                }
            }
        });
        Self { requests, answers, received: BTreeMap::new(), replies: Vec::new(), ended: None }
    }

    pub async fn send(&mut self, request: RequestUnion) {
        // If the stream has ended, `drain` finds its status.
        let _ended = self.requests.send(WatchRequest { request_union: Some(request) }).await;
    }

    pub fn drain(&mut self) {
        while let Ok(answer) = self.answers.try_recv() {
            self.take(answer);
        }
    }

    /// `None` after the timeout.
    pub async fn reply(&mut self, names: &Names, limit: Duration) -> Option<WatchResponse> {
        let next = async {
            while self.replies.is_empty() {
                let answer = self.answers.recv().await?;
                self.take(answer);
            }
            let mut reply = self.replies.remove(0);
            names.header(&mut reply.header);
            Some(reply)
        };
        timeout(limit, next).await.ok().flatten()
    }

    pub fn unsolicited_responses(&self) -> &[WatchResponse] {
        &self.replies
    }

    fn take(&mut self, answer: Result<WatchResponse, Status>) {
        let answer = match answer {
            Ok(answer) => answer,
            Err(status) => {
                self.ended = Some((status.code(), status.message().to_owned()));
                return;
            }
        };
        let is_overtaken = answer.canceled && answer.compact_revision != 0;
        if is_overtaken && !answer.created {
            let compact_revision = answer.compact_revision;
            self.received.entry(answer.watch_id).or_default().push(WatcherMessage::Canceled { compact_revision });
        } else if !answer.events.is_empty() {
            let events = answer.events.into_iter().map(WatcherMessage::Event);
            self.received.entry(answer.watch_id).or_default().extend(events);
        } else if answer.created || answer.canceled || answer.watch_id == -1 {
            self.replies.push(answer);
        }
        // The rest are progress notifications at times of the server's choice.
    }
}

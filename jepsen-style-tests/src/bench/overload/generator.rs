//! Sends one request again and again, directly over HTTP/2, and reads only the status of each response.
//!
//! The generator shares the machine with the members. With a gRPC client, it took more processor time than their
//! rejections, and delayed the calls that are measured.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use h2::client::SendRequest;
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, Uri};
use serde::Serialize;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::bench::error::BenchError;

/// The requests that are due leave together this often.
const TICK: Duration = Duration::from_millis(2);
/// The server is normal again from the first of this many fast requests in a row.
const NORMAL_REQUESTS: usize = 20;
/// As in the gRPC library, for connections and streams.
const WINDOW_BYTES: u32 = 2 * 1024 * 1024;

/// An encoded request of the service KV.
#[derive(Clone)]
pub struct KvRequest {
    method: &'static str,
    body: Bytes,
}

impl KvRequest {
    pub fn new(method: &'static str, message: &impl prost::Message) -> Self {
        let length = (message.encoded_len() as u32).to_be_bytes();
        Self { method, body: [&[0], &length[..], &message.encode_to_vec()].concat().into() }
    }
}

#[derive(Clone, Copy, Default, Serialize)]
pub struct Counts {
    pub served: u64,
    pub rejected: u64,
    /// Timeouts, and all other errors.
    pub failed: u64,
    /// From the first request to the last one that was served, and at least the time of the load.
    pub seconds: f64,
}

impl Counts {
    fn of(ends: impl IntoIterator<Item = (Code, Duration)>, duration: Duration) -> Self {
        let mut counts = Self { seconds: duration.as_secs_f64(), ..Self::default() };
        for (code, end) in ends {
            match code {
                Code::Ok => {
                    (counts.served, counts.seconds) = (counts.served + 1, counts.seconds.max(end.as_secs_f64()));
                }
                Code::ResourceExhausted => counts.rejected += 1,
                _ => counts.failed += 1,
            }
        }
        counts
    }

    pub fn served_per_s(&self) -> f64 {
        self.served as f64 / self.seconds
    }
}

#[derive(Clone)]
struct Connection {
    sender: SendRequest<Bytes>,
    uri: Uri,
    body: Bytes,
}

impl Connection {
    async fn open(url: &str, request: &KvRequest) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let uri: Uri = format!("{url}/etcdserverpb.KV/{}", request.method).parse()?;
        let stream = TcpStream::connect(uri.authority().ok_or("no host")?.as_str()).await?;
        stream.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        // Late responses to requests that have timed out must not end the connection.
        let (sender, connection) = builder.max_local_error_reset_streams(None).handshake(stream).await?;
        tokio::spawn(async { connection.await.inspect_err(|error| eprintln!("bench: connection failed: {error}")) });
        Ok(Self { sender, uri, body: request.body.clone() })
    }

    async fn call(self, limit: Duration) -> Code {
        timeout(limit, self.exchange(limit))
            .await
            .map_or(Code::DeadlineExceeded, |code| code.unwrap_or(Code::Unavailable))
    }

    async fn exchange(self, limit: Duration) -> Result<Code, h2::Error> {
        let head = http::Request::post(self.uri).header(CONTENT_TYPE, "application/grpc").header(TE, "trailers");
        let head = head.header("grpc-timeout", format!("{}m", limit.as_millis())).body(()).expect("valid headers");
        let (response, mut stream) = self.sender.ready().await?.send_request(head, false)?;
        stream.send_data(self.body, true)?;
        let (head, mut body) = response.await?.into_parts();
        while let Some(data) = body.data().await {
            body.flow_control().release_capacity(data?.len())?;
        }
        let trailers: HeaderMap = body.trailers().await?.unwrap_or(head.headers);
        Ok(trailers.get(Status::GRPC_STATUS).map_or(Code::Unknown, |code| Code::from_bytes(code.as_bytes())))
    }
}

pub struct Generator {
    connections: Vec<Connection>,
}

impl Generator {
    /// `count` connections, to the members in turn.
    pub async fn connect(urls: &[String], count: usize, request: &KvRequest) -> Result<Self, BenchError> {
        let mut connections = Vec::new();
        for url in urls.iter().cycle().take(count) {
            let failed = |why: String| BenchError::Call { what: "connect", url: url.clone(), why };
            connections.push(Connection::open(url, request).await.map_err(|error| failed(error.to_string()))?);
            // A burst of new connections would be a load of its own.
            sleep(TICK / 2).await;
        }
        Ok(Self { connections })
    }

    /// Each client sends its next request after the last response, and after an error waits for `pause` first. They
    /// start one after another during one pause.
    pub async fn closed_loop(&self, clients: usize, duration: Duration, limit: Duration, pause: Duration) -> Counts {
        let begun = Instant::now();
        let client = async |(number, connection): (u32, &Connection)| {
            let mut ends = Vec::new();
            sleep(pause * number / clients as u32).await;
            while begun.elapsed() < duration {
                let code = connection.clone().call(limit).await;
                ends.push((code, begun.elapsed()));
                if code != Code::Ok {
                    sleep(pause).await;
                }
            }
            ends
        };
        Counts::of(
            join_all((0..).zip(self.connections.iter().cycle()).take(clients).map(client)).await.concat(),
            duration,
        )
    }

    /// Sends at the rate, whether or not earlier requests were answered. Returns when the last has ended.
    pub async fn open_loop(&self, rate: f64, duration: Duration, limit: Duration) -> Counts {
        let (begun, mut calls, mut ends) = (Instant::now(), JoinSet::new(), Vec::new());
        for connection in self.connections.iter().cycle().take_while(|_| begun.elapsed() < duration) {
            sleep(TICK).await;
            let due = (rate * begun.elapsed().min(duration).as_secs_f64()) as usize;
            for _ in ends.len() + calls.len()..due {
                let call = connection.clone().call(limit);
                calls.spawn(async move { (call.await, begun.elapsed()) });
            }
            ends.extend(std::iter::from_fn(|| calls.try_join_next()).map(|end| end.expect("calls do not panic")));
        }
        ends.extend(calls.join_all().await);
        Counts::of(ends, duration)
    }

    /// The time until requests take at most `normal` again.
    pub async fn recovery(&self, normal: Duration, limit: Duration) -> Duration {
        let (begun, mut normal_from, mut in_a_row) = (Instant::now(), Duration::ZERO, 0);
        for connection in self.connections.iter().cycle() {
            let sent = Instant::now();
            if connection.clone().call(limit).await == Code::Ok && sent.elapsed() <= normal {
                in_a_row += 1;
            } else {
                sleep(TICK).await;
                (normal_from, in_a_row) = (begun.elapsed(), 0);
            }
            if in_a_row == NORMAL_REQUESTS {
                break;
            }
        }
        normal_from
    }
}

//! Tests with hand-written HTTP/2 (RFC 9113, RFC 7541) that client libraries do not allow, over real sockets.

use std::collections::VecDeque;
use std::net::SocketAddr;

use axum::http::HeaderMap;
use axum::routing::post;
use holdfast_base::rt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::hpack::tests::plain_string;
use crate::net::{self, ServerOptions, Windows, bind, serve};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
/// The default size of the header table.
const TABLE_BYTES: usize = 4096;

/// Returns the headers `call` and `fixed`.
struct Server {
    address: SocketAddr,
    _stop: oneshot::Sender<()>,
}

async fn echo(headers: HeaderMap) -> String {
    let text = |name: &str| headers.get(name).map_or("?", |value| value.to_str().unwrap()).to_owned();
    format!("{} {}", text("call"), text("fixed"))
}

/// Keeps the request's body without reading it.
async fn ignore(_unread: axum::body::Body) {
    std::future::pending::<()>().await;
}

impl Server {
    async fn start() -> Self {
        Self::start_with(crate::net::server::tests::options(100)).await
    }

    async fn start_with(options: ServerOptions) -> Self {
        let bound = bind(SocketAddr::from(([127, 0, 0, 1], 0)), None).await.unwrap();
        let address = bound.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let router = axum::Router::new().route("/", post(echo)).route("/unread", post(ignore));
        let routes = net::Handler::from(router);
        rt::spawn(serve(bound, routes, options, async { _ = stopped.await }));
        Self { address, _stop: stop }
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

struct Client {
    stream: TcpStream,
    /// The header table: names and values, newest first.
    table: VecDeque<(Vec<u8>, Vec<u8>)>,
    next_stream: u32,
    out: Vec<u8>,
}

impl Client {
    async fn connect(server: &Server) -> Self {
        let stream = TcpStream::connect(server.address).await.unwrap();
        let mut out = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        out.extend(frame(SETTINGS, 0, 0, &[]));
        out.extend(frame(WINDOW_UPDATE, 0, 0, &0x7000_0000_u32.to_be_bytes()));
        Self { stream, table: VecDeque::new(), next_stream: 1, out }
    }

    /// Like most encoders: a reference if possible, else a literal with indexing.
    fn field(&mut self, name: &str, value: &str) -> Vec<u8> {
        let entry = (name.as_bytes().to_vec(), value.as_bytes().to_vec());
        if let Some(at) = self.table.iter().position(|known| *known == entry) {
            let index = 62 + at;
            // Indexes from 127 on need a second byte.
            return match index.checked_sub(127) {
                None => vec![0x80 | u8::try_from(index).unwrap()],
                Some(rest) => vec![0xff, u8::try_from(rest).unwrap()],
            };
        }
        let literal = match name {
            ":authority" => [&[0x41][..], &plain_string(&entry.1)].concat(),
            _ => [&[0x40][..], &plain_string(&entry.0), &plain_string(&entry.1)].concat(),
        };
        self.table.push_front(entry);
        let size = |(name, value): &(Vec<u8>, Vec<u8>)| name.len() + value.len() + 32;
        while self.table.iter().map(size).sum::<usize>() > TABLE_BYTES {
            self.table.pop_back();
        }
        literal
    }

    /// Queues a call. The form of the header block depends on `number`.
    fn call(&mut self, number: usize, authority: &str) {
        // POST, http, /.
        let mut block = vec![0x83, 0x86, 0x84];
        block.extend(self.field(":authority", authority));
        block.extend(self.field("call", &number.to_string()));
        block.extend(self.field("fixed", "as it was"));
        if number.is_multiple_of(500) {
            // 60 KB of metadata, without indexing.
            block.extend([&[0][..], &plain_string(b"long"), &plain_string(&vec![b'a'; 60_000])].concat());
        }
        let stream = self.next_stream;
        self.next_stream += 2;
        if number.is_multiple_of(3) && block.len() < 1000 {
            let padded = [&[7], &block[..], &[0; 7]].concat();
            self.out.extend(frame(HEADERS, END_HEADERS | END_STREAM | PADDED, stream, &padded));
            return;
        }
        let (first, rest) =
            block.split_at((if number.is_multiple_of(2) { number % 30 } else { 16_000 }).min(block.len()));
        let mut pieces = rest.chunks(16_000).peekable();
        let end = if pieces.peek().is_none() { END_HEADERS } else { 0 };
        self.out.extend(frame(HEADERS, END_STREAM | end, stream, first));
        while let Some(piece) = pieces.next() {
            let end = if pieces.peek().is_none() { END_HEADERS } else { 0 };
            self.out.extend(frame(CONTINUATION, end, stream, piece));
        }
    }

    async fn send(&mut self) {
        self.stream.write_all(&std::mem::take(&mut self.out)).await.unwrap();
    }

    /// Type, flags, stream and payload. `None` at the end of the connection.
    async fn receive(&mut self) -> Option<(u8, u8, u32, Vec<u8>)> {
        let mut head = [0; 9];
        self.stream.read_exact(&mut head).await.ok()?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; usize::try_from(length).unwrap()];
        self.stream.read_exact(&mut payload).await.ok()?;
        Some((head[3], head[4], u32::from_be_bytes([head[5], head[6], head[7], head[8]]), payload))
    }

    /// Sends a ping. Fails with the types of all frames received instead of the answer.
    async fn is_served(&mut self) -> Result<(), Vec<u8>> {
        self.out.extend(frame(PING, 0, 0, b"are you?"));
        self.send().await;
        let mut kinds = Vec::new();
        while let Some((kind, ..)) = self.receive().await {
            match kind {
                PING => return Ok(()),
                GO_AWAY => break,
                _ => kinds.push(kind),
            }
        }
        Err(kinds)
    }
}

/// Enough calls to evict all header table entries many times.
async fn send_many_calls(authority: &str) {
    const CALLS: usize = 10_000;
    const AT_ONCE: usize = 100;
    let server = Server::start().await;
    let mut client = Client::connect(&server).await;
    for begin in (0..CALLS).step_by(AT_ONCE) {
        let first_stream = client.next_stream;
        (begin..begin + AT_ONCE).for_each(|number| client.call(number, authority));
        client.send().await;
        let mut answered = 0;
        while answered < AT_ONCE {
            let (kind, flags, stream, payload) = client.receive().await.expect("the connection is open");
            let payload = payload.escape_ascii().to_string();
            assert!(kind != GO_AWAY && kind != RST_STREAM, "{authority:?}, call {begin}+: frame {kind}: {payload}");
            if kind == DATA {
                let number = begin + usize::try_from(stream - first_stream).unwrap() / 2;
                assert_eq!(payload, format!("{number} as it was"), "{authority:?}");
                answered += usize::from(flags & END_STREAM != 0);
            }
        }
    }
}

#[tokio::test]
async fn any_authority_is_accepted_for_many_calls() {
    for authority in ["127.0.0.1:2379", "http://127.0.0.1:2379", "#initially=[http://127.0.0.1:2379]", "/a b/\u{e4}"] {
        send_many_calls(authority).await;
    }
}

#[tokio::test]
async fn connection_survives_many_canceled_calls() {
    const CANCEL: [u8; 4] = [0, 0, 0, 8];
    let server = Server::start().await;
    let mut client = Client::connect(&server).await;
    for number in 0..50_000 {
        let stream = client.next_stream;
        client.call(number, "a");
        client.out.extend(frame(RST_STREAM, 0, stream, &CANCEL));
    }
    assert_eq!(client.is_served().await, Ok(()));
}

/// The library resets each call, and by default closes the connection after 1024.
#[tokio::test]
async fn connection_survives_many_malformed_calls() {
    let server = Server::start().await;
    let mut client = Client::connect(&server).await;
    for _ in 0..5_000 {
        // A path, but no method.
        client.out.extend(frame(HEADERS, END_HEADERS | END_STREAM, client.next_stream, &[0x86, 0x84]));
        client.next_stream += 2;
    }
    assert_eq!(client.is_served().await, Ok(()));
}

#[tokio::test]
async fn unread_stream_leaves_window_for_others() {
    let server = Server::start().await;
    let mut client = Client::connect(&server).await;
    client.send().await;
    while client.receive().await.expect("the server announces its windows").0 != WINDOW_UPDATE {}
    client.out.extend(frame(SETTINGS, ACK, 0, &[]));
    // POST, http, and a path without indexing.
    let unread = [&[0x83, 0x86, 0x04][..], &plain_string(b"/unread")].concat();
    client.out.extend(frame(HEADERS, END_HEADERS, 1, &unread));
    let data = [0; 16 * 1024];
    for _ in 0..Windows::CLIENTS.stream_bytes as usize / data.len() {
        client.out.extend(frame(DATA, 0, 1, &data));
    }
    client.out.extend(frame(HEADERS, END_HEADERS, 3, &[0x83, 0x86, 0x84]));
    client.out.extend(frame(DATA, END_STREAM, 3, &data));
    client.send().await;
    loop {
        let (kind, flags, stream, payload) = client.receive().await.expect("the connection is open");
        assert!(kind != GO_AWAY && kind != RST_STREAM, "frame {kind}: {}", payload.escape_ascii());
        if (kind, stream) == (DATA, 3) && flags & END_STREAM != 0 {
            break;
        }
    }
}

#[tokio::test]
async fn connection_survives_empty_frames() {
    let server = Server::start().await;
    let mut client = Client::connect(&server).await;
    client.out.extend(frame(HEADERS, END_HEADERS, 1, &[0x83, 0x86, 0x84]));
    (0..1_000).for_each(|_| client.out.extend(frame(DATA, 0, 1, &[])));
    assert_eq!(client.is_served().await, Ok(()));
}

#[tokio::test]
async fn client_that_reads_no_responses_is_closed_and_others_are_not() {
    const INITIAL_WINDOW_OF_ZERO: [u8; 6] = [0, 4, 0, 0, 0, 0];
    let options = crate::net::server::tests::options_with_share(holdfast_base::memory::Share::Unsent, 100_000);
    let closed = options.connections.metrics().closed_unread.clone();
    let server = Server::start_with(options).await;
    let (mut reading, mut greedy) = (Client::connect(&server).await, Client::connect(&server).await);
    greedy.out.extend(frame(SETTINGS, 0, 0, &INITIAL_WINDOW_OF_ZERO));
    (1..=400).for_each(|number| greedy.call(number, "a"));
    greedy.send().await;
    let end = async { while greedy.receive().await.is_some() {} };
    rt::timeout(std::time::Duration::from_secs(30), end).await.expect("the server closes the connection");

    // Responses that were sent no longer count.
    for number in 1..=400 {
        reading.call(number, "a");
        reading.send().await;
        while reading.receive().await.expect("the connection is open").0 != DATA {}
    }
    assert_eq!(closed.get(), 1);
}

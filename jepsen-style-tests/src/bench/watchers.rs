//! Many watchers of one prefix, and one writer at a fixed rate.
//!
//! Each watcher has a stream of its own, and must receive every put once and in order. A value begins with the time at
//! which its put was sent. The writer uses the first URL, and the connections of the watchers go to all of them.

use std::time::{Duration, Instant};

use bytes::{Buf as _, BufMut as _, Bytes};
use futures::future::join_all;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse};
use http::HeaderMap;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout, timeout_at};

use crate::bench::cases::VALUE_BYTES;
use crate::bench::cluster::CALL_LIMIT;
use crate::bench::connection::{self, Caller, ResponseStream};
use crate::bench::error::BenchError;
use crate::bench::host::proc_stat::ThreadTimes;
use crate::bench::latency::Latencies;
use crate::bench::load::{ErrorCount, Measured, RequestError, add_errors};

pub const PUTS_PER_SECOND: u32 = 50;
const PREFIX: &str = "watched/";
const PREFIX_END: &str = "watched0";
/// After the last put is due.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);

pub struct WatchLoad {
    pub watchers: u32,
    /// The leader's first.
    pub urls: Vec<String>,
    pub connections_max: u32,
    pub warm_up: Duration,
    pub window: Duration,
    pub pids: Vec<u32>,
}

/// The puts are numbered from 0.
#[derive(Clone, Copy)]
struct PutSchedule {
    begun: Instant,
    first_measured: u32,
    puts: u32,
}

impl PutSchedule {
    fn due(&self, put: u32) -> tokio::time::Instant {
        (self.begun + Duration::from_secs(put.into()) / PUTS_PER_SECOND).into()
    }
}

fn key(put: u32) -> String {
    format!("{PREFIX}{put:08}")
}

/// An operation is an event that a watcher received, and its latency begins when the put is sent.
pub async fn run(load: WatchLoad) -> Result<Measured, BenchError> {
    let (mut connections, mut groups) = (JoinSet::new(), Vec::new());
    let connection_count = load.watchers.min(load.connections_max);
    for (first, url) in (0..connection_count).zip(load.urls.iter().cycle()) {
        let (mut caller, connection) = connection::connect(url).await?;
        connections.spawn(connection);
        let mut streams = Vec::new();
        for _ in (first..load.watchers).step_by(connection_count as usize) {
            streams.push(within_limit("watch", url, create_watch(&mut caller)).await?);
        }
        groups.push(streams);
    }
    let (mut writer, connection) = connection::connect(&load.urls[0]).await?;
    connections.spawn(connection);

    let puts_in = |time: Duration| (time * PUTS_PER_SECOND).as_secs() as u32;
    let first_measured = puts_in(load.warm_up);
    let schedule = PutSchedule { begun: Instant::now(), first_measured, puts: first_measured + puts_in(load.window) };
    let mut readers = JoinSet::new();
    for streams in groups {
        readers.spawn(join_all(streams.into_iter().map(move |stream| read_events(stream, schedule))));
    }
    let mut before = ThreadTimes::sample(&load.pids);
    for put in 0..schedule.puts {
        sleep_until(schedule.due(put)).await;
        if put == first_measured {
            before = ThreadTimes::sample(&load.pids);
        }
        within_limit("put", &load.urls[0], send_put(&mut writer, put, schedule.begun)).await?;
    }
    // The watches stay open until the CPU is sampled, because closing them costs some.
    let watches = readers.join_all().await;
    sleep_until(schedule.due(schedule.puts)).await;

    let (mut measured, mut delays) = (Measured::cpu_since(&before, &load.pids), Latencies::default());
    for (_stream, received) in watches.into_iter().flatten() {
        match received.map_err(|error| error.describe()) {
            Ok(more) => delays.append(more),
            Err((kind, example)) => add_errors(&mut measured.errors, &kind, ErrorCount { count: 1, example }),
        }
    }
    let (operations, acknowledged_puts) = (delays.len() as u64, schedule.puts.into());
    Ok(Measured { operations, acknowledged_puts, latency: delays.percentiles(), ..measured })
}

async fn within_limit<T>(
    what: &'static str,
    url: &str,
    call: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, BenchError> {
    let answer = timeout(CALL_LIMIT, call).await.map_err(|elapsed| BenchError::call(what, url, elapsed))?;
    answer.map_err(|error| BenchError::call(what, url, error))
}

async fn create_watch(caller: &mut Caller) -> Result<ResponseStream, RequestError> {
    let create = WatchCreateRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut stream = caller.open_stream(caller.watch.clone(), &request).await?;
    match stream.next::<WatchResponse>().await? {
        answer if answer.created && !answer.canceled => Ok(stream),
        answer => Err(RequestError::WrongAnswer(format!("watch not created: {answer:?}"))),
    }
}

async fn send_put(writer: &mut Caller, put: u32, begun: Instant) -> Result<PutResponse, RequestError> {
    let mut value = vec![0; VALUE_BYTES as usize];
    rand::fill(&mut value[..]);
    (&mut value[..]).put_u64(begun.elapsed().as_micros() as u64);
    let request = PutRequest { key: key(put).into(), value: Bytes::from(value), ..PutRequest::default() };
    Ok(writer.call(writer.put.clone(), HeaderMap::new(), &request).await?)
}

/// Returns the stream, and the delays of the measured puts.
async fn read_events(
    mut stream: ResponseStream,
    schedule: PutSchedule,
) -> (ResponseStream, Result<Latencies, RequestError>) {
    let (mut next, mut delays) = (0, Latencies::default());
    let reading = async {
        while next < schedule.puts {
            let answer: WatchResponse = stream.next().await?;
            let arrived = schedule.begun.elapsed();
            for mut kv in answer.events.into_iter().filter_map(|event| event.kv) {
                if kv.key != key(next) || kv.value.len() != VALUE_BYTES as usize {
                    return Err(RequestError::WrongAnswer(format!("event for {:?}, not for put {next}", kv.key)));
                }
                if next >= schedule.first_measured {
                    delays.push(arrived.saturating_sub(Duration::from_micros(kv.value.get_u64())));
                }
                next += 1;
            }
        }
        Ok(())
    };
    let read = timeout_at(schedule.due(schedule.puts) + ARRIVAL_TIMEOUT, reading).await;
    let missing = |_| Err(RequestError::WrongAnswer(format!("events missing: {next} of {} arrived", schedule.puts)));
    (stream, read.unwrap_or_else(missing).map(|()| delays))
}

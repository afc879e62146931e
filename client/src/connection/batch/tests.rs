//! Batches against a server that echoes each call after a millisecond.

use futures::future::join_all;
use holdfast_proto::batch::{Answer, Answers};
use http_body::Frame;
use http_body_util::StreamBody;
use tonic::Code;

use super::*;

#[derive(Clone, Default)]
struct Server {
    /// The size of each batch, and 1 for each call that came alone.
    arrivals: Arc<Mutex<Vec<usize>>>,
    /// Rejects batches with this code.
    rejection: Arc<Mutex<Option<Code>>>,
    /// Answers the first call of a batch, and then ends the stream with this code.
    failure: Arc<Mutex<Option<Code>>>,
}

impl Server {
    async fn serve(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let is_batch = request.uri().path() == batch::PATH;
        let body = request.collect().await?.to_bytes();
        rt::sleep(Duration::from_millis(1)).await;
        if !is_batch {
            self.arrivals.lock().push(1);
            return Ok(Response::new(Body::new(Full::new(body))));
        }
        if let Some(code) = *self.rejection.lock() {
            return Ok(Status::new(code, "no batches").into_http());
        }
        let Calls { calls } = Calls::decode(body.slice(5..)).unwrap();
        self.arrivals.lock().push(calls.len());
        let failure = *self.failure.lock();
        let answered = (0..).zip(calls).take(if failure.is_some() { 1 } else { usize::MAX });
        let pieces = answered.flat_map(|(call, Call { mut body, .. })| {
            [Answer { call, body: body.split_to(1), metadata: None }, Answer { call, body, metadata: Some("".into()) }]
        });
        let messages = pieces.map(|answer| {
            let message = Answers { answers: vec![answer] }.encode_to_vec();
            Frame::data(Bytes::from([&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat()))
        });
        let end = Status::new(failure.unwrap_or(Code::Ok), "").into_http::<()>().into_parts().0.headers;
        let frames: Vec<_> = messages.chain([Frame::trailers(end)]).map(Ok::<_, Status>).collect();
        Ok(Response::new(Body::new(StreamBody::new(futures::stream::iter(frames)))))
    }

    /// A channel that has queried the server.
    async fn connect(&self) -> Channel {
        let server = self.clone();
        let channel = batching(Channel::new(tower::service_fn(move |request| server.clone().serve(request))), 1 << 20);
        call_all(&channel, 10).await;
        rt::sleep(Duration::from_millis(10)).await;
        self.take_arrivals();
        channel
    }

    fn take_arrivals(&self) -> Vec<usize> {
        let mut arrivals = std::mem::take(&mut *self.arrivals.lock());
        arrivals.sort_unstable();
        arrivals
    }
}

/// Returns the failures. Each other call must get its own answer.
async fn call_all(channel: &Channel, count: usize) -> Vec<Status> {
    let call = async |number: usize| {
        let body = Bytes::from(format!("call {number}"));
        let request = Request::post(batch::METHODS[1]).extension(Batchable).body(Body::new(Full::new(body.clone())));
        let response = channel.clone().oneshot(request.unwrap()).await?;
        assert_eq!(response.collect().await?.to_bytes(), body);
        Ok(())
    };
    join_all((0..count).map(call)).await.into_iter().filter_map(Result::err).collect()
}

#[tokio::test(start_paused = true)]
async fn calls_travel_together_only_if_many_wait() {
    let server = Server::default();
    let channel = server.connect().await;
    assert!(call_all(&channel, IN_FLIGHT_MIN + 1).await.is_empty());
    assert_eq!(server.take_arrivals(), [1; IN_FLIGHT_MIN + 1]);
    assert!(call_all(&channel, IN_FLIGHT_MIN + batch::CALLS_MAX + 10).await.is_empty());
    assert_eq!(server.take_arrivals()[IN_FLIGHT_MIN..], [10, batch::CALLS_MAX]);
}

#[tokio::test(start_paused = true)]
async fn calls_go_alone_to_a_server_that_rejects_batches() {
    let server = Server::default();
    let before_the_change = server.connect().await;
    *server.rejection.lock() = Some(Code::Unimplemented);
    for channel in [server.connect().await, before_the_change] {
        assert!(call_all(&channel, 20).await.is_empty());
        assert_eq!(server.take_arrivals(), [1; 20]);
    }
}

#[tokio::test(start_paused = true)]
async fn call_without_an_answer_may_have_been_executed() {
    for code in [Code::Ok, Code::Unavailable, Code::PermissionDenied] {
        let server = Server::default();
        let channel = server.connect().await;
        *server.failure.lock() = Some(code);
        let failures = call_all(&channel, IN_FLIGHT_MIN + 3).await;
        assert_eq!(failures.iter().map(retry::classify).collect::<Vec<_>>(), [FailureKind::MaybeExecuted; 2], "{code}");
        assert_eq!(server.take_arrivals()[IN_FLIGHT_MIN..], [3], "none is sent again");
    }
}

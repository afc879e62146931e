//! Calls any gRPC method by its path, with any metadata.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use h2::client::SendRequest;
use holdfast_jepsen::testbed::process::WAIT_TIMEOUT;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::authority::Pair;
use super::fixture::{authority_of, client_config, connect_with};

const PREFIX_BYTES: usize = 5;

#[derive(Clone)]
pub struct RawClient {
    url: String,
    requests: SendRequest<Bytes>,
    pub metadata: MetadataMap,
}

impl RawClient {
    pub async fn plain(url: &str) -> Self {
        let stream = TcpStream::connect(authority_of(url)).await.expect("an open port");
        stream.set_nodelay(true).expect("a socket");
        Self::over(url, stream).await
    }

    pub async fn with_certificate(url: &str, roots: &Path, shown: &Pair) -> Self {
        let mut config = client_config(roots, Some(shown), rustls::ALL_VERSIONS);
        Arc::make_mut(&mut config).alpn_protocols = vec![b"h2".to_vec()];
        let stream = connect_with(url, &config).await.expect("a handshake");
        stream.get_ref().0.set_nodelay(true).expect("a socket");
        Self::over(url, stream).await
    }

    async fn over(url: &str, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Self {
        let (requests, connection) = h2::client::handshake(stream).await.expect("HTTP/2");
        tokio::spawn(connection);
        Self { url: url.to_owned(), requests, metadata: MetadataMap::new() }
    }

    /// Sends one message. Returns the start of the first response, or the status of a call that has none.
    pub async fn call(&self, method: &str, message: &[u8]) -> Result<Bytes, Status> {
        let mut request = http::Request::post(format!("{}/{method}", self.url)).body(()).expect("a path");
        *request.headers_mut() = self.metadata.clone().into_headers();
        request.headers_mut().insert("content-type", "application/grpc".parse().expect("ASCII"));
        request.headers_mut().insert("te", "trailers".parse().expect("ASCII"));
        let exchange = async {
            let (response, mut body) = self.requests.clone().ready().await?.send_request(request, false)?;
            // Fails if the server has rejected the call already.
            let _sent =
                body.send_data([&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into(), true);
            let (head, mut body) = response.await?.into_parts();
            if let Some(status) = Status::from_header_map(&head.headers) {
                return Ok(Err(status));
            }
            let mut received = Vec::new();
            while let Some(data) = body.data().await {
                received.extend_from_slice(&data?);
                if received.len() > PREFIX_BYTES || received == [0; PREFIX_BYTES] {
                    return Ok(Ok(Bytes::from(received).slice(PREFIX_BYTES..)));
                }
            }
            let trailers = body.trailers().await?.unwrap_or_default();
            Ok::<_, h2::Error>(Err(Status::from_header_map(&trailers).expect("a status")))
        };
        let answer = tokio::time::timeout(WAIT_TIMEOUT, exchange).await;
        answer.unwrap_or_else(|_| panic!("no answer to {method}")).unwrap_or_else(|error| panic!("{method}: {error}"))
    }
}

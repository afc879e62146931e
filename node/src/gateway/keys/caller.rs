//! The sender of one request: its login, and the gRPC calls made for it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use holdfast_base::memory::Reservation;
use holdfast_proto::BytesCodec;
use holdfast_proto::etcdserverpb::{AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse};
use holdfast_proto::metadata::{IDEMPOTENCY_KEY, REQUIRE_LEADER, TOKEN_FIELDS};
use holdfast_proto::reason::Reason;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Extensions, HeaderName, header};
use prost::Message;
use tonic::codec::Streaming;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request};

use super::invalid;
use super::request::header_text;
use crate::api::FromGateway;
use crate::gateway::Gateway;
use crate::gateway::call::{self, ClientTimeout, StreamPermit};
use crate::gateway::error::HttpError;
use crate::net;

const IDEMPOTENCY_HEADER: HeaderName = HeaderName::from_static("idempotency-key");

pub(super) struct KeyCaller {
    grpc: net::Handler,
    metadata: MetadataMap,
    /// The client's address.
    extensions: Extensions,
    timeout: ClientTimeout,
    memory: Reservation,
    _permit: StreamPermit,
}

impl KeyCaller {
    /// Exchanges a Basic login for a token. A bearer token is passed on.
    pub async fn log_in(gateway: &Gateway, parts: Parts) -> Result<Self, HttpError> {
        let Parts { method, headers, mut extensions, .. } = parts;
        let metadata = call::metadata(&headers)?;
        let timeout = ClientTimeout::of(&metadata);
        let permit = timeout.run(gateway.stream_limit.clone().acquire()).await?;
        extensions.insert(FromGateway);
        let memory = net::call_memory(&extensions);
        let mut caller = Self { grpc: gateway.grpc.clone(), metadata, extensions, timeout, memory, _permit: permit };
        if let Some(login) = basic_login(header_text(&headers, &header::AUTHORIZATION)?)? {
            TOKEN_FIELDS.into_iter().for_each(|name| drop(caller.metadata.remove(name)));
            match caller.call::<AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", &login).await {
                Ok(response) => caller.insert(TOKEN_FIELDS[0], &response.token)?,
                // So that clients can get their login before authentication is switched on.
                Err(error) if error.reason == Some(Reason::AuthNotEnabled) => {}
                Err(error) => return Err(error),
            }
        }
        if let Some(key) = header_text(&headers, &IDEMPOTENCY_HEADER)?.filter(|_| !method.is_safe()) {
            caller.insert(IDEMPOTENCY_KEY, key.trim_matches('"'))?;
        }
        Ok(caller)
    }

    fn insert(&mut self, name: &'static str, value: &str) -> Result<(), HttpError> {
        self.metadata.insert(name, value.parse().map_err(|_| invalid(format!("{name} is not ASCII")))?);
        Ok(())
    }

    /// Whether the caller has a token, and its calls fail unless that is valid.
    pub async fn has_checked_login(&self) -> Result<bool, HttpError> {
        // Behind an agent, etcd may skip a token that it cannot read, and use the agent's certificate.
        let token = self.metadata.get(TOKEN_FIELDS[0]).and_then(|token| token.to_str().ok());
        if token.is_none_or(|token| token.trim().is_empty()) {
            return Ok(false);
        }
        Ok(self.call::<AuthStatusResponse>("/etcdserverpb.Auth/AuthStatus", &AuthStatusRequest {}).await?.enabled)
    }

    pub async fn call<R: Message + Default>(&self, path: &'static str, request: &impl Message) -> Result<R, HttpError> {
        self.decode(self.call_encoded(path, request.encode_to_vec().into()).await?)
    }

    async fn call_encoded(&self, path: &'static str, request: Bytes) -> Result<Bytes, HttpError> {
        let mut client = self.client();
        let call = client.unary(self.request(request), PathAndQuery::from_static(path), BytesCodec);
        Ok(self.timeout.run(call).await?.into_inner())
    }

    /// Opens a stream with one request. It lasts until the result is dropped.
    pub async fn open(&self, path: &'static str, request: Bytes) -> Result<Streaming<Bytes>, HttpError> {
        let mut client = self.client();
        let mut requests = self.request(stream::iter([request]).chain(stream::pending()));
        // Otherwise a member that is cut off would keep the client, and send it nothing.
        requests.metadata_mut().insert(REQUIRE_LEADER, MetadataValue::from_static("true"));
        let call = client.streaming(requests, PathAndQuery::from_static(path), BytesCodec);
        Ok(self.timeout.run(call).await?.into_inner())
    }

    /// Counts the response and its text for the memory of the request.
    pub fn decode<R: Message + Default>(&self, response: Bytes) -> Result<R, HttpError> {
        self.memory.raise_to(2 * response.len());
        R::decode(response).map_err(|error| HttpError::new(Code::Internal, format!("holdfast: {error}")))
    }

    fn client(&self) -> tonic::client::Grpc<net::Handler> {
        tonic::client::Grpc::new(self.grpc.clone()).max_decoding_message_size(usize::MAX)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }
}

fn basic_login(authorization: Option<&str>) -> Result<Option<AuthenticateRequest>, HttpError> {
    let scheme = authorization.and_then(|text| text.split_once(' '));
    let Some((_, encoded)) = scheme.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic")) else { return Ok(None) };
    let text = BASE64.decode(encoded.trim()).ok().and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
    let (name, password) =
        text.split_once(':').ok_or_else(|| invalid("invalid Basic login: send user:password in UTF-8 and base64"))?;
    Ok(Some(AuthenticateRequest { name: name.to_owned(), password: password.to_owned() }))
}

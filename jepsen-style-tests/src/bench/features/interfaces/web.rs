//! The JSON gateway and `/kv`, over HTTP/1.1 connections that stay open.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use reqwest::RequestBuilder;
use serde_json::{Value, json};

use super::{Failure, grpc, unsupported};
use crate::bench::features::site::Site;
use crate::bench::features::table::Step;

pub struct Web {
    http: reqwest::Client,
    urls: Vec<String>,
    token: Option<String>,
}

impl Web {
    pub async fn open(site: &Site) -> Result<Self, Failure> {
        let mut http = reqwest::Client::builder().no_proxy();
        if let Some(tls) = site.security.tls() {
            http = http.tls_backend_preconfigured(tls.http_config()?);
        }
        let token = grpc::Stubs::open(&site.urls[..1], site.security).await?.token;
        let token = token.map(|token| token.to_str().map(str::to_owned)).transpose()?;
        Ok(Self { http: http.build()?, urls: site.urls.clone(), token })
    }

    /// Returns the number of keys that were read.
    pub async fn execute_as_json(&self, client: usize, step: Step) -> Result<usize, Failure> {
        let (method, body) = to_json(step)?;
        let request = self.http.post(format!("{}/v3/kv/{method}", self.url_of(client))).body(body.to_string());
        keys_in(&self.send(request).await?)
    }

    pub async fn execute_as_path(&self, client: usize, step: Step) -> Result<usize, Failure> {
        let url = |key: &str| format!("{}/kv/{key}", self.url_of(client));
        match step {
            Step::Read(read) if read.is_prefix => keys_in(&self.send(self.http.get(url(&read.key) + "?prefix")).await?),
            Step::Read(read) => Ok(usize::from(!self.send(self.http.get(url(&read.key))).await?.is_empty())),
            Step::Put(key, value) => self.send(self.http.put(url(&key)).body(value)).await.map(|_| 0),
            _ => unsupported(),
        }
    }

    fn url_of(&self, client: usize) -> &str {
        &self.urls[client % self.urls.len()]
    }

    async fn send(&self, mut request: RequestBuilder) -> Result<Bytes, Failure> {
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        Ok(request.send().await?.error_for_status()?.bytes().await?)
    }
}

/// The method, and the request.
fn to_json(step: Step) -> Result<(&'static str, Value), Failure> {
    Ok(match step {
        Step::Read(read) => {
            let range = grpc::range(read);
            let (key, range_end) = (BASE64.encode(range.key), BASE64.encode(range.range_end));
            ("range", json!({ "key": key, "range_end": range_end, "limit": range.limit }))
        }
        Step::Put(key, value) => ("put", json!({ "key": BASE64.encode(key), "value": BASE64.encode(value) })),
        Step::Txn(steps) => {
            let operation =
                |step| to_json(step).map(|(method, request)| json!({ format!("request_{method}"): request }));
            ("txn", json!({ "success": steps.into_iter().map(operation).collect::<Result<Vec<_>, _>>()? }))
        }
        _ => return unsupported(),
    })
}

/// Without parsing, which would take the cores from the servers.
fn keys_in(json: &[u8]) -> Result<usize, Failure> {
    Ok(str::from_utf8(json)?.matches("\"key\":").count())
}

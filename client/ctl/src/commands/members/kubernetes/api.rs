//! The Kubernetes API, with the service account of this pod. Objects are plain JSON.

use std::error::Error as _;
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Certificate, Method, StatusCode};
use serde_json::Value;

use crate::failure::Failure;

const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Api {
    http: reqwest::Client,
    server: String,
    pub(super) namespace: String,
}

fn account_file(name: &str) -> Result<String, Failure> {
    let path = format!("{ACCOUNT_DIR}/{name}");
    std::fs::read_to_string(&path).map_err(|error| Failure::file(&format!("cannot read {path}"), &error))
}

fn request_failed(error: reqwest::Error) -> Failure {
    let cause = std::iter::successors(error.source(), |&cause| cause.source()).last();
    Failure::error(format!("Kubernetes API failed: {error}{}", cause.map(|it| format!(": {it}")).unwrap_or_default()))
}

impl Api {
    pub(super) fn in_pod() -> Result<Self, Failure> {
        let [Ok(host), Ok(port)] = ["KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"].map(std::env::var) else {
            return Err(Failure::error("not in a pod: the Helm chart runs this command; see docs/start/helm.md"));
        };
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let authorities = Certificate::from_pem_bundle(account_file("ca.crt")?.as_bytes()).map_err(request_failed)?;
        let http = reqwest::Client::builder().tls_certs_only(authorities).no_proxy().timeout(REQUEST_TIMEOUT).build();
        let namespace = account_file("namespace")?;
        Ok(Self { http: http.map_err(request_failed)?, server: format!("https://{host}:{port}"), namespace })
    }

    /// The path of an object of the core API in this namespace.
    pub(super) fn path(&self, resource: &str, name: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}/{name}", self.namespace)
    }

    pub(super) async fn get(&self, path: &str) -> Result<Option<Value>, Failure> {
        match self.send(self.request(Method::GET, path)?).await? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            response => accepted(response).map(Some),
        }
    }

    /// Creates the object, or sets its fields. Unlike for a POST, a Role can allow that for single names.
    pub(super) async fn apply(&self, path: &str, object: &Value) -> Result<(), Failure> {
        let path = format!("{path}?fieldManager=holdfastctl&force=true");
        self.write(Method::PATCH, &path, "application/apply-patch+yaml", object).await
    }

    pub(super) async fn patch(&self, path: &str, fields: &Value) -> Result<(), Failure> {
        self.write(Method::PATCH, &format!("{path}?fieldManager=holdfastctl"), "application/merge-patch+json", fields)
            .await
    }

    pub(super) async fn post(&self, path: &str, object: &Value) -> Result<(), Failure> {
        self.write(Method::POST, path, "application/json", object).await
    }

    async fn write(&self, method: Method, path: &str, content_type: &str, body: &Value) -> Result<(), Failure> {
        let request = self.request(method, path)?.header(CONTENT_TYPE, content_type).body(body.to_string());
        accepted(self.send(request).await?).map(drop)
    }

    /// Reads the token each time, because the kubelet replaces it before it expires.
    fn request(&self, method: Method, path: &str) -> Result<reqwest::RequestBuilder, Failure> {
        Ok(self.http.request(method, format!("{}{path}", self.server)).bearer_auth(account_file("token")?))
    }

    async fn send(&self, request: reqwest::RequestBuilder) -> Result<(StatusCode, Value), Failure> {
        let response = request.send().await.map_err(request_failed)?;
        let (status, body) = (response.status(), response.bytes().await.map_err(request_failed)?);
        let invalid = |error| Failure::error(format!("Kubernetes API failed: {status}, invalid response: {error}"));
        Ok((status, serde_json::from_slice(&body).map_err(invalid)?))
    }
}

fn accepted((status, body): (StatusCode, Value)) -> Result<Value, Failure> {
    if status.is_success() {
        return Ok(body);
    }
    Err(Failure::error(format!("Kubernetes API failed: {status}: {}", text(&body["message"]))))
}

/// Empty if the field is missing.
pub(super) fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

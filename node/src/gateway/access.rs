//! CORS and the host whitelist.
//!
//! `--host-whitelist` prevents DNS rebinding (CVE-2018-5702): web pages can make a browser resolve their host name to
//! 127.0.0.1 and send requests to a local node.
//!
//! CORS headers only hide the answer from a page: browsers send a POST of `text/plain` without a preflight. So `--cors`
//! also rejects the requests of other origins, unless their method changes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use holdfast_base::rt;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};

const LOG_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowList {
    #[default]
    Everyone,
    Only(BTreeSet<String>),
}

impl AllowList {
    fn allows(&self, who: &str) -> bool {
        match self {
            AllowList::Everyone => true,
            AllowList::Only(names) => names.contains(who),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpAccess {
    /// CORS origins, such as `https://console.example.com`.
    pub origins: AllowList,
    /// Without ports.
    pub hosts: AllowList,
}

pub fn with_access_rules(http: Router, access: HttpAccess) -> Router {
    let rules = AccessRules { access, rejection_log_limit: rt::LogLimit::new(LOG_INTERVAL) };
    http.layer(middleware::from_fn_with_state(Arc::new(rules), check))
}

struct AccessRules {
    access: HttpAccess,
    rejection_log_limit: rt::LogLimit,
}

async fn check(State(rules): State<Arc<AccessRules>>, request: Request, next: Next) -> Response {
    let access = &rules.access;
    let host = host(&request);
    if !access.hosts.allows(&host) {
        if let Some(suppressed) = rules.rejection_log_limit.admit(rt::now()) {
            tracing::warn!(host, suppressed, doc = "docs/operate/status.md#curl-and-grpcurl", "host not whitelisted");
        }
        return (StatusCode::MISDIRECTED_REQUEST, unknown_host(&host)).into_response();
    }
    let origin = allowed_origin(&access.origins, request.headers());
    if origin.is_none() && !request.method().is_safe() && is_cross_origin(&request) {
        return (StatusCode::FORBIDDEN, "origin not allowed; add it to --cors of this member\n").into_response();
    }
    // CORS preflight.
    let mut response =
        if request.method() == Method::OPTIONS { StatusCode::OK.into_response() } else { next.run(request).await };
    if let Some(origin) = origin {
        let headers = response.headers_mut();
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let allowed = HeaderValue::from_static("accept, content-type, authorization");
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, allowed);
    }
    response
}

fn allowed_origin(origins: &AllowList, headers: &HeaderMap) -> Option<HeaderValue> {
    match origins {
        AllowList::Everyone => Some(HeaderValue::from_static("*")),
        AllowList::Only(_) => {
            let origin = headers.get(header::ORIGIN)?;
            origin.to_str().is_ok_and(|text| origins.allows(text)).then(|| origin.clone())
        }
    }
}

/// Whether a page sent the request that this member has not served. Other clients send no origin.
fn is_cross_origin(request: &Request) -> bool {
    let Some(origin) = request.headers().get(header::ORIGIN) else { return false };
    // Also right behind a proxy that replaces the host. Browsers send it only over TLS and to localhost.
    if let Some(site) = request.headers().get("sec-fetch-site") {
        return site != "same-origin";
    }
    origin.to_str().ok().and_then(|origin| origin.split_once("://")).is_none_or(|(_, it)| it != authority(request))
}

fn authority(request: &Request) -> &str {
    let named = request.uri().authority().map(http::uri::Authority::as_str);
    named.or_else(|| request.headers().get(header::HOST)?.to_str().ok()).unwrap_or_default()
}

/// Without the port.
fn host(request: &Request) -> String {
    let named = authority(request);
    let host = match named.rsplit_once(':') {
        // A bare IPv6 address has colons; with a port it is in brackets.
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) && !is_bare_ipv6(named) => host,
        _ => named,
    };
    host.trim_start_matches('[').trim_end_matches(']').to_owned()
}

fn is_bare_ipv6(named: &str) -> bool {
    named.parse::<std::net::Ipv6Addr>().is_ok()
}

fn unknown_host(host: &str) -> String {
    format!(
        "host not whitelisted: {host:?}; use a known host name, or start this member with \
         --host-whitelist={host}.\nThe list protects against DNS rebinding (CVE-2018-5702).\n"
    )
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::routing::get;
    use tower::ServiceExt;

    use super::*;

    fn only(names: &[&str]) -> AllowList {
        AllowList::Only(names.iter().map(|name| (*name).to_owned()).collect())
    }

    async fn send_request(access: HttpAccess, method: Method, headers: &[(&str, &str)]) -> Response {
        let routes = with_access_rules(Router::new().route("/x", get(|| async { "here" })), access);
        let mut request = Request::builder().method(method).uri("/x");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        routes.oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
    }

    fn cors(response: &Response) -> Option<&str> {
        response.headers().get("access-control-allow-origin").map(|value| value.to_str().unwrap())
    }

    #[tokio::test]
    async fn all_origins_are_allowed_by_default() {
        let response = send_request(HttpAccess::default(), Method::GET, &[]).await;
        assert_eq!((response.status().as_u16(), cors(&response)), (200, Some("*")));
        let preflight = send_request(HttpAccess::default(), Method::OPTIONS, &[]).await;
        assert_eq!((preflight.status().as_u16(), cors(&preflight)), (200, Some("*")));
        let methods = preflight.headers().get("access-control-allow-methods").unwrap();
        assert_eq!(methods, "POST, GET, OPTIONS, PUT, DELETE");
    }

    #[tokio::test]
    async fn only_listed_origins_are_allowed() {
        let access = HttpAccess { origins: only(&["https://a.b"]), ..HttpAccess::default() };
        let good = send_request(access.clone(), Method::GET, &[("origin", "https://a.b")]).await;
        assert_eq!(cors(&good), Some("https://a.b"));
        for headers in [&[("origin", "https://c.d")][..], &[]] {
            let other = send_request(access.clone(), Method::GET, headers).await;
            assert_eq!((other.status().as_u16(), cors(&other)), (200, None), "the browser keeps the answer to itself");
        }
    }

    #[tokio::test]
    async fn unlisted_hosts_are_rejected() {
        let access = HttpAccess { hosts: only(&["localhost", "::1"]), ..HttpAccess::default() };
        for host in ["localhost", "localhost:2379", "[::1]:2379", "::1"] {
            assert_eq!(send_request(access.clone(), Method::GET, &[("host", host)]).await.status(), 200, "{host}");
        }
        for host in ["evil.example:2379", "127.0.0.1", ""] {
            assert_eq!(send_request(access.clone(), Method::GET, &[("host", host)]).await.status(), 421, "{host}");
        }
    }
}

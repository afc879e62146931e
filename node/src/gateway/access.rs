//! Keeps web pages from using a member through a browser that reaches it.
//!
//! ```text
//!   a page of another origin sends a request    403, unless it only reads, and then the browser hides the answer
//!   a page resolves its own name to a member    421, unless the name is the member's (DNS rebinding, CVE-2018-5702)
//! ```
//!
//! CORS headers alone are not enough: browsers send a POST of `text/plain` without a preflight. [`PageRules`] guards
//! every port from the start, and affects only browsers. [`with_access_rules`] adds the CORS headers, and applies an
//! explicit `--host-whitelist` to all HTTP clients, as etcd does.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use holdfast_base::rt;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};

use crate::net;

const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// What an allowed origin may send to `/kv`.
const HEADERS_FOR_KEYS: &str =
    "accept, content-type, authorization, if-match, if-none-match, idempotency-key, last-event-id";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowList {
    /// Only this member's own origin or names, for browsers.
    #[default]
    Unset,
    Everyone,
    Only(BTreeSet<String>),
}

impl AllowList {
    fn lists(&self, who: &str) -> bool {
        match self {
            AllowList::Unset => false,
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

/// Cheap to clone.
#[derive(Clone)]
pub struct PageRules {
    rules: Arc<AccessRules>,
    /// Of the advertised URLs, in lower case.
    own_hosts: Arc<[String]>,
}

impl PageRules {
    pub fn new(access: &HttpAccess, advertised_urls: &[String]) -> Self {
        let host_of = |url: &String| Some(url.parse::<http::Uri>().ok()?.host()?.to_ascii_lowercase());
        let own_hosts = advertised_urls.iter().filter_map(host_of).collect();
        Self { rules: AccessRules::new(access.clone()), own_hosts }
    }

    pub fn guard(&self, routes: net::Handler) -> net::Handler {
        let rules = self.clone();
        net::Handler::new(move |request| match rules.rejection(&request) {
            Some(rejection) => Box::pin(std::future::ready(Ok(rejection.map(tonic::body::Body::new)))),
            None => routes.handle(request),
        })
    }

    fn rejection<B>(&self, request: &Request<B>) -> Option<Response> {
        let (headers, access) = (request.headers(), &self.rules.access);
        // Browsers send gRPC only after a preflight and over TLS. A call that is passed on has its client's headers.
        let is_grpc = request.version() == http::Version::HTTP_2 && net::is_grpc(headers);
        if is_grpc || !is_from_browser(headers) || allowed_origin(&access.origins, headers).is_some() {
            return None;
        }
        // The handshake of a WebSocket is a GET, and CORS does not hide its answers.
        let only_reads = request.method().is_safe() && !headers.contains_key(header::UPGRADE);
        if !only_reads && is_cross_origin(request) {
            return Some(
                (StatusCode::FORBIDDEN, "origin not allowed; add it to --cors of this server\n").into_response(),
            );
        }
        self.unknown_host(request).map(|host| self.reject_host(&host))
    }

    /// The name that the request was sent to, if a page may have rebound it to this server.
    pub(super) fn unknown_host<B>(&self, request: &Request<B>) -> Option<String> {
        // With TLS the browser has checked the name against the certificate.
        let has_tls = request.uri().scheme() == Some(&http::uri::Scheme::HTTPS);
        let host = host(request);
        let is_own = has_tls || cannot_be_rebound(&host) || self.own_hosts.contains(&host);
        (!is_own && !self.rules.access.hosts.lists(&host)).then_some(host)
    }

    pub(super) fn reject_host(&self, host: &str) -> Response {
        self.rules.reject_host(host)
    }
}

/// A page cannot remove the origin from a POST. A GET to its own origin has none, but all browsers name Gecko.
fn is_from_browser(headers: &HeaderMap) -> bool {
    let names_gecko = |agent: &HeaderValue| agent.as_bytes().windows(5).any(|word| word == b"Gecko");
    headers.contains_key(header::ORIGIN) || headers.get(header::USER_AGENT).is_some_and(names_gecko)
}

/// Browsers query no name server for these.
fn cannot_be_rebound(host: &str) -> bool {
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok()
}

pub fn with_access_rules(http: Router, access: HttpAccess) -> Router {
    http.layer(middleware::from_fn_with_state(AccessRules::new(access), check))
}

struct AccessRules {
    access: HttpAccess,
    rejection_log_limit: rt::LogLimit,
}

impl AccessRules {
    fn new(access: HttpAccess) -> Arc<Self> {
        Arc::new(Self { access, rejection_log_limit: rt::LogLimit::new(LOG_INTERVAL) })
    }

    fn reject_host(&self, host: &str) -> Response {
        if let Some(suppressed) = self.rejection_log_limit.admit(rt::now()) {
            tracing::warn!(host, suppressed, doc = "docs/operate/status.md#web-pages", "host not whitelisted");
        }
        let text = format!(
            "host not whitelisted: {host:?}; use a known host name, or start this server with \
             --host-whitelist={host}, followed by all other names and addresses that HTTP clients use.\n\
             The list protects against DNS rebinding (CVE-2018-5702).\n"
        );
        (StatusCode::MISDIRECTED_REQUEST, text).into_response()
    }
}

async fn check(State(rules): State<Arc<AccessRules>>, request: Request, next: Next) -> Response {
    let access = &rules.access;
    let host = host(&request);
    if access.hosts != AllowList::Unset && !access.hosts.lists(&host) {
        return rules.reject_host(&host);
    }
    let origin = allowed_origin(&access.origins, request.headers());
    let is_for_keys = super::has_key_in(request.uri().path());
    // CORS preflight.
    let mut response =
        if request.method() == Method::OPTIONS { StatusCode::OK.into_response() } else { next.run(request).await };
    if let Some(origin) = origin {
        let headers = response.headers_mut();
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let allowed = if is_for_keys { HEADERS_FOR_KEYS } else { "accept, content-type, authorization" };
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(allowed));
        headers.extend(is_for_keys.then(|| (header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("etag"))));
    }
    response
}

fn allowed_origin(origins: &AllowList, headers: &HeaderMap) -> Option<HeaderValue> {
    match origins {
        AllowList::Everyone => Some(HeaderValue::from_static("*")),
        AllowList::Unset | AllowList::Only(_) => {
            let origin = headers.get(header::ORIGIN)?;
            origin.to_str().is_ok_and(|text| origins.lists(text)).then(|| origin.clone())
        }
    }
}

/// Whether a page sent the request that this member has not served. Other clients send no origin.
fn is_cross_origin<B>(request: &Request<B>) -> bool {
    let Some(origin) = request.headers().get(header::ORIGIN) else { return false };
    // Also right behind a proxy that replaces the host. Browsers send it only over TLS and to localhost.
    if let Some(site) = request.headers().get("sec-fetch-site") {
        return site != "same-origin";
    }
    origin.to_str().ok().and_then(|origin| origin.split_once("://")).is_none_or(|(_, it)| it != authority(request))
}

fn authority<B>(request: &Request<B>) -> &str {
    let named = request.uri().authority().map(http::uri::Authority::as_str);
    named.or_else(|| request.headers().get(header::HOST)?.to_str().ok()).unwrap_or_default()
}

/// Without the port, in lower case.
fn host<B>(request: &Request<B>) -> String {
    let named = authority(request);
    let host = match named.rsplit_once(':') {
        // A bare IPv6 address has colons; with a port it is in brackets.
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) && !is_bare_ipv6(named) => host,
        _ => named,
    };
    host.trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase()
}

fn is_bare_ipv6(named: &str) -> bool {
    named.parse::<std::net::Ipv6Addr>().is_ok()
}

#[cfg(test)]
mod tests {
    use axum::routing::any;
    use tonic::body::Body;

    use super::*;

    fn only(names: &[&str]) -> AllowList {
        AllowList::Only(names.iter().map(|name| (*name).to_owned()).collect())
    }

    async fn send_request(access: HttpAccess, method: Method, headers: &[(&str, &str)]) -> Response {
        let pages = PageRules::new(&access, &["http://N1.example:2379".to_owned()]);
        let routes = pages.guard(with_access_rules(Router::new().route("/x", any(|| async { "here" })), access).into());
        let mut request = Request::builder().method(method).uri("/x");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        routes.handle(request.body(Body::empty()).unwrap()).await.into_response()
    }

    fn cors(response: &Response) -> Option<&str> {
        response.headers().get("access-control-allow-origin").map(|value| value.to_str().unwrap())
    }

    #[tokio::test]
    async fn by_default_only_the_own_pages_and_other_programs_are_served() {
        const FIREFOX: (&str, &str) = ("user-agent", "Mozilla/5.0 (X11; rv:140.0) Gecko/20100101 Firefox/140.0");
        let (get, post) = (&Method::GET, &Method::POST);
        let cases: [(_, &[(&str, &str)], _); 12] = [
            (post, &[("host", "any.example")], 200),
            (post, &[("host", "any.example"), ("user-agent", "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.5")], 200),
            (post, &[("host", "localhost:1"), ("origin", "http://localhost:1")], 200),
            (post, &[("host", "[::1]:1"), ("origin", "http://[::1]:1")], 200),
            (post, &[("host", "n1.example:1"), ("origin", "http://n1.example:1")], 200),
            (post, &[("host", "localhost:1"), ("origin", "http://localhost:2")], 403),
            (post, &[("host", "localhost:1"), ("origin", "null")], 403),
            (get, &[("host", "localhost:1"), ("origin", "http://other.example"), ("upgrade", "websocket")], 403),
            (get, &[("host", "localhost:1"), ("origin", "http://other.example")], 200),
            (&Method::OPTIONS, &[("host", "localhost:1"), ("origin", "http://other.example")], 200),
            (post, &[("host", "rebound.example:1"), ("origin", "http://rebound.example:1")], 421),
            (get, &[("host", "rebound.example:1"), FIREFOX], 421),
        ];
        for (method, headers, status) in cases {
            let response = send_request(HttpAccess::default(), method.clone(), headers).await;
            assert_eq!((response.status().as_u16(), cors(&response)), (status, None), "{method} {headers:?}");
        }
        let listed = HttpAccess { hosts: only(&["db.example"]), ..HttpAccess::default() };
        assert_eq!(send_request(listed, Method::GET, &[("host", "db.example"), FIREFOX]).await.status(), 200);
    }

    #[tokio::test]
    async fn star_allows_all_origins() {
        let access = HttpAccess { origins: AllowList::Everyone, ..HttpAccess::default() };
        let response = send_request(access.clone(), Method::POST, &[("origin", "https://a.b")]).await;
        assert_eq!((response.status().as_u16(), cors(&response)), (200, Some("*")));
        let preflight = send_request(access, Method::OPTIONS, &[]).await;
        assert_eq!((preflight.status().as_u16(), cors(&preflight)), (200, Some("*")));
        let methods = preflight.headers().get("access-control-allow-methods").unwrap();
        assert_eq!(methods, "POST, GET, OPTIONS, PUT, DELETE");
    }

    #[tokio::test]
    async fn only_listed_origins_are_allowed() {
        let access = HttpAccess { origins: only(&["https://a.b"]), ..HttpAccess::default() };
        let good = send_request(access.clone(), Method::GET, &[("origin", "https://a.b")]).await;
        assert_eq!(cors(&good), Some("https://a.b"));
        for headers in [&[("origin", "https://c.d"), ("host", "localhost")][..], &[]] {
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

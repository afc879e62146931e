//! What one member of etcd shows over HTTP: its command line, some metrics, and the keys of the v2 API.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_client::Tls;
use reqwest::StatusCode;
use serde_json::Value;

const PAGE_BYTES_MAX: usize = 16 << 20;

/// `None` is unknown. A proxy or `--listen-client-http-urls` may hide every page.
#[derive(Debug, Default)]
pub(super) struct Pages {
    /// Without their dashes. etcd does not show those from its environment or from a file.
    pub(super) flags: Option<BTreeMap<String, String>>,
    pub(super) quota_bytes: Option<u64>,
    pub(super) compact_revision: Option<i64>,
    pub(super) v2: Option<V2Api>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum V2Api {
    Off,
    Empty,
    HasKeys,
}

impl Pages {
    pub(super) async fn read(endpoint: &str, tls: &Tls, timeout: Duration) -> Self {
        let Some(http) = http_client(endpoint, tls, timeout) else { return Self::default() };
        let page = async |path| get(&http, format!("{endpoint}{path}")).await;
        let (vars, metrics, v2) = futures::join!(page("/debug/vars"), page("/metrics"), page("/v2/keys"));
        let body = |page: Option<(StatusCode, String)>| page.filter(|page| page.0.is_success()).map(|page| page.1);
        let (vars, metrics) = (body(vars), body(metrics));
        let gauge = |name: &str| {
            let mut lines = metrics.as_deref()?.lines();
            lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<f64>().ok())
        };
        let v2 = v2.and_then(|(status, body)| match status {
            // A port that serves only gRPC has no metrics either.
            StatusCode::NOT_FOUND if metrics.is_some() => Some(V2Api::Off),
            StatusCode::OK => {
                let root = serde_json::from_str::<Value>(&body).ok()?;
                Some(if root.get("node")?.get("nodes").is_some() { V2Api::HasKeys } else { V2Api::Empty })
            }
            _ => None,
        });
        Self {
            flags: vars.as_deref().and_then(parse_flags),
            quota_bytes: gauge("etcd_server_quota_backend_bytes").map(|bytes| bytes as u64),
            compact_revision: gauge("etcd_debugging_mvcc_compact_revision").map(|revision| revision as i64),
            v2,
        }
    }

    pub(super) fn flag(&self, name: &str) -> Option<&str> {
        self.flags.as_ref()?.get(name).map(String::as_str)
    }
}

fn http_client(endpoint: &str, tls: &Tls, timeout: Duration) -> Option<reqwest::Client> {
    // Without TLS nothing is verified, and the machine may have no CAs to load.
    let tls = if endpoint.starts_with("https:") { tls.clone() } else { Tls::new().insecure_skip_verify() };
    let builder = reqwest::Client::builder().tls_backend_preconfigured(tls.http_config().ok()?);
    builder.no_proxy().redirect(reqwest::redirect::Policy::none()).timeout(timeout).build().ok()
}

async fn get(http: &reqwest::Client, url: String) -> Option<(StatusCode, String)> {
    let (mut response, mut body) = (http.get(url).send().await.ok()?, Vec::new());
    while let Some(chunk) = response.chunk().await.ok()? {
        body.extend_from_slice(&chunk);
        if body.len() > PAGE_BYTES_MAX {
            return None;
        }
    }
    Some((response.status(), String::from_utf8(body).ok()?))
}

/// The flags in the page `/debug/vars`. With a configuration file, etcd ignores them.
pub(super) fn parse_flags(page: &str) -> Option<BTreeMap<String, String>> {
    let vars = serde_json::from_str::<Value>(page).ok()?;
    let mut words = vars.get("cmdline")?.as_array()?.iter().skip(1).filter_map(Value::as_str).peekable();
    let mut flags = BTreeMap::new();
    while let Some(word) = words.next() {
        let word = word.trim_start_matches('-');
        let (name, value) = word
            .split_once('=')
            .unwrap_or_else(|| (word, words.next_if(|next| !next.starts_with('-')).unwrap_or("true")));
        flags.insert(name.to_owned(), value.to_owned());
    }
    (!flags.contains_key("config-file")).then_some(flags)
}

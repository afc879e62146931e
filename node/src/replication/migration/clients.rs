//! Looks for other clients in the metrics of the source's members, because etcd does not list them.

use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_proto::metadata::MIGRATION_API_VERSION;
use holdfast_proto::v1::SourceClients;

use super::source::Source;
use super::{MigrationError, Migrator};
use crate::net;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default, PartialEq)]
struct Sample {
    /// Without those of this cluster.
    calls: f64,
    watch_streams: f64,
    keep_alive_streams: f64,
}

impl Migrator {
    pub async fn look_for_clients(&self) -> Result<Vec<SourceClients>, MigrationError> {
        let row = self.row();
        if !row.has_login() || !row.prefix().is_empty() {
            return Ok(Vec::new());
        }
        let source = self.source().await?;
        let mut found = join_all(source.settings.endpoints.iter().map(|endpoint| look_at(&source, endpoint))).await;
        // Only now, because the leader may have just opened its watch.
        let own = self.row().progress.filter(|_| row.phase().is_following()).unwrap_or_default().watched_endpoint;
        if let Some(member) = found.iter_mut().find(|member| member.endpoint == own) {
            member.watch_streams = member.watch_streams.saturating_sub(1);
        }
        Ok(found)
    }
}

async fn look_at(source: &Source, endpoint: &str) -> SourceClients {
    let url = format!("{}/metrics", endpoint.trim_end_matches('/'));
    let sample = async || parse(&net::get_page(&url, &source.dialer).await?);
    let signs = async {
        let first = sample().await?;
        rt::sleep(SAMPLE_INTERVAL).await;
        let second = sample().await?;
        // This cluster's streams for renewals are short.
        Ok(SourceClients {
            calls_per_s: (second.calls - first.calls) as u64,
            watch_streams: second.watch_streams.min(first.watch_streams) as u64,
            keep_alive_streams: second.keep_alive_streams.min(first.keep_alive_streams) as u64,
            ..SourceClients::default()
        })
    };
    let signs = signs.await.unwrap_or_else(|error| SourceClients { error, ..SourceClients::default() });
    SourceClients { endpoint: endpoint.to_owned(), ..signs }
}

fn parse(page: &str) -> Result<Sample, String> {
    let (mut sample, mut has_calls) = (Sample::default(), false);
    let own_label = format!("client_api_version=\"{MIGRATION_API_VERSION}\"");
    for line in page.lines() {
        let Some(((name, labels), value)) = line
            .rsplit_once(' ')
            .and_then(|(series, value)| Some((series.split_once('{')?, value.parse::<f64>().ok()?)))
        else {
            continue;
        };
        let opened = match name {
            "etcd_server_client_requests_total" => {
                has_calls = true;
                sample.calls += if labels.contains(&own_label) { 0.0 } else { value };
                continue;
            }
            "grpc_server_started_total" => value,
            "grpc_server_handled_total" => -value,
            _ => continue,
        };
        if labels.contains("grpc_method=\"Watch\"") {
            sample.watch_streams += opened;
        } else if labels.contains("grpc_method=\"LeaseKeepAlive\"") {
            sample.keep_alive_streams += opened;
        }
    }
    // Each member has at least the calls of this cluster.
    if has_calls { Ok(sample) } else { Err("its metrics do not count the calls of clients".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_calls_and_closed_streams_are_no_signs_of_clients() {
        let page = r#"# TYPE etcd_server_client_requests_total counter
etcd_server_client_requests_total{client_api_version="3.5",type="unary"} 1e+06
etcd_server_client_requests_total{client_api_version="holdfast",type="unary"} 70
grpc_server_started_total{grpc_method="Watch",grpc_type="bidi_stream"} 9
grpc_server_handled_total{grpc_code="Canceled",grpc_method="Watch"} 4
grpc_server_handled_total{grpc_code="OK",grpc_method="Watch"} 3
grpc_server_started_total{grpc_method="LeaseKeepAlive"} 1
grpc_server_started_total{grpc_method="Range"} 50"#;
        assert_eq!(parse(page), Ok(Sample { calls: 1e6, watch_streams: 2.0, keep_alive_streams: 1.0 }));
        assert!(parse("<html>").is_err());
    }
}

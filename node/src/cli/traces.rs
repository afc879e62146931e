//! Exports spans to an OpenTelemetry collector. A bounded queue drops them while the collector is slow or away.
//!
//! The standard `OTEL_*` variables apply to all that no flag sets. The SDK reads most of them.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_base::rt;
use holdfast_node::config::{TraceConfig, traces_endpoint};
use holdfast_node::node::settings::Settings;
use opentelemetry::{KeyValue, global};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanData};

/// Logs when exports begin to fail, and when they work again.
#[derive(Debug)]
struct Reporting {
    exporter: SpanExporter,
    is_failing: AtomicBool,
}

impl opentelemetry_sdk::trace::SpanExporter for Reporting {
    async fn export(&self, spans: Vec<SpanData>) -> OTelSdkResult {
        let result = self.exporter.export(spans).await;
        match (self.is_failing.swap(result.is_err(), Ordering::Relaxed), &result) {
            (false, Err(error)) => {
                tracing::warn!(%error, doc = "docs/operate/monitoring.md#traces", "trace export failed");
            }
            (true, Ok(())) => tracing::info!("trace export resumed"),
            _ => {}
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

/// An empty variable counts as unset.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The collector's URL. `None` if traces are off.
fn endpoint(flag: Option<&str>, variable: impl Fn(&str) -> Option<String>) -> Result<Option<String>, String> {
    if let Some(url) = flag {
        return Ok((!url.is_empty()).then(|| url.to_owned()));
    }
    let of_exporter = |name: &str| {
        let for_traces = variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"));
        for_traces.or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
    };
    let is_disabled = variable("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let is_otlp = variable("OTEL_TRACES_EXPORTER").is_none_or(|names| names.split(',').any(|it| it.trim() == "otlp"));
    let Some(url) = of_exporter("ENDPOINT").filter(|_| is_otlp && !is_disabled) else { return Ok(None) };
    match of_exporter("PROTOCOL").filter(|protocol| protocol != "grpc") {
        Some(protocol) => Err(format!("OTLP protocol not supported: {protocol}; use grpc, and the port for that")),
        // Without the value, which may have a password.
        None => traces_endpoint(&url).map(Some).map_err(|it| format!("OTEL_EXPORTER_OTLP_ENDPOINT: expected {it}")),
    }
}

/// Later attributes replace earlier ones.
fn resource(settings: &Settings) -> Resource {
    let defaults = [
        KeyValue::new("service.name", "holdfast"),
        KeyValue::new("service.instance.id", settings.name.clone()),
        KeyValue::new("service.version", holdfast_node::api::HOLDFAST_VERSION),
        KeyValue::new("cloud.availability_zone", settings.zone.clone()),
    ];
    let name = variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name));
    Resource::builder()
        .with_attributes(defaults)
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(name)
        .build()
}

/// `None` if traces are off. Call it inside the runtime, which then drives the connection.
pub fn install(config: &TraceConfig, settings: &Settings) -> Result<Option<rt::Tracer>, String> {
    let Some(url) = endpoint(config.endpoint.as_deref(), variable)? else { return Ok(None) };
    let exporter =
        SpanExporter::builder().with_tonic().with_endpoint(url).build().map_err(|error| error.to_string())?;
    let mut provider = SdkTracerProvider::builder()
        .with_batch_exporter(Reporting { exporter, is_failing: false.into() })
        .with_resource(resource(settings));
    if config.sampled_per_million > 0 || variable("OTEL_TRACES_SAMPLER").is_none() {
        // The client's decision comes first, so that its traces are complete.
        let ratio = Sampler::TraceIdRatioBased(config.sampled_per_million as f64 / 1e6);
        provider = provider.with_sampler(Sampler::ParentBased(Box::new(ratio)));
    }
    global::set_tracer_provider(provider.build());
    global::set_text_map_propagator(TraceContextPropagator::new());
    Ok(Some(rt::Tracer::global()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_comes_before_the_variables() {
        let chosen = |flag, more: &str| {
            let all = format!("{more} OTEL_EXPORTER_OTLP_ENDPOINT=http://all:1");
            endpoint(flag, |name| all.split(' ').find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.into())))
        };
        for (flag, more, expected) in [
            (None, "", Some("http://all:1")),
            (None, "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=http://traces:1", Some("http://traces:1")),
            (None, "OTEL_SDK_DISABLED=TRUE", None),
            (None, "OTEL_TRACES_EXPORTER=none", None),
            (Some(""), "", None),
            (Some("flag"), "OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf", Some("flag")),
        ] {
            assert_eq!(chosen(flag, more).unwrap().as_deref(), expected, "{flag:?} {more}");
        }
        assert!(chosen(None, "OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf").unwrap_err().contains("use grpc"));
        let error = chosen(None, "OTEL_EXPORTER_OTLP_ENDPOINT=http://user:secret@host:1").unwrap_err();
        assert!(error.contains("expected http://host:port") && !error.contains("secret"), "{error}");
        assert_eq!(endpoint(None, |_| None), Ok(None));
    }
}

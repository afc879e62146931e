//! Exports spans to an OpenTelemetry collector. A bounded queue drops them while the collector is slow or away.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_base::rt;
use holdfast_node::config::TraceConfig;
use holdfast_node::node::settings::Settings;
use opentelemetry::{KeyValue, global};
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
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

/// Call it inside the runtime, which then drives the connection.
pub fn install(config: &TraceConfig, settings: &Settings) -> Result<rt::Tracer, ExporterBuildError> {
    let exporter = SpanExporter::builder().with_tonic().with_endpoint(&config.endpoint).build()?;
    let attributes = [
        KeyValue::new("service.instance.id", settings.name.clone()),
        KeyValue::new("service.version", holdfast_node::api::HOLDFAST_VERSION),
        KeyValue::new("cloud.availability_zone", settings.zone.clone()),
    ];
    let resource = Resource::builder().with_service_name("holdfast").with_attributes(attributes).build();
    // The client's decision comes first, so that its traces are complete.
    let sampler = Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(config.sampled_per_million as f64 / 1e6)));
    let provider = SdkTracerProvider::builder()
        .with_batch_exporter(Reporting { exporter, is_failing: false.into() })
        .with_sampler(sampler);
    global::set_tracer_provider(provider.with_resource(resource).build());
    global::set_text_map_propagator(TraceContextPropagator::new());
    Ok(rt::Tracer::global())
}

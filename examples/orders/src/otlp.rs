//! Exporting traces with OpenTelemetry, over OTLP/HTTP.
//!
//! [`OpenTelemetry`] is all that Duractor needs. The rest is the usual setup of an exporter and of
//! a span for each HTTP request.

use std::env::var_os;

use axum::{
    extract::{MatchedPath, Request},
    middleware::Next,
    response::Response,
};
use duractor::{TraceContext, entities::Tracer};
use opentelemetry::{
    Context,
    trace::{SpanContext, Status, TraceContextExt, TraceFlags, TracerProvider},
};
use opentelemetry_otlp::{ExporterBuildError, SpanExporter};
use opentelemetry_sdk::{
    Resource, runtime,
    trace::{SdkTracerProvider, span_processor_with_async_runtime::BatchSpanProcessor},
};
use tracing::{Instrument, Level, Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::{Layer, filter::Targets, registry::LookupSpan};

use crate::headers::trace_context;

/// Connects Duractor's commands to the spans of `tracing-opentelemetry`.
pub struct OpenTelemetry;

impl Tracer for OpenTelemetry {
    fn context(&self, span: &Span) -> Option<TraceContext> {
        let span = span.context().span().span_context().clone();
        let trace_id = u128::from_be_bytes(span.trace_id().to_bytes());
        let span_id = u64::from_be_bytes(span.span_id().to_bytes());
        let trace = TraceContext::new(trace_id, span_id, span.is_sampled())?;
        Some(trace.with_state(&span.trace_state().header()))
    }

    fn set_parent(&self, span: &Span, parent: &TraceContext) {
        let parent = SpanContext::new(
            parent.trace_id().into(),
            parent.span_id().into(),
            TraceFlags::default().with_sampled(parent.is_sampled()),
            true,
            parent.tracestate().parse().unwrap_or_default(),
        );
        // This fails if the span is not exported.
        let _ = span.set_parent(Context::new().with_remote_span_context(parent));
    }
}

/// The exporter of spans. Dropping it blocks until the remaining ones have been sent, so drop it
/// at the end of `main`.
pub struct Export(SdkTracerProvider);

impl Export {
    /// Starts exporting if `OTEL_EXPORTER_OTLP_ENDPOINT` or `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT`
    /// is set. The other standard `OTEL_*` variables apply too.
    pub fn from_environment() -> Result<Option<Self>, ExporterBuildError> {
        let is_set = |name| var_os(name).is_some_and(|value| !value.is_empty());
        if !is_set("OTEL_EXPORTER_OTLP_ENDPOINT") && !is_set("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") {
            return Ok(None);
        }
        let exporter = SpanExporter::builder().with_http().build()?;
        // The default processor has no Tokio runtime, which hyper needs.
        let batches = BatchSpanProcessor::builder(exporter, runtime::Tokio).build();
        let resource = match is_set("OTEL_SERVICE_NAME") {
            true => Resource::builder(),
            false => Resource::builder().with_service_name("orders"),
        };
        let provider = SdkTracerProvider::builder().with_span_processor(batches);
        Ok(Some(Self(provider.with_resource(resource.build()).build())))
    }

    /// Returns the layer that exports the spans of this service and of its commands.
    pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>(&self) -> impl Layer<S> + use<S> {
        let targets = [("orders", Level::INFO), ("duractor::trace", Level::INFO)];
        let layer = tracing_opentelemetry::layer().with_tracer(self.0.tracer("orders"));
        layer.with_filter(Targets::new().with_targets(targets))
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown() {
            tracing::warn!(%error, "cannot export the last spans");
        }
    }
}

/// Handles a request in a span that continues the caller's trace, or starts one.
pub async fn trace_request(route: MatchedPath, mut request: Request, next: Next) -> Response {
    if ["/alive", "/health"].contains(&route.as_str()) {
        return next.run(request).await;
    }
    let name = format!("{} {}", request.method(), route.as_str());
    let span = tracing::info_span!("request", otel.name = name, otel.kind = "server");
    if let Some(parent) = trace_context(request.headers()) {
        OpenTelemetry.set_parent(&span, &parent);
    }
    if OpenTelemetry.context(&span).is_some() {
        // Without the header, commands take the context of the current span.
        request.headers_mut().remove("traceparent");
    }
    let response = next.run(request).instrument(span.clone()).await;
    span.set_attribute("http.response.status_code", i64::from(response.status().as_u16()));
    if response.status().is_server_error() {
        span.set_status(Status::error(""));
    }
    response
}

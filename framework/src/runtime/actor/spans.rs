//! The spans of commands and of attempts of calls that have a trace context.

use std::panic::{AssertUnwindSafe, catch_unwind};

use duractor_journal::EntityId;
use tracing::{Id, Span, field::Empty};

use crate::entity::{
    erased_effect::{Envelope, panic_text},
    metadata::Metadata,
    trace::{TraceContext, Tracer},
};

/// Starts a command's span, and returns it with metadata that refers to it. Returns `None` if the
/// command has no trace context or the span is disabled. Logs show it inside `outer`.
pub(super) fn command(
    tracer: &dyn Tracer,
    entity: &EntityId,
    envelope: &dyn Envelope,
    outer: &Span,
) -> Option<(Span, Metadata)> {
    let metadata = &envelope.options().metadata;
    let name = (entity.kind(), envelope.handler_name());
    let (span, own) = begin(tracer, metadata.trace()?, entity, name, outer.id())?;
    Some((span, metadata.clone().with_trace(own)))
}

/// Starts the span of an attempt, unless its call has no trace context or the span is disabled.
pub(crate) fn attempt(
    tracer: &dyn Tracer,
    entity: &EntityId,
    metadata: &Metadata,
    (activity, number): (&str, u32),
) -> Option<Span> {
    let (span, _) = begin(tracer, metadata.trace()?, entity, ("activity", activity), None)?;
    span.record("attempt", number);
    Some(span)
}

/// Marks the span of an attempt as failed.
pub(crate) fn fail(span: &Span, error: &str) {
    span.record("otel.status_code", "error").record("error", error);
}

/// Starts a child of `parent`, and returns it with the context that its own children get.
fn begin(
    tracer: &dyn Tracer,
    parent: TraceContext,
    entity: &EntityId,
    (kind, name): (&str, &str),
    outer: Option<Id>,
) -> Option<(Span, TraceContext)> {
    let span = tracing::info_span!(
        target: "duractor::trace",
        parent: outer,
        "traced",
        otel.name = %format_args!("{kind} {name}"),
        %entity,
        trace_id = %format_args!("{:032x}", parent.trace_id()),
        attempt = Empty,
        otel.status_code = Empty,
        error = Empty,
    );
    if span.is_disabled() {
        return None;
    }
    // The tracer is application code, and must not take the entity down.
    let own = catch_unwind(AssertUnwindSafe(|| {
        tracer.set_parent(&span, &parent);
        tracer.context(&span)
    }));
    let own = own.unwrap_or_else(|panic| {
        tracing::error!(reason = panic_text(panic.as_ref()), "the tracer panicked");
        None
    });
    let own = own.filter(|own| own.trace_id() == parent.trace_id());
    Some((span, own.unwrap_or(parent)))
}

//! The span in which a command with a trace context is handled.

use std::panic::{AssertUnwindSafe, catch_unwind};

use duractor_journal::EntityId;
use tracing::Span;

use crate::entity::{
    erased_effect::{Envelope, panic_text},
    metadata::Metadata,
    trace::Tracer,
};

/// Starts a command's span, and returns it with metadata that refers to it. Returns `None` if the
/// command has no trace context or the span is disabled.
pub(super) fn begin(
    tracer: &dyn Tracer,
    entity: &EntityId,
    envelope: &dyn Envelope,
) -> Option<(Span, Metadata)> {
    let metadata = &envelope.options().metadata;
    let parent = metadata.trace()?;
    let command = envelope.handler_name();
    let span = tracing::info_span!(
        target: "duractor::trace",
        parent: None,
        "traced",
        otel.name = %format_args!("{} {command}", entity.kind()),
        %entity,
        trace_id = %format_args!("{:032x}", parent.trace_id()),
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
    Some((span, metadata.clone().with_trace(own.unwrap_or(parent))))
}

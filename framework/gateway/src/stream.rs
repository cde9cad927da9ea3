//! An entity's events, states or live output as server-sent events.

use std::{collections::BTreeMap, convert::Infallible, num::NonZeroU64, sync::Arc, time::Duration};

use axum::{
    http::{HeaderMap, header},
    response::{
        IntoResponse, Response,
        sse::{Event as Message, KeepAlive, Sse},
    },
};
use duractor::{
    Event, EventSourced,
    codec::{JsonForm, JsonSchemas},
    query::{Change, PastState},
    watch::{Live, Subscription, Watch, WatchCursor},
};
use futures_util::{FutureExt, Stream, StreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::{
    access::Operation,
    endpoint::{Call, Endpoint, Handler, query, single_header},
    problem::Problem,
    slots::StreamSlot,
};

/// How long a stream may be silent before it sends a comment, so that proxies keep it open.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// The query parameters. Others are left to the application, which may expect a token there.
#[derive(Deserialize)]
struct Parameters {
    after: Option<String>,
    limit: Option<NonZeroU64>,
    wait_ms: Option<u64>,
}

/// The forms of the variants of an event type, by name.
struct Variants(BTreeMap<&'static str, JsonForm>);

impl Variants {
    /// Returns them with the type's schema, unless one has no shape. `what` ends their names there.
    fn of<V: Event>(schemas: &mut JsonSchemas, kind: &str, what: &str) -> Option<(Self, Value)> {
        let forms: BTreeMap<_, _> = JsonForm::of_events::<V>()?.into_iter().collect();
        let variants = forms.iter().map(|(name, form)| {
            let properties = json!({ *name: schemas.describe(form) });
            let tagged = json!({ "type": "object", "required": [name], "properties": properties });
            schemas.add(&format!("{kind} {name} {what}"), tagged)
        });
        let schema = json!({ "oneOf": Vec::from_iter(variants) });
        Some((Self(forms), schema))
    }

    fn render<V: Event>(&self, event: &V) -> Rendered {
        let name = event.schema().name;
        let unknown = || Problem::internal(format!("the event {name:?} has no shape"));
        let fields = self.0.get(name).ok_or_else(unknown)?.render_event(event);
        Ok(json!({ name: fields.map_err(Problem::internal)? }))
    }
}

/// Returns the endpoint for a kind's events, unless they have no shape.
pub(crate) fn events<E: EventSourced>(schemas: &mut JsonSchemas) -> Option<Endpoint> {
    let (forms, variants) = Variants::of::<E::Event>(schemas, E::KIND, "event")?;
    let message = json!({
        "type": "object",
        "required": ["seq", "time_ms", "deleted"],
        "properties": {
            "seq": { "type": "integer" },
            "time_ms": { "type": "integer" },
            "deleted": { "type": "boolean" },
            "event": variants,
        },
    });
    let output = schemas.add(&format!("{} event message", E::KIND), message);
    let render = Arc::new(move |change: Change<E::Event>| -> Rendered {
        let deleted = change.event().is_none();
        let mut message =
            json!({ "seq": change.seq.0, "time_ms": change.timestamp.0, "deleted": deleted });
        if let Some(event) = change.event() {
            message["event"] = forms.render(event)?;
        }
        Ok(message)
    });
    let operation = Operation::Events;
    let run: Box<Handler> = Box::new(move |call: Call| {
        let watch = call.entity::<E>().map(|entity| entity.watch());
        respond(call, watch, render.clone()).boxed()
    });
    Some(Endpoint { kind: E::KIND, operation, input: None, output, can_wait: false, run })
}

/// Returns the endpoint for a kind's state, unless that has no shape.
pub(crate) fn state<E: EventSourced>(schemas: &mut JsonSchemas) -> Option<Endpoint> {
    let form = JsonForm::of_value::<E::State>()?;
    let message = json!({
        "type": "object",
        "required": ["seq", "deleted", "state"],
        "properties": {
            "seq": { "type": "integer" },
            "deleted": { "type": "boolean" },
            "state": schemas.describe(&form),
        },
    });
    let output = schemas.add(&format!("{} state message", E::KIND), message);
    let render = Arc::new(move |past: PastState<E::State>| -> Rendered {
        let state = form.render_value(&past.state).map_err(Problem::internal)?;
        Ok(json!({ "seq": past.revision.0, "deleted": past.is_deleted, "state": state }))
    });
    let operation = Operation::State;
    let run: Box<Handler> = Box::new(move |call: Call| {
        let watch = call.entity::<E>().map(|entity| entity.watch_state());
        respond(call, watch, render.clone()).boxed()
    });
    Some(Endpoint { kind: E::KIND, operation, input: None, output, can_wait: false, run })
}

/// Returns the endpoint for a kind's live output, unless that has no shape.
pub(crate) fn live<E: EventSourced, V: Event>(schemas: &mut JsonSchemas) -> Option<Endpoint> {
    let (forms, variants) = Variants::of::<V>(schemas, E::KIND, "value")?;
    let message = json!({
        "type": "object",
        "required": ["type", "call"],
        "properties": {
            "type": { "enum": ["started", "value", "ended", "missed"] },
            "call": { "type": ["integer", "null"] },
            "value": variants,
        },
    });
    let output = schemas.add(&format!("{} live message", E::KIND), message);
    let render = Arc::new(move |item: Live<V>| -> Rendered {
        Ok(match item {
            Live::Started { call } => json!({ "type": "started", "call": call }),
            Live::Value { call, value } => {
                json!({ "type": "value", "call": call, "value": forms.render(&value)? })
            }
            Live::Ended { call } => json!({ "type": "ended", "call": call }),
            Live::Missed { call } => json!({ "type": "missed", "call": call }),
        })
    });
    let run: Box<Handler> = Box::new(move |call: Call| {
        let render = render.clone();
        async move {
            let (parameters, permit) = (query(&call.caller)?, call.watch_permit()?);
            let items = Subscription::<V>::to(call.entity::<E>()?.source()).await?;
            let items = items.map(move |item| Ok((render(item?)?, None)));
            Ok(serve(&call, (parameters, permit), None, items))
        }
        .boxed()
    });
    Some(Endpoint {
        kind: E::KIND,
        operation: Operation::Live,
        input: None,
        output,
        can_wait: false,
        run,
    })
}

/// The data of a message.
type Rendered = Result<Value, Problem>;

async fn respond<T: Send + 'static>(
    call: Call,
    watch: Result<Watch<T>, Problem>,
    render: Arc<dyn Fn(T) -> Rendered + Send + Sync>,
) -> Result<Response, Problem> {
    let parameters: Parameters = query(&call.caller)?;
    // A browser that reconnects sends the header together with the original URL.
    let resumed = single_header(&call.caller.headers, "Last-Event-ID")?;
    let watch = match resumed.filter(|id| !id.is_empty()).or(parameters.after.as_deref()) {
        None => watch?,
        Some("now") => watch?.starting_now(),
        Some(id) => watch?.after(id.parse::<WatchCursor>()?),
    };
    let permit = call.watch_permit()?;
    let mut watch = watch.started().await?;
    let start = watch.cursor();
    let items = stream::poll_fn(move |cx| {
        let render = |item: Result<T, _>, cursor| Ok((render(item?)?, cursor));
        watch.poll_next_unpin(cx).map(|item| Some(render(item?, watch.cursor())))
    });
    Ok(serve(&call, (parameters, permit), start, items))
}

/// Responds with a message for each item, up to the first problem. A cursor becomes the id.
fn serve(
    call: &Call,
    (Parameters { limit, wait_ms, .. }, permit): (Parameters, StreamSlot),
    start: Option<WatchCursor>,
    items: impl Stream<Item = Result<(Value, Option<WatchCursor>), Problem>> + Send + Unpin + 'static,
) -> Response {
    // A stalled caller's stream is not polled, so a task frees its place when its time is over.
    let end = call.end_of_wait(wait_ms.unwrap_or(u64::MAX));
    let mut timer = JoinSet::new();
    timer.spawn(end.map(|()| drop(permit)));

    // The id lets a caller resume even if it is disconnected before the first item.
    let first = with_id(Message::default().comment("connected"), start);
    let remaining = limit.map_or(u64::MAX, NonZeroU64::get);
    let context = call.context.clone();
    let rest =
        stream::unfold((items, remaining, context), async |(mut items, remaining, context)| {
            let remaining = remaining.checked_sub(1)?;
            let (message, remaining) = match items.next().await? {
                Ok((data, cursor)) => {
                    let message = Message::default().data(context.output(data).to_string());
                    (with_id(message, cursor), remaining)
                }
                Err(problem) => (problem_message(&problem), 0),
            };
            Some((message, (items, remaining, context)))
        });
    let rest = rest.take_until(async move { timer.join_next().await });
    let all = stream::iter([first]).chain(rest).map(Ok::<_, Infallible>);
    let body = Sse::new(all).keep_alive(KeepAlive::new().interval(KEEP_ALIVE));
    // The header turns off buffering in nginx.
    ([("x-accel-buffering", "no")], body).into_response()
}

/// Responds to a request whose stream cannot start.
///
/// A browser's `EventSource` gives up after any status but 200. If the problem can pass, it
/// therefore gets a stream with only that problem, after which it reconnects.
pub(crate) fn refuse(problem: Problem, request: &HeaderMap) -> Response {
    let is_event_source = request.get(header::ACCEPT).is_some_and(|it| it == "text/event-stream");
    let Some(delay) = problem.reconnect_after().filter(|_| is_event_source) else {
        return problem.into_response();
    };
    let mut message = problem_message(&problem).retry(delay);
    // By the standard, a message without an id makes the client forget its position.
    if let Ok(Some(id)) = single_header(request, "Last-Event-ID") {
        message = message.id(id);
    }
    Sse::new(stream::iter([Ok::<_, Infallible>(message)])).into_response()
}

fn problem_message(problem: &Problem) -> Message {
    Message::default().event("problem").data(problem.to_json().to_string())
}

fn with_id(message: Message, cursor: Option<WatchCursor>) -> Message {
    match cursor {
        Some(cursor) => message.id(cursor.to_string()),
        None => message,
    }
}

//! The builder, in which an application lists what it exposes.

use std::{any::TypeId, collections::BTreeMap, future::pending, sync::Arc};

use axum::{
    Router,
    http::request::Parts,
    response::{AppendHeaders, IntoResponse},
};
use duractor::{
    AskError, Command, Event, EventSourced, Handle,
    codec::{JsonForm, JsonSchemas},
    entities::{CommandSet, Metadata},
    tenant::Tenant,
    workflow::{Cancel, Progress, Run, Signal, Start, Update, Workflow},
};
use futures_util::{FutureExt, future::BoxFuture};
use serde_json::{Value, json};

use crate::{
    access::{Access, Denied, Hook, Operation},
    backend::Backend,
    endpoint::{Call, Context, Endpoint},
    idempotency::Identify,
    integers,
    limits::Limits,
    openapi,
    problem::Problem,
    server::{Server, Tenants},
    slots::StreamSlots,
    stream, workflow,
};

/// The reason why an operation cannot be exposed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot expose {:?} of kind {kind:?}: {reason}", operation.name())]
#[non_exhaustive]
pub struct ExposeError {
    /// The kind of the entity or workflow.
    pub kind: &'static str,
    /// The operation.
    pub operation: Operation,
    reason: &'static str,
}

const NO_SHAPE: &str = "one of its types has a hand-written encoding or an untraceable shape";

/// A builder for the routes of an HTTP gateway. It starts with nothing exposed.
///
/// # Examples
///
/// ```
/// # use duractor::prelude::*;
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/code/counter.rs"));
/// use duractor::entities::Metadata;
/// use duractor_gateway::{Access, Denied, ExposeError, Gateway};
///
/// async fn authorize(access: Access) -> Result<Metadata, Denied> {
///     match access.command::<Add>() {
///         Some(Add { by }) if by < 0 => Err(Denied::Forbidden),
///         _ => Ok(Metadata::new()),
///     }
/// }
///
/// fn routes(node: Node) -> Result<axum::Router, ExposeError> {
///     let gateway = Gateway::new(node, authorize).command::<Counter, Add>().events::<Counter>();
///     Ok(axum::Router::new().nest("/api", gateway.into_router()?))
/// }
/// # fn main() {}
/// ```
#[must_use]
pub struct Gateway {
    backend: Backend,
    hook: Box<Hook>,
    limits: Limits,
    identify: Option<Box<Identify>>,
    tenants: Tenants,
    has_tokens: bool,
    has_safe_integers: bool,
    info: Value,
    shutdown: BoxFuture<'static, ()>,
    schemas: JsonSchemas,
    endpoints: Vec<Endpoint>,
    /// The first operation that could not be exposed.
    error: Option<ExposeError>,
}

impl Gateway {
    /// Creates a gateway over a node or a client.
    ///
    /// `authorize` runs before each request reaches an entity. It returns the metadata to store
    /// with the command's events, such as the caller's name, or denies the request.
    pub fn new<A, F>(backend: impl Into<Backend>, authorize: A) -> Self
    where
        A: Fn(Access) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Metadata, Denied>> + Send + 'static,
    {
        Self {
            backend: backend.into(),
            hook: Box::new(move |access| authorize(access).boxed()),
            limits: Limits::default(),
            identify: None,
            tenants: Tenants::None,
            has_tokens: false,
            has_safe_integers: false,
            info: json!({ "title": "Duractor gateway", "version": "1" }),
            shutdown: pending().boxed(),
            schemas: JsonSchemas::default(),
            endpoints: Vec::new(),
            error: None,
        }
    }

    /// Exposes a command as `POST /{kind}/{key}/{name}`. The response is its reply.
    pub fn command<E: Handle<C>, C: Command>(mut self) -> Self {
        let endpoint = command::<E, C, C>(&mut self.schemas, unchanged);
        self.expose::<E>(Operation::Command(C::NAME), endpoint)
    }

    /// Exposes the command `C` like [`command`](Self::command), but with the body `B`. `build` makes
    /// the command from that body and the hook's metadata, so it can add what callers must not
    /// choose, such as their own name. Any command type serves as `B`; its name and reply are unused.
    ///
    /// The hook runs a second time after `build`, so that it can check and deny the
    /// [command](Access::command) itself. The metadata of its first run is stored.
    pub fn command_from<E: Handle<C>, C: Command, B: Command>(
        mut self,
        build: impl Fn(B, &Metadata) -> Result<C, Denied> + Send + Sync + 'static,
    ) -> Self {
        let prepare = move |call: &Call, form: &Arc<JsonForm>| {
            let command = build(call.parse(form)?, &call.metadata)?;
            let payload = command.encode();
            let payload = payload.map_err(|it| Problem::of_command(AskError::Codec(it), false))?;
            let body = Some((TypeId::of::<B>(), form.clone()));
            let access = call.access(E::KIND, Operation::Command(C::NAME), body);
            Ok((command, Some(Access { built: Some((TypeId::of::<C>(), payload)), ..access })))
        };
        let endpoint = command::<E, C, B>(&mut self.schemas, prepare);
        self.expose::<E>(Operation::Command(C::NAME), endpoint)
    }

    /// Exposes a kind's [live output](duractor::watch::Subscription) of the type `V` as server-sent
    /// events, at `GET /{kind}/{key}/live`.
    pub fn live<E: EventSourced, V: Event>(mut self) -> Self {
        let endpoint = stream::live::<E, V>(&mut self.schemas);
        self.expose::<E>(Operation::Live, endpoint.ok_or(NO_SHAPE))
    }

    /// Exposes all events of a kind as server-sent events, at `GET /{kind}/{key}/events`.
    pub fn events<E: EventSourced>(mut self) -> Self {
        let endpoint = stream::events::<E>(&mut self.schemas);
        self.expose::<E>(Operation::Events, endpoint.ok_or(NO_SHAPE))
    }

    /// Exposes the whole state of a kind as server-sent events, at `GET /{kind}/{key}/state`.
    pub fn state<E: EventSourced>(mut self) -> Self {
        let endpoint = stream::state::<E>(&mut self.schemas);
        self.expose::<E>(Operation::State, endpoint.ok_or(NO_SHAPE))
    }

    /// Exposes a workflow as `POST /{kind}/{key}/start`, `POST /{kind}/{key}/cancel` and
    /// `GET /{kind}/{key}/status`.
    ///
    /// With `?wait_ms=`, `start` and `status` wait that long for the run to end, and respond with
    /// its status, even if an earlier request has started the run. Each wait counts toward
    /// [`Limits::watches`].
    pub fn workflow<W: Workflow>(mut self) -> Self {
        let status = workflow::status::<W>(&mut self.schemas).ok_or(NO_SHAPE);
        let start = workflow::start::<W>(&mut self.schemas).ok_or(NO_SHAPE);
        self.expose::<Run<W>>(Operation::Command(Start::<W>::NAME), start)
            .command::<Run<W>, Cancel>()
            .expose::<Run<W>>(Operation::Status, status)
    }

    /// Exposes a workflow's progress as `GET /{kind}/{key}/progress`. It is `null` until it is set.
    pub fn progress<W: Progress>(mut self) -> Self {
        let endpoint = workflow::progress::<W>(&mut self.schemas);
        self.expose::<Run<W>>(Operation::Progress, endpoint.ok_or(NO_SHAPE))
    }

    /// Exposes one of a workflow's signals as `POST /{kind}/{key}/{name}`.
    pub fn signal<W: Workflow, S: Command>(self) -> Self
    where
        Run<W>: Handle<Signal<S>>,
    {
        self.command::<Run<W>, Signal<S>>()
    }

    /// Exposes one of a workflow's signals as an [`Update`], at `POST /{kind}/{key}/{name}`. The
    /// response is the function's reply, as `{"Ok": ..}`, or `{"Err": ..}` if it gave none.
    ///
    /// A request waits for at most [`Limits::timeout`]. To wait longer, repeat it with the same
    /// `Idempotency-Key`.
    pub fn update<W: Workflow, S: Command>(mut self) -> Self {
        let endpoint = command::<Run<W>, _, Update<S>>(&mut self.schemas, unchanged::<Update<S>>);
        let operation = Operation::Command(S::NAME);
        self.expose::<Run<W>>(operation, endpoint.map(|it| Endpoint { operation, ..it }))
    }

    /// Lets callers name a tenant in the header `X-Tenant`, which is otherwise rejected. The hook
    /// must then check [`Access::tenant`] against the caller's credentials.
    pub fn tenants(self) -> Self {
        Self { tenants: Tenants::Header, ..self }
    }

    /// Takes the tenant from elsewhere in a request, such as its host, a cookie or its query. A
    /// browser's `EventSource` cannot send `X-Tenant`, and that header is then ignored. Unless `find`
    /// has authenticated the caller, the hook must check [`Access::tenant`].
    pub fn tenant_from(
        self,
        find: impl Fn(&Parts) -> Result<Tenant, Denied> + Send + Sync + 'static,
    ) -> Self {
        Self { tenants: Tenants::Function(Box::new(find)), ..self }
    }

    /// Adds the header `Consistency-Token` to the response to each command, signal and update. See
    /// [`Ask::with_token`](duractor::entities::Ask::with_token), which costs one more request.
    pub fn consistency_tokens(self) -> Self {
        Self { has_tokens: true, ..self }
    }

    /// Sets how a caller is identified, given its request and the metadata from the hook. Only the
    /// same caller can repeat a request with an `Idempotency-Key`; any other gets 422.
    ///
    /// By default, the identity is the hook's metadata without its trace context. If that is empty,
    /// it is the `Authorization` header, or else the cookies. Set a function if the default can
    /// change between retries, as a correlation id or a renewed token does, or if it is the same
    /// for different callers.
    ///
    /// ```
    /// # fn example(gateway: duractor_gateway::Gateway) -> duractor_gateway::Gateway {
    /// gateway.caller(|_, metadata| metadata.get("user").unwrap_or_default().to_owned())
    /// # }
    /// ```
    pub fn caller(
        self,
        identify: impl Fn(&Parts, &Metadata) -> String + Send + Sync + 'static,
    ) -> Self {
        Self { identify: Some(Box::new(identify)), ..self }
    }

    /// Sends the integers beyond ±(2^53 − 1), which JavaScript would round, as strings of digits.
    /// `BigInt(value)` reads both forms. This applies to replies, streams and the OpenAPI document.
    ///
    /// Requests may always have a string for an integer, except inside a type without a shape, such
    /// as a `serde_json::Value` or a [`Json`](duractor::Json).
    pub fn safe_integers(self) -> Self {
        Self { has_safe_integers: true, ..self }
    }

    /// Replaces the default limits.
    pub fn limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Sets the title and the version in the OpenAPI document.
    pub fn title(self, title: &str, version: &str) -> Self {
        Self { info: json!({ "title": title, "version": version }), ..self }
    }

    /// Ends all streams and waits when `signal` completes, so that they do not delay the server's
    /// graceful shutdown.
    pub fn shutdown_signal(self, signal: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { shutdown: signal.boxed(), ..self }
    }

    /// Returns the routes. Serve them directly, or `nest` them below a prefix.
    ///
    /// # Errors
    ///
    /// Fails if an operation is listed twice, its kind is not registered on the node, one of its
    /// types has no shape, or its command is not in the entity's `Commands`.
    pub fn into_router(self) -> Result<Router, ExposeError> {
        let Self {
            backend, hook, limits, identify, tenants, has_tokens, has_safe_integers, ..
        } = self;
        self.error.map_or(Ok(()), Err)?;
        let headers = (matches!(tenants, Tenants::Header), has_tokens);
        let mut document = openapi::document(self.info, &self.endpoints, self.schemas, headers);
        if has_safe_integers {
            integers::describe(&mut document);
        }
        let mut endpoints = BTreeMap::<_, Vec<_>>::new();
        for endpoint in self.endpoints {
            endpoints.entry(endpoint.kind).or_default().push(endpoint);
        }
        let watches = StreamSlots::new(limits.watches);
        let shutdown = self.shutdown.shared();
        let context = Arc::new(Context {
            backend,
            hook,
            limits,
            watches,
            shutdown,
            identify,
            has_safe_integers,
            has_tokens,
        });
        Ok(Server { context, tenants, endpoints, document }.into_router())
    }

    fn expose<E: EventSourced>(
        mut self,
        operation: Operation,
        endpoint: Result<Endpoint, &'static str>,
    ) -> Self {
        let route = |it: Operation| (it.name(), it.is_read());
        let is_same = |it: &Endpoint| it.kind == E::KIND && route(it.operation) == route(operation);
        let endpoint = match self.backend.entity::<E>(Tenant::DEFAULT, "any") {
            Err(AskError::NotRegistered { .. }) => Err("the kind is not registered on the node"),
            _ if self.endpoints.iter().any(is_same) => Err("its path is already exposed"),
            _ => endpoint,
        };
        match endpoint {
            Ok(endpoint) => self.endpoints.push(endpoint),
            Err(reason) => {
                self.error.get_or_insert(ExposeError { kind: E::KIND, operation, reason });
            }
        }
        self
    }
}

/// A request's command, and what the hook must still allow if the command is not the body itself.
type Prepared<C> = Result<(C, Option<Access>), Problem>;

fn unchanged<C: Command>(call: &Call, form: &Arc<JsonForm>) -> Prepared<C> {
    Ok((call.parse(form)?, None))
}

fn command<E: Handle<C>, C: Command, B: Command>(
    schemas: &mut JsonSchemas,
    prepare: impl Fn(&Call, &Arc<JsonForm>) -> Prepared<C> + Send + Sync + 'static,
) -> Result<Endpoint, &'static str> {
    if !E::Commands::contains(TypeId::of::<C>()) {
        return Err("it is not in the entity's `Commands`");
    }
    let form = Arc::new(JsonForm::of_command::<B>().ok_or(NO_SHAPE)?);
    let reply = Arc::new(JsonForm::of_value::<C::Reply>().ok_or(NO_SHAPE)?);
    Ok(Endpoint {
        kind: E::KIND,
        operation: Operation::Command(C::NAME),
        input: Some((TypeId::of::<B>(), form.clone())),
        output: schemas.describe(&reply),
        can_wait: false,
        run: Box::new(move |call: Call| {
            let (prepared, output) = (prepare(&call, &form), reply.clone());
            async move {
                let (command, access) = prepared?;
                if let Some(access) = access {
                    (call.context.hook)(access).await?;
                }
                let (reply, token) = call.ask::<E, C>(command, call.context.has_tokens).await?;
                let response = call.reply(&output, &reply).map_err(Problem::maybe_executed)?;
                let header = token.map(|token| ("consistency-token", token.to_string()));
                Ok((AppendHeaders(header), response).into_response())
            }
            .boxed()
        }),
    })
}

//! An exposed operation, and a request for it.

use std::{any::TypeId, sync::Arc, time::Duration};

use axum::{
    Json,
    body::Bytes,
    extract::Query,
    http::{HeaderMap, request::Parts},
    response::{IntoResponse, Response},
};
use duractor::{
    AskError, Command, CommitStatus, EventSourced, Handle, RequestId, codec::JsonForm,
    entities::Metadata, projection::ConsistencyToken, tenant::Tenant,
};
use futures_util::future::{BoxFuture, Shared};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::{
    access::{Access, Hook, Input, Operation},
    backend::{Backend, Entity},
    idempotency::{Identify, identity, infer_caller},
    integers,
    limits::Limits,
    problem::{Code, Problem},
    slots::{StreamSlot, StreamSlots},
};

pub(crate) type Handler =
    dyn Fn(Call) -> BoxFuture<'static, Result<Response, Problem>> + Send + Sync;

/// An exposed operation of one kind.
pub(crate) struct Endpoint {
    pub(crate) kind: &'static str,
    pub(crate) operation: Operation,
    /// The type of the body.
    pub(crate) input: Option<(TypeId, Arc<JsonForm>)>,
    /// The JSON Schema of the response, or of each of its messages.
    pub(crate) output: Value,
    /// Whether the operation responds with a workflow's status if it is given `wait_ms`.
    pub(crate) can_wait: bool,
    pub(crate) run: Box<Handler>,
}

/// What all requests share.
pub(crate) struct Context {
    pub(crate) backend: Backend,
    pub(crate) hook: Box<Hook>,
    pub(crate) limits: Limits,
    pub(crate) watches: StreamSlots,
    pub(crate) shutdown: Shared<BoxFuture<'static, ()>>,
    /// The application's way to identify a caller, if it has one.
    pub(crate) identify: Option<Box<Identify>>,
    pub(crate) has_safe_integers: bool,
    pub(crate) has_tokens: bool,
}

impl Context {
    /// Returns JSON in the form in which callers receive it.
    pub(crate) fn output(&self, mut json: Value) -> Value {
        if self.has_safe_integers {
            integers::quote(&mut json);
        }
        json
    }

    pub(crate) fn respond(&self, json: Value) -> Response {
        Json(self.output(json)).into_response()
    }
}

/// A request. An endpoint gets it only once it is authorized.
pub(crate) struct Call {
    pub(crate) context: Arc<Context>,
    pub(crate) caller: Parts,
    pub(crate) tenant: Tenant,
    pub(crate) key: String,
    pub(crate) request_id: Option<RequestId>,
    pub(crate) metadata: Metadata,
    pub(crate) body: Bytes,
}

impl Call {
    /// Describes the request for the hook. `input` is the type of the body.
    pub(crate) fn access(
        &self,
        kind: &'static str,
        operation: Operation,
        input: Option<(TypeId, Arc<JsonForm>)>,
    ) -> Access {
        Access {
            caller: self.caller.clone(),
            tenant: self.tenant.clone(),
            kind,
            key: self.key.clone(),
            operation,
            input: input.map(|(ty, form)| Input { ty, form, depth: self.context.limits.depth }),
            body: self.body.clone(),
            built: None,
        }
    }

    pub(crate) fn entity<E: EventSourced>(&self) -> Result<Entity<E>, Problem> {
        let entity = self.context.backend.entity(self.tenant.clone(), &self.key);
        entity.map_err(|error| Problem::of_command(error, false))
    }

    /// Parses the body, which has this form.
    pub(crate) fn parse<C: Command>(&self, form: &JsonForm) -> Result<C, Problem> {
        Ok(form.parse_command(&self.body, self.context.limits.depth)?)
    }

    /// Sends the request's command. Returns its reply, with a token if that is wanted.
    pub(crate) async fn ask<E: Handle<C>, C: Command>(
        &self,
        command: C,
        wants_token: bool,
    ) -> Result<(C::Reply, Option<ConsistencyToken>), Problem> {
        let entity = self.entity::<E>()?;
        let has_key = self.request_id.is_some();
        if has_key && entity.ignores_request_ids() {
            let detail = "Idempotency-Key: this kind of entity does not remember requests";
            return Err(Problem::new(Code::BadRequest, detail));
        }
        let (id, timeout) = (self.request_id.clone(), self.context.limits.timeout);
        let (mut metadata, mut is_inferred) = (self.metadata.clone(), false);
        if has_key {
            let identify = self.context.identify.as_deref();
            let caller = identify.unwrap_or(&infer_caller)(&self.caller, &metadata);
            is_inferred = identify.is_none() && !caller.is_empty();
            metadata = metadata.with_request_digest(&identity(C::NAME, &caller, &self.body));
        }
        entity.ask(command, id, metadata, (timeout, wants_token)).await.map_err(|error| {
            match (&error, error.commit_status()) {
                (AskError::RequestIdReused(_), CommitStatus::None) if is_inferred => {
                    Problem::reused_or_retried()
                }
                _ => Problem::of_command(error, has_key),
            }
        })
    }

    /// Responds with a value of this form.
    pub(crate) fn reply<T>(&self, form: &JsonForm, value: &T) -> Result<Response, Problem>
    where
        T: Serialize + DeserializeOwned + 'static,
    {
        Ok(self.context.respond(form.render_value(value).map_err(Problem::internal)?))
    }

    /// Takes one of the places for a stream or a wait.
    pub(crate) fn watch_permit(&self) -> Result<StreamSlot, Problem> {
        let busy = || Problem::new(Code::Busy, "too many streams are open").retryable();
        self.context.watches.take(&self.tenant).ok_or_else(busy)
    }

    /// Returns a future that completes when a stream or a wait must end.
    pub(crate) fn end_of_wait(&self, wait_ms: u64) -> impl Future<Output = ()> + Send + use<> {
        let wait = Duration::from_millis(wait_ms).min(self.context.limits.max_wait);
        let end = tokio::time::timeout(wait, self.context.shutdown.clone());
        async move { _ = end.await }
    }
}

pub(crate) fn query<T: DeserializeOwned>(request: &Parts) -> Result<T, Problem> {
    let query = Query::<T>::try_from_uri(&request.uri);
    query.map(|query| query.0).map_err(|it| Problem::new(Code::BadRequest, it.body_text()))
}

/// Returns how long the caller wants to wait for a workflow.
pub(crate) fn wait_ms(request: &Parts) -> Result<Option<u64>, Problem> {
    #[derive(Deserialize)]
    struct Parameters {
        wait_ms: Option<u64>,
    }
    query(request).map(|Parameters { wait_ms }| wait_ms)
}

/// Returns the value of a header that may occur only once.
pub(crate) fn single_header<'a>(
    headers: &'a HeaderMap,
    name: &str,
) -> Result<Option<&'a str>, Problem> {
    let invalid = |why| Problem::new(Code::BadRequest, format!("{name}: {why}"));
    let mut values = headers.get_all(name).iter();
    let value = values.next().map(|value| value.to_str()).transpose();
    if values.next().is_some() {
        return Err(invalid("send the header only once"));
    }
    value.map_err(|_| invalid("only visible ASCII is allowed"))
}

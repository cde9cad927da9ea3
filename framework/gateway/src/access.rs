//! The input and output of the authorization hook.

use std::{any::TypeId, sync::Arc};

use axum::{body::Bytes, http::request::Parts};
use duractor::{Command, codec::JsonForm, entities::Metadata, tenant::Tenant};
use futures_util::future::BoxFuture;

pub(crate) type Hook = dyn Fn(Access) -> BoxFuture<'static, Result<Metadata, Denied>> + Send + Sync;

/// What a request does to an entity or a workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Sends the command with this [name](Command::NAME). That of a workflow is `start`, `cancel`
    /// or a signal.
    Command(&'static str),
    /// Streams the events.
    Events,
    /// Streams the state.
    State,
    /// Reads a workflow's status and result. A `start` with `wait_ms` needs this too, so the hook
    /// runs twice for it.
    Status,
    /// Reads a workflow's progress.
    Progress,
    /// Streams the live output.
    Live,
}

impl Operation {
    /// Returns the last segment of the path.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Command(name) => name,
            Self::Events => "events",
            Self::State => "state",
            Self::Status => "status",
            Self::Progress => "progress",
            Self::Live => "live",
        }
    }

    /// Returns whether the operation changes nothing for certain. Its method is then `GET`, and
    /// otherwise `POST`.
    #[must_use]
    pub fn is_read(self) -> bool {
        !matches!(self, Self::Command(_))
    }
}

/// A request that the application must allow or deny.
#[non_exhaustive]
pub struct Access {
    /// The head of the request. The caller's credentials are in its headers, or in the extensions
    /// that the application's middleware has added.
    pub caller: Parts,
    /// The tenant that the caller **claims**. It is the default tenant unless
    /// [`Gateway::tenants`](crate::Gateway::tenants) or
    /// [`Gateway::tenant_from`](crate::Gateway::tenant_from) was called.
    pub tenant: Tenant,
    /// The kind of the entity or workflow.
    pub kind: &'static str,
    /// Its key within the tenant.
    pub key: String,
    /// What the request does.
    pub operation: Operation,
    pub(crate) input: Option<Input>,
    pub(crate) body: Bytes,
    /// The type and the encoding of the command that was built from the body.
    pub(crate) built: Option<(TypeId, Bytes)>,
}

impl Access {
    /// Returns the request's command, if it is a valid `C`. This is the value that the entity
    /// receives if the request is allowed. For a workflow, `C` is a
    /// [`Start`](duractor::workflow::Start), a [`Signal`](duractor::workflow::Signal) or an
    /// [`Update`](duractor::workflow::Update).
    ///
    /// With [`Gateway::command_from`](crate::Gateway::command_from), the hook runs twice. This
    /// returns the body both times, and the second time also the command that was built from it.
    #[must_use]
    pub fn command<C: Command>(&self) -> Option<C> {
        if let Some((_, payload)) = self.built.as_ref().filter(|it| it.0 == TypeId::of::<C>()) {
            return C::decode(C::VERSION, payload).ok();
        }
        let input = self.input.as_ref().filter(|input| input.ty == TypeId::of::<C>())?;
        input.form.parse_command(&self.body, input.depth).ok()
    }
}

/// The type of a request's body, and how to parse it.
pub(crate) struct Input {
    pub(crate) ty: TypeId,
    pub(crate) form: Arc<JsonForm>,
    pub(crate) depth: usize,
}

/// The reason why the hook denies a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// The credentials are missing or invalid. The response is 401, with the challenge `Bearer`.
    #[error("the request has no valid credentials")]
    Unauthenticated,
    /// The caller may not do this. The response is 403.
    #[error("the caller may not make this request")]
    Forbidden,
    /// The hook cannot decide at the moment. The response is 503, and the caller may retry.
    #[error("the request cannot be authorized at the moment")]
    Unavailable,
}

//! An HTTP gateway to Duractor entities, for programs in any language.
//!
//! A [`Gateway`] builds an axum `Router`. It exposes only what the application lists, and asks the
//! application's hook about every request. JSON bodies and the OpenAPI document come from the
//! [shapes](duractor::codec::Shape) of the types, so commands need no further derives.
//!
//! | Request | Listed with |
//! |---|---|
//! | `POST /{kind}/{key}/{command}` | [`Gateway::command`], [`Gateway::command_from`], [`Gateway::signal`] |
//! | `GET /{kind}/{key}/events` | [`Gateway::events`] |
//! | `GET /{kind}/{key}/state` | [`Gateway::state`] |
//! | `GET /{kind}/{key}/live` | [`Gateway::live`] |
//! | `POST /{kind}/{key}/start`, `POST /{kind}/{key}/cancel`, `GET /{kind}/{key}/status` | [`Gateway::workflow`] |
//! | `GET /{kind}/{key}/progress` | [`Gateway::progress`] |
//! | `GET /openapi.json` | Always, without the hook |
//!
//! See `docs/guides/gateway.md` in the repository for an example, the headers and the errors.

mod access;
mod backend;
mod endpoint;
#[doc(hidden)]
pub mod fuzzing;
mod gateway;
mod idempotency;
mod integers;
mod limits;
mod openapi;
mod problem;
mod server;
mod slots;
mod stream;
mod workflow;

pub use self::{
    access::{Access, Denied, Operation},
    backend::Backend,
    gateway::{ExposeError, Gateway},
    limits::Limits,
    slots::{StreamSlot, StreamSlots},
};

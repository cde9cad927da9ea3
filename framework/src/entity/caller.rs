//! The caller's side of the methods that the attribute [`entity`](macro@crate::entity) generates.

use std::{error::Error, fmt, future::IntoFuture};

use futures_util::{FutureExt, future::Map};
use serde::{Deserialize, Serialize};

use crate::{
    codec::command::Command,
    entity::{effect::Handle, error::AskError, event_sourced::EventSourced},
};

/// The failure of a command whose reply is a `Result` with the error `X`.
///
/// `F` is the reason why there can be no reply. In a workflow it is a
/// [`StepError`](crate::workflow::StepError), and the whole error can be the workflow's output.
///
/// It implements `Error`, so `?` converts it into a `Box<dyn Error>` or an `anyhow::Error`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandError<X, F = AskError> {
    /// The entity replied with its own error.
    Rejected(X),
    /// There is no reply. See [`AskError::commit_status`] for whether the command took effect.
    Failed(F),
}

impl<X> CommandError<X> {
    /// Returns whether there is no reply, and a retry may get one. See [`AskError::is_transient`].
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Failed(error) if error.is_transient())
    }
}

impl<X, F> CommandError<X, F> {
    /// Returns the entity's own error, if it replied with one.
    pub fn rejected(self) -> Option<X> {
        match self {
            Self::Rejected(error) => Some(error),
            Self::Failed(_) => None,
        }
    }
}

impl<X, F> From<F> for CommandError<X, F> {
    fn from(error: F) -> Self {
        Self::Failed(error)
    }
}

impl<X: fmt::Display, F: fmt::Display> fmt::Display for CommandError<X, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(error) => error.fmt(f),
            Self::Failed(error) => error.fmt(f),
        }
    }
}

impl<X: fmt::Display + fmt::Debug, F: Error> Error for CommandError<X, F> {}

/// A command whose reply is a `Result`, and that has not been sent yet. Awaiting it yields the
/// successful reply or a [`CommandError`].
#[must_use = "the command is not sent until this is awaited"]
pub struct TryAsk<A>(pub(crate) A);

impl<A> TryAsk<A> {
    /// Wraps an ask, such as that of [`EntityRef::ask`](crate::EntityRef::ask).
    pub fn new(ask: A) -> Self {
        Self(ask)
    }

    /// Returns the plain ask, which leaves the entity's own error in the reply. Use it for
    /// [`stale`](crate::entities::Ask::stale) and [`ask_all`](crate::Node::ask_all).
    pub fn unflatten(self) -> A {
        self.0
    }
}

impl<A: IntoFuture<Output = Result<Result<T, X>, F>>, T, X, F> IntoFuture for TryAsk<A> {
    type Output = Result<T, CommandError<X, F>>;
    type IntoFuture = Map<A::IntoFuture, fn(A::Output) -> Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.0.into_future().map(|reply| reply?.map_err(CommandError::Rejected))
    }
}

/// A reference to an entity on a node, a client, a workflow or a simulated cluster. It has a method
/// for each command that the attribute [`entity`](macro@crate::entity) defines.
pub trait Recipient {
    /// The kind of the entity.
    type Entity: EventSourced;
    /// The reason why a command has no reply.
    type Error;
    /// The value to await for the reply to a command.
    type Ask<C: Command>: IntoFuture<Output = Result<C::Reply, Self::Error>>
    where
        Self::Entity: Handle<C>;

    /// Prepares a command for this entity.
    fn ask_of<C: Command>(this: &Self, command: C) -> Self::Ask<C>
    where
        Self::Entity: Handle<C>;
}

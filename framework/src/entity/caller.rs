//! The caller's side of the methods that the attribute [`entity`](macro@crate::entity) generates.

use std::{error::Error, fmt, future::IntoFuture};

use futures_util::{FutureExt, future::Map};

use crate::{
    codec::command::Command,
    entity::{effect::Handle, error::AskError, event_sourced::EventSourced},
};

/// The failure of a command whose reply is a `Result` with the error `X`.
///
/// It implements `Error`, so `?` converts it into a `Box<dyn Error>` or an `anyhow::Error`.
#[derive(Debug, Clone)]
pub enum CommandError<X> {
    /// The entity replied with its own error.
    Rejected(X),
    /// There is no reply. See [`AskError::commit_status`] for whether the command took effect.
    Failed(AskError),
}

impl<X> CommandError<X> {
    /// Returns whether there is no reply, and a retry may get one. See [`AskError::is_transient`].
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Failed(error) if error.is_transient())
    }

    /// Returns the entity's own error, if it replied with one.
    pub fn rejected(self) -> Option<X> {
        match self {
            Self::Rejected(error) => Some(error),
            Self::Failed(_) => None,
        }
    }
}

impl<X> From<AskError> for CommandError<X> {
    fn from(error: AskError) -> Self {
        Self::Failed(error)
    }
}

impl<X: fmt::Display> fmt::Display for CommandError<X> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(error) => error.fmt(f),
            Self::Failed(error) => error.fmt(f),
        }
    }
}

impl<X: fmt::Display + fmt::Debug> Error for CommandError<X> {}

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
    /// [`stale`](crate::Ask::stale), [`with_token`](crate::Ask::with_token) and
    /// [`ask_all`](crate::Node::ask_all).
    pub fn unflatten(self) -> A {
        self.0
    }
}

impl<A: IntoFuture<Output = Result<Result<T, X>, AskError>>, T, X> IntoFuture for TryAsk<A> {
    type Output = Result<T, CommandError<X>>;
    type IntoFuture = Map<A::IntoFuture, fn(A::Output) -> Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.0.into_future().map(|reply| reply?.map_err(CommandError::Rejected))
    }
}

/// A reference to an entity on a node, a client or a simulated cluster. It has a method for each
/// command that the attribute [`entity`](macro@crate::entity) defines.
pub trait Recipient {
    /// The kind of the entity.
    type Entity: EventSourced;
    /// The value to await for the reply to a command.
    type Ask<C: Command>: IntoFuture<Output = Result<C::Reply, AskError>>
    where
        Self::Entity: Handle<C>;

    /// Prepares a command for this entity.
    fn ask_of<C: Command>(this: &Self, command: C) -> Self::Ask<C>
    where
        Self::Entity: Handle<C>;
}

//! Definitions of commands, handlers and stub entities, and assertions on errors.

use std::fmt::Display;

pub(crate) use self::shared::{commands, handler};

#[path = "../../../../testkit/tests/it/macros.rs"]
mod shared;

/// Defines commands that report the outcome of a delivery, like [`commands`].
macro_rules! outcomes {
    ($($vis:vis struct $name:ident(Outcome<$of:ty>) -> $reply:ty;)*) => {$(
        commands! { $vis struct $name(Outcome<$of>) -> $reply; }

        impl From<Outcome<$of>> for $name {
            fn from(outcome: Outcome<$of>) -> Self {
                Self(outcome)
            }
        }
    )*};
}

/// Implements an entity of which only the kind and the types matter, because it never runs.
macro_rules! stub_entity {
    ($name:ident, kind = $kind:literal, state = $state:ty, event = $event:ty,
     command = $command:ty) => {
        impl EventSourced for $name {
            const KIND: &'static str = $kind;
            type State = $state;
            type Event = $event;
            type Commands = ($command,);

            fn apply(_: &mut $state, _: &$event) {}
        }

        handler!($name, $command, |_, _, _| Effect::reply(Default::default()));
    };
}

/// Asserts that a result is an error that matches a pattern, and returns the error.
macro_rules! assert_err {
    ($result:expr, $pattern:pat $(if $guard:expr)? $(,)?) => {{
        let Err(error) = $result else { panic!("expected an error: {}", stringify!($pattern)) };
        assert!(matches!(&error, $pattern $(if $guard)?), "unexpected error: {error}");
        error
    }};
}

/// Asserts that a result is an error with this commit status.
macro_rules! assert_commit_status {
    ($result:expr, $status:ident) => {{
        let Err(error) = $result else { panic!("expected an error") };
        assert_eq!(error.commit_status(), CommitStatus::$status, "{error}");
    }};
}

pub(crate) use assert_commit_status;
pub(crate) use assert_err;

pub(crate) use outcomes;
pub(crate) use stub_entity;

/// Asserts that a result is an error whose message contains `text`.
#[track_caller]
pub fn assert_err_contains<T>(result: Result<T, impl Display>, text: &str) {
    let Err(error) = result else { panic!("expected an error: {text}") };
    assert!(error.to_string().contains(text), "{text:?} is not in: {error}");
}

#[track_caller]
pub fn assert_mentions(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "no {part:?} in: {message}");
    }
}

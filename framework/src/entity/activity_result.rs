//! The commands through which the result of an activity returns to its entity.

use std::fmt;

use bytes::Bytes;
use duractor_journal::record::MAX_NAME_BYTES;
use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        CodecError,
        command::{Command, ReplyUpcasts, decode_reply, encode_reply},
        shape::layout::Layout,
    },
    entity::system_state::{Call, activities::PROMISE, waits::Wait},
};

/// The end of the name of every [`Finished`] command.
const SUFFIX: &str = "#finished";
/// The text between the names of the activity and the command in that of a [`Resumed`].
const INFIX: &str = "#resumes#";
/// The length to which the description of a lost reply is shortened. It may quote the reply.
const MAX_CAUSE_CHARS: usize = 500;

/// The command that returns the result of a [call](crate::Effect::call) to the entity that made it.
/// The entity handles it exactly once per call.
///
/// Handle it in a `#[handle]` method of the [entity](macro@crate::entity).
#[non_exhaustive]
pub struct Finished<A: Command> {
    /// The input of the call.
    pub input: A,
    /// The activity's reply, or the reason why there is none.
    pub result: Result<A::Reply, ActivityFailure>,
}

/// The command that continues the command `C`, which has [waited](crate::Effect::wait_for) for a
/// call to the activity `A`. The entity handles it exactly once per call, and its reply is the reply
/// to `C`.
///
/// Handle it in a `#[handle]` method of the [entity](macro@crate::entity). Its context has the
/// metadata of `C`, but not the request id.
#[non_exhaustive]
pub struct Resumed<C, A: Command> {
    /// The command that has waited. It is `None` if the wait began while a node ran Duractor 0.1, or
    /// if the command has more than 256 KiB or a version that this release no longer reads.
    pub command: Option<C>,
    /// The input of the call.
    pub input: A,
    /// The activity's reply, or the reason why there is none.
    pub result: Result<A::Reply, ActivityFailure>,
}

/// The reason why a call ended without a reply.
///
/// Except after [`Rejected`](Self::Rejected), the outside system may have executed the call, because
/// an attempt can succeed there and still time out or be interrupted here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ActivityFailure {
    /// The activity returned a [final error](crate::activity::ActivityError::reject).
    #[error("the call was rejected: {0}")]
    Rejected(String),
    /// The last attempt that the settings allow failed with this error, or an attempt succeeded but
    /// its reply [cannot be stored](crate::activity#results-that-the-entity-cannot-handle).
    #[error("every attempt failed, the last one with: {0}")]
    Exhausted(String),
    /// The entity [cancelled](crate::Effect::cancel_calls) the call.
    #[error("the call was cancelled")]
    Cancelled,
    /// An operator ended the call, for this reason.
    #[error("an operator failed the call: {0}")]
    ByOperator(String),
}

impl ActivityFailure {
    /// Returns the failure for a reply that cannot be stored. It is not a variant of its own,
    /// because entities store failures in events that earlier releases must read.
    pub(crate) fn reply_lost(cause: impl fmt::Display) -> Self {
        let text = format!("the activity succeeded, but its reply cannot be stored: {cause}");
        Self::Exhausted(text.chars().take(MAX_CAUSE_CHARS).collect())
    }
}

/// An encoded reply, or the reason why there is none.
pub(crate) type RawResult = Result<Bytes, ActivityFailure>;

/// Returns the activity whose result a command with this name carries, if any.
pub(crate) fn activity_of(command: &str) -> Option<&str> {
    command.strip_suffix(SUFFIX).or_else(|| Some(command.split_once(INFIX)?.0))
}

/// Returns the command that a [`Resumed`] with this name continues, if it is the application's.
pub(crate) fn resumed_by(command: &str) -> Option<&str> {
    command.split_once(INFIX).filter(|(activity, _)| *activity != PROMISE).map(|it| it.1)
}

/// Builds the [`Finished`] command for a call, or the [`Resumed`] if a command waits for it.
pub(crate) fn finished(
    input: &Call,
    result: &RawResult,
    wait: Option<&Wait>,
) -> Result<Call, CodecError> {
    let name = &input.command;
    let command = match wait {
        Some(wait) => format!("{name}{INFIX}{}", wait.waiter.command),
        None => format!("{name}{SUFFIX}"),
    };
    let original = wait.and_then(|wait| wait.command.as_ref());
    match postcard::to_stdvec(&(input.version, &input.payload, result, original)) {
        Ok(payload) => Ok(Call { command, version: 1, payload: payload.into() }),
        Err(error) => Err(CodecError::Encode { name: command, reason: error.to_string() }),
    }
}

fn encode<A: Command>(
    input: &A,
    result: &Result<A::Reply, ActivityFailure>,
    command: Option<Call>,
) -> Result<Bytes, CodecError> {
    let result = match result {
        Ok(reply) => Ok(encode_reply::<A>(reply)?),
        Err(failure) => Err(failure.clone()),
    };
    Ok(finished(&Call::of(input)?, &result, Some(&Wait { command, ..Wait::default() }))?.payload)
}

fn decode<A: Command>(
    version: u16,
    payload: &[u8],
) -> Result<(Finished<A>, Option<Call>), CodecError> {
    let malformed = |error: postcard::Error| CodecError::Malformed {
        name: Finished::<A>::NAME.to_owned(),
        version,
        reason: error.to_string(),
    };
    let (input_version, input, result, original): (u16, Bytes, RawResult, _) =
        postcard::from_bytes(payload).map_err(malformed)?;
    let result = match result {
        Ok(reply) => Ok(decode_reply::<A>(&reply)?),
        Err(failure) => Err(failure),
    };
    Ok((Finished { input: A::decode(input_version, &input)?, result }, original))
}

/// A name that is composed at compile time: its padded bytes, and its length.
pub(crate) struct Name([u8; 2 * MAX_NAME_BYTES + INFIX.len()], usize);

impl Name {
    pub(crate) const fn of(mut parts: &[&str]) -> Self {
        let mut name = Self([0; _], 0);
        while let [part, rest @ ..] = parts {
            let free = name.0.split_at_mut(name.1).1;
            free.split_at_mut(part.len()).0.copy_from_slice(part.as_bytes());
            (name.1, parts) = (name.1 + part.len(), rest);
        }
        name
    }

    pub(crate) const fn as_str(&self) -> &str {
        match str::from_utf8(self.0.split_at(self.1).0) {
            Ok(name) => name,
            Err(_) => SUFFIX,
        }
    }
}

impl<A: Command> Finished<A> {
    const COMPOSED_NAME: &'static Name = &Name::of(&[A::NAME, SUFFIX]);

    /// Creates the command, to test its handler.
    pub fn new(input: A, result: Result<A::Reply, ActivityFailure>) -> Self {
        Self { input, result }
    }
}

impl<A: Command> Command for Finished<A> {
    type Reply = ();
    const NAME: &'static str = Self::COMPOSED_NAME.as_str();
    const VERSION: u16 = 1;

    fn encode(&self) -> Result<Bytes, CodecError> {
        encode(&self.input, &self.result, None)
    }

    fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError> {
        Ok(decode(version, payload)?.0)
    }

    /// The input is stored until the call ends, so its shape is recorded with the entity's.
    fn layouts() -> Vec<Layout> {
        A::layouts()
    }
}

impl<A: Command<Reply: fmt::Debug> + fmt::Debug> fmt::Debug for Finished<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Finished")
            .field("input", &self.input)
            .field("result", &self.result)
            .finish()
    }
}

impl<C: Command, A: Command> Resumed<C, A> {
    const COMPOSED_NAME: &'static Name = &Name::of(&[A::NAME, INFIX, C::NAME]);

    /// Creates the command, to test its handler. Set its `command` if the handler needs that.
    pub fn new(input: A, result: Result<A::Reply, ActivityFailure>) -> Self {
        Self { input, result, command: None }
    }
}

impl<C: Command, A: Command> Command for Resumed<C, A> {
    type Reply = C::Reply;
    const NAME: &'static str = Self::COMPOSED_NAME.as_str();
    const VERSION: u16 = C::VERSION;
    const REPLY_VERSION: u16 = C::REPLY_VERSION;

    fn encode(&self) -> Result<Bytes, CodecError> {
        encode(&self.input, &self.result, self.command.as_ref().map(Call::of).transpose()?)
    }

    fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError> {
        let (Finished { input, result }, original) = decode(version, payload)?;
        let command = original.and_then(|it| C::decode(it.version, &it.payload).ok());
        Ok(Self { command, input, result })
    }

    fn layouts() -> Vec<Layout> {
        A::layouts()
    }

    fn reply_upcasts(all: &mut impl ReplyUpcasts<Self::Reply>) {
        C::reply_upcasts(all);
    }

    fn debug_reply(reply: &C::Reply) -> &dyn fmt::Debug {
        C::debug_reply(reply)
    }
}

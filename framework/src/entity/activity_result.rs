//! The command through which the result of an activity returns to its entity.

use std::fmt;

use bytes::Bytes;
use duractor_journal::record::MAX_NAME_BYTES;
use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        CodecError,
        command::{Command, decode_reply, encode_reply},
        shape::layout::Layout,
    },
    entity::system_state::Call,
};

/// The end of the name of every [`Finished`] command.
pub(crate) const SUFFIX: &str = "#finished";
/// The length to which the description of a lost reply is shortened. It may quote the reply.
const MAX_CAUSE_CHARS: usize = 500;

/// The command that returns the result of a [call](crate::Effect::call) to the entity that made it.
/// The entity handles it exactly once per call.
///
/// List `Finished<A>` in the entity's `Commands`, and implement `Handle` for it.
#[non_exhaustive]
pub struct Finished<A: Command> {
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

/// Builds the [`Finished`] command for a call.
pub(crate) fn finished(input: &Call, result: &RawResult) -> Result<Call, CodecError> {
    let command = format!("{}{SUFFIX}", input.command);
    match postcard::to_stdvec(&(input.version, &input.payload, result)) {
        Ok(payload) => Ok(Call { command, version: 1, payload: payload.into() }),
        Err(error) => Err(CodecError::Encode { name: command, reason: error.to_string() }),
    }
}

impl<A: Command> Finished<A> {
    const PADDED_NAME: &'static [u8; MAX_NAME_BYTES + SUFFIX.len()] = &{
        let mut padded = [0; MAX_NAME_BYTES + SUFFIX.len()];
        let (name, rest) = padded.split_at_mut(A::NAME.len());
        name.copy_from_slice(A::NAME.as_bytes());
        rest.split_at_mut(SUFFIX.len()).0.copy_from_slice(SUFFIX.as_bytes());
        padded
    };

    /// Creates the command, to test its handler.
    pub fn new(input: A, result: Result<A::Reply, ActivityFailure>) -> Self {
        Self { input, result }
    }
}

impl<A: Command> Command for Finished<A> {
    type Reply = ();
    const NAME: &'static str =
        match str::from_utf8(Self::PADDED_NAME.split_at(A::NAME.len() + SUFFIX.len()).0) {
            Ok(name) => name,
            Err(_) => SUFFIX,
        };
    const VERSION: u16 = 1;

    fn encode(&self) -> Result<Bytes, CodecError> {
        let result = match &self.result {
            Ok(reply) => Ok(encode_reply::<A>(reply)?),
            Err(failure) => Err(failure.clone()),
        };
        Ok(finished(&Call::of(&self.input)?, &result)?.payload)
    }

    fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError> {
        let malformed = |error: postcard::Error| CodecError::Malformed {
            name: Self::NAME.to_owned(),
            version,
            reason: error.to_string(),
        };
        let (input_version, input, result): (u16, Bytes, RawResult) =
            postcard::from_bytes(payload).map_err(malformed)?;
        let result = match result {
            Ok(reply) => Ok(decode_reply::<A>(&reply)?),
            Err(failure) => Err(failure),
        };
        Ok(Self { input: A::decode(input_version, &input)?, result })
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

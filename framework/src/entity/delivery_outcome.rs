//! The outcome of a delivery, as reported to the entity that sent it.

use std::{fmt, marker::PhantomData};

use bytes::Bytes;
use duractor_journal::EntityId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::{
    CodecError,
    command::{Command, decode_reply},
};

/// The outcome of a command that was [delivered](crate::Effect::deliver_then) to another entity.
///
/// The sender receives it in a command whose only field is the `Outcome`.
///
/// # Examples
///
/// ```
/// use duractor::{Command, Outcome};
///
/// #[derive(Command)]
/// #[command(reply = Result<(), String>)]
/// struct Charge {
///     cents: u64,
/// }
///
/// #[derive(Command)]
/// #[command(reply = ())]
/// struct Charged(Outcome<Charge>);
///
/// impl From<Outcome<Charge>> for Charged {
///     fn from(outcome: Outcome<Charge>) -> Self {
///         Charged(outcome)
///     }
/// }
/// ```
pub struct Outcome<C: Command> {
    data: OutcomeFields,
    command: PhantomData<fn() -> C>,
}

/// The contents of an outcome. Stored, so the field order must not change.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct OutcomeFields {
    by: EntityId,
    number: u64,
    result: Result<Bytes, String>,
}

/// The reason why a delivery has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeliveryError {
    /// The delivery was abandoned, for example because an operator ended it or the receiver is
    /// erased. The command was not executed, unless `reason` says otherwise.
    #[error("the delivery was abandoned: {reason}")]
    GivenUp {
        /// The last error from the receiver's node.
        reason: String,
    },
    /// The command was executed, but its reply is unavailable. Either the reply has a version that
    /// this release does not know, or it was lost in transit and the receiver cannot repeat it. The
    /// receiver stores replies of up to 1 MiB. After a day, it must find them among its events.
    #[error("the command was executed, but its reply cannot be read: {0}")]
    Unreadable(CodecError),
    /// The [ask](crate::Effect::ask) would have waited for itself. It was not executed.
    #[error("the entities wait for each other: {}", cycle_text(entities))]
    Cycle {
        /// The entities of the cycle, from the one that has asked. Each waits for the next, and the
        /// last for the first.
        entities: Vec<EntityId>,
    },
}

pub(crate) fn cycle_text(entities: &[EntityId]) -> String {
    Vec::from_iter(entities.iter().chain(entities.first()).map(ToString::to_string)).join(" -> ")
}

impl<C: Command> Outcome<C> {
    /// Returns the id of the receiver.
    #[must_use]
    pub fn by(&self) -> &EntityId {
        &self.data.by
    }

    /// Returns the delivery's number, which is unique per sender. Numbers increase, with gaps.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.data.number
    }

    /// Returns the receiver's reply.
    ///
    /// # Errors
    ///
    /// Returns [`DeliveryError`] if the delivery was abandoned or the reply cannot be decoded.
    pub fn reply(&self) -> Result<C::Reply, DeliveryError> {
        match &self.data.result {
            Ok(reply) => decode_reply::<C>(reply).map_err(DeliveryError::Unreadable),
            Err(reason) => Err(DeliveryError::GivenUp { reason: reason.clone() }),
        }
    }

    /// Creates a placeholder outcome, used to check the encoding of the command that carries it.
    pub(crate) fn sample(by: EntityId) -> Self {
        let data = OutcomeFields { by, number: 0, result: Err(String::new()) };
        Self { data, command: PhantomData }
    }
}

/// Encodes the payload of the command that carries an outcome.
pub(crate) fn payload(
    by: &EntityId,
    number: u64,
    result: Result<Bytes, String>,
) -> Result<Bytes, postcard::Error> {
    let data = OutcomeFields { by: by.clone(), number, result };
    postcard::to_extend(&data, Vec::new()).map(Bytes::from)
}

impl<C: Command> Clone for Outcome<C> {
    fn clone(&self) -> Self {
        Self { data: self.data.clone(), command: PhantomData }
    }
}

impl<C: Command> fmt::Debug for Outcome<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OutcomeFields { by, number, result } = &self.data;
        let replied = result.is_ok();
        f.debug_struct("Outcome")
            .field("by", by)
            .field("number", number)
            .field("answered", &replied)
            .finish()
    }
}

impl<C: Command> Serialize for Outcome<C> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.data.serialize(serializer)
    }
}

impl<'de, C: Command> Deserialize<'de> for Outcome<C> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self { data: OutcomeFields::deserialize(deserializer)?, command: PhantomData })
    }
}

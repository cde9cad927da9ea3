//! The command through which another entity's answer returns to the entity that has asked.

use std::fmt;

use bytes::Bytes;
use duractor_journal::EntityId;

use crate::{
    Command,
    codec::{
        CodecError,
        command::{ReplyUpcasts, decode_reply, encode_reply},
        stored_name::ANSWERS as INFIX,
    },
    entity::{activity_result::Name, delivery_outcome::DeliveryError, system_state::Call},
};

/// The command that continues the command `C`, which has [asked](crate::Effect::ask) another entity
/// to execute `A`. The entity handles it exactly once per ask, and its reply is the reply to `C`.
///
/// Handle it in a `#[handle]` method of the [entity](macro@crate::entity). Its context has the
/// metadata of `C`, but not the request id.
#[non_exhaustive]
pub struct Answered<C, A: Command> {
    /// The command that has waited.
    pub command: C,
    /// The command that was sent to the other entity.
    pub input: A,
    /// That entity's reply, or the reason why there is none.
    pub result: Result<A::Reply, DeliveryError>,
}

/// Makes an entity refuse an ask that it has not begun to handle, because that closes a cycle. The
/// entity stores the cycle as its reply to the ask, under this command's name.
#[derive(Command)]
#[command(reply = Vec<EntityId>, name = "duractor.refuse-ask")]
pub(crate) struct RefuseAsk {
    pub(crate) from: EntityId,
    pub(crate) number: u64,
    pub(crate) cycle: Vec<EntityId>,
}

/// An encoded reply, or the reason why the ask was abandoned.
type RawAnswer = Result<Bytes, String>;

/// Returns the command that an [`Answered`] with this name continues.
pub(crate) fn answered_by(command: &str) -> Option<&str> {
    Some(command.split_once(INFIX)?.1)
}

/// Builds the [`Answered`] for a command that has sent `input`. The payload can be stored.
pub(crate) fn answered(
    command: &Call,
    input: &Call,
    answer: &RawAnswer,
) -> Result<Call, CodecError> {
    let name = [&input.command, INFIX, &command.command].concat();
    let fields = (command.version, &command.payload, input.version, &input.payload, answer);
    match postcard::to_stdvec(&fields) {
        Ok(payload) => Ok(Call { command: name, version: 1, payload: payload.into() }),
        Err(error) => Err(CodecError::Encode { name, reason: error.to_string() }),
    }
}

impl<C: Command, A: Command> Answered<C, A> {
    const COMPOSED_NAME: &'static Name = &Name::of(&[A::NAME, INFIX, C::NAME]);

    /// Creates the command, to test its handler.
    pub fn new(command: C, input: A, result: Result<A::Reply, DeliveryError>) -> Self {
        Self { command, input, result }
    }
}

impl<C: Command, A: Command> Command for Answered<C, A> {
    type Reply = C::Reply;
    const NAME: &'static str = Self::COMPOSED_NAME.as_str();
    const VERSION: u16 = C::VERSION;
    const REPLY_VERSION: u16 = C::REPLY_VERSION;

    fn encode(&self) -> Result<Bytes, CodecError> {
        let answer = match &self.result {
            Ok(reply) => Ok(encode_reply::<A>(reply)?),
            Err(DeliveryError::Cycle { entities }) => Ok(encode_reply::<RefuseAsk>(entities)?),
            Err(DeliveryError::Unreadable(_)) => Ok(Bytes::new()),
            Err(DeliveryError::GivenUp { reason }) => Err(reason.clone()),
        };
        Ok(answered(&Call::of(&self.command)?, &Call::of(&self.input)?, &answer)?.payload)
    }

    fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError> {
        let malformed = |error: postcard::Error| CodecError::Malformed {
            name: Self::NAME.to_owned(),
            version,
            reason: error.to_string(),
        };
        let (command_version, command, input_version, input, answer): (_, _, _, _, Result<_, _>) =
            postcard::from_bytes(payload).map_err(malformed)?;
        let result = match answer.map(|reply: &[u8]| (reply, decode_reply::<A>(reply))) {
            Ok((_, Ok(reply))) => Ok(reply),
            Ok(([], Err(error))) => Err(DeliveryError::Unreadable(error)),
            // Any other reply waits for a release that can read it.
            Ok((reply, Err(error))) => {
                let entities = decode_reply::<RefuseAsk>(reply).or(Err(error))?;
                Err(DeliveryError::Cycle { entities })
            }
            Err(reason) => Err(DeliveryError::GivenUp { reason }),
        };
        Ok(Self::new(
            C::decode(command_version, command)?,
            A::decode(input_version, input)?,
            result,
        ))
    }

    fn reply_upcasts(all: &mut impl ReplyUpcasts<Self::Reply>) {
        C::reply_upcasts(all);
    }

    fn debug_reply(reply: &C::Reply) -> &dyn fmt::Debug {
        C::debug_reply(reply)
    }
}

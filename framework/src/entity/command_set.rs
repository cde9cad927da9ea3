//! Tuples of commands: which commands an entity takes, and how one that arrives as bytes is read.

use std::{
    any::{Any, TypeId},
    panic::catch_unwind,
};

use bytes::Bytes;

use crate::{
    codec::{CodecError, Schema, command::Command},
    entity::{
        effect::Handle,
        envelope::{Away, away},
        erased_effect::{BoxEnvelope, Options, panic_text},
        error::AskError,
        event_sourced::{CommandSet, EventSourced},
    },
};

/// A command's bytes, with what its caller said beside them.
pub(crate) struct Raw {
    pub(crate) version: u16,
    pub(crate) payload: Bytes,
    pub(crate) options: Options,
    pub(crate) reply: Away,
}

/// Reads a command. Where it cannot be read, its caller has heard so.
pub(crate) type Door<E> = fn(Raw) -> Option<BoxEnvelope<E>>;

fn read<E: Handle<C>, C: Command>(raw: Raw) -> Option<BoxEnvelope<E>> {
    let Raw { version, payload, options, reply } = raw;
    // It runs code of the user's, as an upcast, on the task that reads a link.
    let decoded = catch_unwind(|| C::decode(version, &payload)).unwrap_or_else(|panic| {
        let (name, reason) = (C::NAME.to_owned(), panic_text(panic.as_ref()));
        Err(CodecError::Malformed { name, version, reason })
    });
    match decoded {
        Ok(command) => Some(away::<E, C>(command, options, reply)),
        Err(error) => {
            reply.send(Err(AskError::Codec(error)));
            None
        }
    }
}

/// The door for a command of this name.
pub(crate) fn door<E: EventSourced>(name: &str) -> Option<Door<E>> {
    E::Commands::door(name)?.downcast::<Door<E>>().ok().map(|door| *door)
}

macro_rules! command_sets {
    ($($command:ident)*) => {
        impl<E, $($command),*> CommandSet<E> for ($($command,)*)
        where
            $($command: Command, E: Handle<$command>,)*
        {
            fn contains(command: TypeId) -> bool {
                [$(TypeId::of::<$command>()),*].contains(&command)
            }

            fn schemas() -> Vec<Schema> {
                vec![$($command::schema()),*]
            }

            fn door(name: &str) -> Option<Box<dyn Any>> {
                $(if name == $command::NAME {
                    return Some(Box::new(read::<E, $command> as Door<E>));
                })*
                None
            }
        }
    };
}

/// Sets of each size up to that of the list.
macro_rules! command_sets_up_to {
    ($first:ident $($rest:ident)*) => {
        command_sets!($first $($rest)*);
        command_sets_up_to!($($rest)*);
    };
    () => {};
}

command_sets_up_to!(A B C D F G H I J K L M N O P Q R S T U V W X Y);

/// Refuses a command that the kind does not list.
pub(crate) fn check_known<E: Handle<C>, C: Command>() -> Result<(), AskError> {
    if E::Commands::contains(TypeId::of::<C>()) {
        return Ok(());
    }
    Err(AskError::UnknownCommand { kind: E::KIND.to_owned(), command: C::NAME.to_owned() })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use duractor_journal::EntityId;

    use super::*;
    use crate::entity::state_machine::tests::Sum;

    /// Cause: a command was read unguarded on the task that reads a link, and reading it may run code of
    /// the user's that panics. Consequence: nothing more came over that link, which stayed up: commands
    /// timed out, and its groups could not commit. Fix: the caller hears of the panic.
    #[test]
    fn a_command_whose_reading_panics_is_refused() {
        let (said, heard) = mpsc::channel();
        let entity = EntityId::new("sum", "a").expect("valid");
        let reply = Away::new(entity, move |answer| drop(said.send(answer)));
        let (payload, options) = (Bytes::new(), Options::default());
        let read = door::<Sum>("Add").expect("a command of its");
        assert!(read(Raw { version: 13, payload, options, reply }).is_none());
        let heard = heard.recv().expect("an answer");
        let Err(AskError::Codec(CodecError::Malformed { reason, .. })) = heard else {
            panic!("{heard:?}")
        };
        assert!(reason.contains("unlucky"), "{reason}");
    }
}

//! Command tuples: the set of commands that an entity accepts, and their decoding from bytes.

use std::{
    any::{Any, TypeId},
    marker::PhantomData,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;

use crate::{
    codec::{
        CodecError, Schema,
        command::Command,
        declare::CommandLayout,
        nesting::{MAX_DEPTH, MAX_STORED_DEPTH, with_max_depth},
    },
    entity::{
        effect::Handle,
        envelope::{RemoteReply, remote},
        erased::DynEntity,
        erased_effect::{BoxEnvelope, Options, panic_text},
        error::AskError,
        event_sourced::CommandSet,
    },
};

/// An encoded command with its caller's options and reply handle.
pub(crate) struct RawCommand {
    pub(crate) version: u16,
    pub(crate) payload: Bytes,
    pub(crate) options: Options,
    pub(crate) reply: RemoteReply,
}

/// A function that decodes a command. On failure it sends the error to the caller and returns
/// `None`.
pub(crate) type CommandDecoder = fn(RawCommand) -> Option<BoxEnvelope>;

fn read<E: Handle<C>, C: Command>(raw: RawCommand) -> Option<BoxEnvelope> {
    let mut command = None;
    let (options, reply) = raw.decode(C::NAME, &mut |version, payload| {
        command = Some(C::decode(version, payload)?);
        Ok(())
    })?;
    Some(remote::<E, C>(command?, options, reply))
}

type Decode<'a> = &'a mut dyn FnMut(u16, &[u8]) -> Result<(), CodecError>;

impl RawCommand {
    /// Passes the payload to `decode`. If that fails, sends the error to the caller.
    fn decode(self, name: &str, decode: Decode<'_>) -> Option<(Options, RemoteReply)> {
        let Self { version, payload, options, reply } = self;
        // A command with an origin was stored, as a delivery or a reminder.
        let depth = if options.origin().is_some() { MAX_STORED_DEPTH } else { MAX_DEPTH };
        let decode = || with_max_depth(depth, || decode(version, &payload));
        // Decoding can run user code, such as an upcast, on the task that reads a link.
        let decoded = catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(|panic| {
            let reason = panic_text(panic.as_ref());
            Err(CodecError::Malformed { name: name.to_owned(), version, reason })
        });
        match decoded {
            Ok(()) => Some((options, reply)),
            Err(error) => {
                reply.send(Err(AskError::Codec(error)));
                None
            }
        }
    }
}

/// Returns the decoder for the command with this name.
pub(crate) fn door(entity: &dyn DynEntity, name: &str) -> Option<CommandDecoder> {
    entity.door(name)?.downcast::<CommandDecoder>().ok().map(|door| *door)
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

            fn layouts() -> Vec<CommandLayout> {
                vec![$(CommandLayout::of::<$command>()),*]
            }

            fn door(name: &str) -> Option<Box<dyn Any>> {
                $(if name == $command::NAME {
                    return Some(Box::new(read::<E, $command> as CommandDecoder));
                })*
                None
            }
        }
    };
}

/// Implements `CommandSet` for tuples of every size up to the length of the list.
macro_rules! command_sets_up_to {
    ($first:ident $($rest:ident)*) => {
        command_sets!($first $($rest)*);
        command_sets_up_to!($($rest)*);
    };
    () => {};
}

command_sets_up_to!(A B C D F G H I J K L M N O P Q R S T U V W X Y);

/// The commands of two sets.
pub struct Chain<A, B>(PhantomData<(A, B)>);

impl<E, A: CommandSet<E>, B: CommandSet<E>> CommandSet<E> for Chain<A, B> {
    fn contains(command: TypeId) -> bool {
        A::contains(command) || B::contains(command)
    }

    fn schemas() -> Vec<Schema> {
        [A::schemas(), B::schemas()].concat()
    }

    fn layouts() -> Vec<CommandLayout> {
        [A::layouts(), B::layouts()].concat()
    }

    fn door(name: &str) -> Option<Box<dyn Any>> {
        A::door(name).or_else(|| B::door(name))
    }
}

/// Lists any number of commands, where a tuple has room for 24: `type Commands = commands![Add,
/// Get];`.
#[doc(hidden)]
#[macro_export]
macro_rules! __commands {
    (
        $a:ty, $b:ty, $c:ty, $d:ty, $e:ty, $f:ty, $g:ty, $h:ty,
        $i:ty, $j:ty, $k:ty, $l:ty, $m:ty, $n:ty, $o:ty, $p:ty, $($rest:ty),+ $(,)?
    ) => {
        $crate::__private::Chain<
            ($a, $b, $c, $d, $e, $f, $g, $h, $i, $j, $k, $l, $m, $n, $o, $p),
            $crate::entities::commands![$($rest),+],
        >
    };
    ($($command:ty),+ $(,)?) => { ($($command,)+) };
}

/// Rejects a command that is not in the kind's `Commands`.
pub(crate) fn check_known<E: Handle<C>, C: Command>() -> Result<(), AskError> {
    if E::Commands::contains(TypeId::of::<C>()) {
        return Ok(());
    }
    Err(AskError::unknown_command(E::KIND, C::NAME))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use duractor_journal::EntityId;

    use super::*;
    use crate::entity::state_machine::tests::Sum;

    /// Decoding runs user code on the link's reader task, so a panic must become an error for the
    /// caller.
    #[test]
    fn panic_while_decoding_rejects_command() {
        let (sender, received) = mpsc::channel();
        let entity = EntityId::new("sum", "a").expect("valid");
        let reply = RemoteReply::new(entity, move |reply_result| drop(sender.send(reply_result)));
        let (payload, options) = (Bytes::new(), Options::default());
        let read =
            door(&*crate::entity::erased::erase(Sum.into()), "Add").expect("a known command");
        assert!(read(RawCommand { version: 13, payload, options, reply }).is_none());
        let received = received.recv().expect("a reply");
        let Err(AskError::Codec(CodecError::Malformed { reason, .. })) = received else {
            panic!("{received:?}")
        };
        assert!(reason.contains("unlucky"), "{reason}");
    }
}

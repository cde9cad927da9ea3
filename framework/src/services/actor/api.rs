//! The traits that an application implements for its actors.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use ractor::{Actor, ActorCell, Message, RpcReplyPort};
use tokio::sync::oneshot;

use crate::codec::{
    CodecError,
    command::{Command, encode_reply},
    declare::CommandLayout,
    nesting::{MAX_DEPTH, with_max_depth},
};

/// The kind of the ids to which commands for actors are addressed. It has no entities.
pub(super) const KIND: &str = "duractor.actor";

/// A ractor actor of which one instance runs in the whole cluster.
///
/// Its name and placement are its identity. A release that changes either has a different
/// singleton, which runs beside the old one during a rolling upgrade, and has unrelated tokens.
///
/// # Examples
///
/// ```
/// use duractor::{Command, Node, actor::{Accept, SingletonActor}};
/// use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
///
/// struct Tickets;
/// struct Draw(RpcReplyPort<u64>);
/// impl ractor::Message for Draw {}
///
/// impl Actor for Tickets {
///     type Msg = Draw;
///     type State = u64;
///     type Arguments = u64;
///
///     async fn pre_start(&self, _: ActorRef<Draw>, first: u64) -> Result<u64, ActorProcessingErr> {
///         Ok(first)
///     }
///
///     async fn handle(
///         &self,
///         _: ActorRef<Draw>,
///         Draw(reply): Draw,
///         next: &mut u64,
///     ) -> Result<(), ActorProcessingErr> {
///         let _ = reply.send(*next);
///         *next += 1;
///         Ok(())
///     }
/// }
///
/// #[derive(Command)]
/// #[command(reply = u64)]
/// struct Next;
///
/// impl SingletonActor for Tickets {
///     const NAME: &'static str = "tickets";
///     type Commands = (Next,);
/// }
///
/// impl Accept<Next> for Tickets {
///     fn message(_: Next, reply: RpcReplyPort<u64>) -> Draw {
///         Draw(reply)
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// let node = Node::builder(dir.path()).singleton_actor(|_| (Tickets, 1)).start().await?;
/// assert_eq!(node.singleton_actor::<Tickets>().ask(Next).await?.reply, 1);
/// node.shutdown().await;
/// # Ok(())
/// # }
/// ```
pub trait SingletonActor: Actor {
    /// The singleton's name, which is unique among all singletons. It is not put in ractor's
    /// registry.
    const NAME: &'static str;
    /// Whether the actor runs on the cluster leader. Otherwise its name determines its shard.
    const ON_LEADER: bool = false;
    /// The commands that the actor [accepts](Accept), as a tuple of up to 16.
    type Commands: ActorCommands<Self>;
}

/// The conversion of a command from any node into a message for an actor.
pub trait Accept<C: Command>: Actor {
    /// Creates the message. If it has no reply port, send the reply here; the caller then gets it
    /// once the message is in the actor's mailbox.
    fn message(command: C, reply: RpcReplyPort<C::Reply>) -> Self::Msg;
}

/// A tuple of commands that an actor [accepts](Accept).
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a tuple of up to 16 commands that `{A}` accepts",
    note = "implement `Accept` for each command, and write a single one as `(Command,)`"
)]
pub trait ActorCommands<A> {
    #[doc(hidden)]
    fn doors() -> Vec<Door>;
}

macro_rules! tuples {
    ($($command:ident)*) => {
        impl<A: Actor $(+ Accept<$command>)*, $($command: Command),*> ActorCommands<A>
            for ($($command,)*)
        {
            fn doors() -> Vec<Door> {
                vec![$(Door {
                    layout: CommandLayout::of::<$command>(),
                    send: send::<A, $command>,
                }),*]
            }
        }
        tuples!(@shorter $($command)*);
    };
    (@shorter) => {};
    (@shorter $first:ident $($rest:ident)*) => { tuples!($($rest)*); };
}

tuples!(C1 C2 C3 C4 C5 C6 C7 C8 C9 C10 C11 C12 C13 C14 C15 C16);

/// A ractor message around a value of any type. Its actors are not announced to other processes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Local<T>(pub T);

impl<T: Send + 'static> Message for Local<T> {}

/// An encoded reply, or `None` if the actor has dropped the reply port.
pub(super) type Reply = BoxFuture<'static, Option<Result<Bytes, CodecError>>>;
/// The reply to come, or `None` if the actor accepts no more messages.
type Sent = Result<Option<Reply>, CodecError>;

/// One of an actor's commands, with its type erased.
pub struct Door {
    pub(super) layout: CommandLayout,
    /// Takes the command's version, its payload and the caller's timeout.
    pub(super) send: fn(&ActorCell, u16, &[u8], Duration) -> Sent,
}

fn send<A: Accept<C>, C: Command>(
    actor: &ActorCell,
    version: u16,
    payload: &[u8],
    timeout: Duration,
) -> Sent {
    let command = with_max_depth(MAX_DEPTH, || C::decode(version, payload))?;
    let (port, reply) = oneshot::channel::<C::Reply>();
    let is_sent = actor.send_message(A::message(command, (port, timeout).into())).is_ok();
    Ok(is_sent.then(|| async move { Some(encode_reply::<C>(&reply.await.ok()?)) }.boxed()))
}

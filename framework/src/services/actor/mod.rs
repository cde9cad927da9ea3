//! Ordinary [ractor](https://docs.rs/ractor) actors: running one as a cluster singleton, and
//! keeping existing ones compiling.
//!
//! Implement [`SingletonActor`] for an actor, and [`Accept`] for each command that other nodes may
//! send it. Then [register](crate::NodeBuilder::singleton_actor) it on every node, and reach it
//! through [`Node::singleton_actor`](crate::Node::singleton_actor).
//!
//! # Migrating an application that uses ractor
//!
//! Duractor turns on the `cluster` feature of ractor 0.16 for the whole program. That feature
//! removes the implementation of `Message` for all types, so this no longer compiles:
//!
//! ```compile_fail,E0277
//! enum Job<T> { Run(T) }
//! fn is_message<M: ractor::Message>() {}
//! is_message::<Job<u8>>();
//! ```
//!
//! Add one line for each message type. Its fields need no traits, and its actors stay local.
//!
//! ```
//! enum Job<T> { Run(T) }
//! impl<T: Send + 'static> ractor::Message for Job<T> {}
//! # fn is_message<M: ractor::Message>() {}
//! # is_message::<Job<u8>>();
//! ```
//!
//! | Message type | Change |
//! |---|---|
//! | Your own | The line above |
//! | Another crate's, `usize`, a tuple or an `Option` | Wrap it in [`Local`] |
//! | `()`, `bool`, `char`, `String`, a number of fixed size, or a `Vec` of those except `()` and `String` | It still compiles, but wrap it in [`Local`] if the node has a cluster |
//!
//! ractor announces every actor with a type of the last row to all linked processes. Each of them
//! spawns a proxy, which joins the actor's process groups. When the proxy stops, it removes the
//! actor's name from that process's registry, even if a local actor has that name.
//!
//! The keys of a ractor factory must also implement `BytesConvertable`. Duractor does not compile
//! with ractor's `async-trait` feature.

mod api;
mod host;
mod reference;
mod supervisor;

use std::{collections::BTreeMap, sync::Arc};

pub use self::{
    api::{Accept, ActorCommands, Local, SingletonActor},
    reference::{Fenced, SingletonRef},
};
use self::{
    api::{Door, KIND},
    host::{Host, Hosts},
};
use super::singleton::{Singleton, SingletonSpec, erased};
use crate::{
    codec::{Schema, catalog::Declared, check_schemas},
    runtime::{
        error::NodeError,
        service::{Declarations, Service},
    },
};

#[derive(Default)]
pub(crate) struct ActorService {
    hosts: BTreeMap<&'static str, Arc<Host>>,
}

impl ActorService {
    /// Adds an actor, and returns the singleton that runs it.
    pub(crate) fn add<A: SingletonActor>(
        &mut self,
        create: impl Fn(Singleton) -> (A, A::Arguments) + Send + Sync + 'static,
    ) -> Result<SingletonSpec, NodeError> {
        let doors = A::Commands::doors();
        let schema = |door: &Door| Schema { name: door.layout.name, version: door.layout.version };
        let invalid = |error| NodeError::Schemas { kind: A::NAME, what: "commands", error };
        check_schemas(&doors.iter().map(schema).collect::<Vec<_>>()).map_err(invalid)?;
        let host = Arc::new(Host::new(doors));
        self.hosts.insert(A::NAME, host.clone());
        let run = erased(move |singleton: Singleton| {
            let (actor, arguments) = create(singleton.clone());
            supervisor::run(host.clone(), singleton, actor, arguments)
        });
        SingletonSpec::placed(A::NAME, A::ON_LEADER, run)
    }
}

impl Service for ActorService {
    fn declare(&self, node: &mut Declarations) {
        node.state(Hosts(self.hosts.clone()));
        node.handlers.kinds.push((KIND, Box::new(host::inbound)));
    }
}

/// Returns the shapes of an actor's commands and replies.
pub(crate) fn shapes<A: SingletonActor>() -> Vec<Declared> {
    let kind = format!("{KIND}.{}", A::NAME);
    A::Commands::doors().iter().flat_map(|door| door.layout.declare(&kind)).collect()
}

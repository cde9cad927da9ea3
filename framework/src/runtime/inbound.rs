//! The dispatcher, which passes each encoded command that arrives to a service or to its entity.

use std::sync::{Arc, Weak};

use duractor_journal::{EntityId, ShardId};
use futures_util::future::BoxFuture;

use crate::{
    entity::{envelope::RemoteReply, error::AskError, system_state::is_reserved},
    runtime::{
        all_voters,
        node_context::NodeContext,
        remote_inspect,
        wakeups::{is_address, is_outdated},
    },
    sharding::router::{Host, InboundCommand},
    support::task::in_background,
};

/// A service's receiver of encoded commands. Must not block.
pub(crate) type Handler = Box<dyn Fn(Arc<NodeContext>, InboundCommand) + Send + Sync>;

/// Whether the dispatcher counts a client's command against its tenant's rate limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RateLimit {
    Counted,
    /// The command is free, or its handler counts it.
    Exempt,
}

/// The services' handlers.
#[derive(Default)]
pub(crate) struct Handlers {
    /// By kind, for the kinds that have no entities. Such a handler gets every command for its
    /// kind, on any node and without any check.
    pub(crate) kinds: Vec<(&'static str, Handler)>,
    /// By command. Such a handler runs only on the owner of the command's shard, or on a node that
    /// [stands in](NodeContext::stands_in) for it.
    pub(crate) commands: Vec<(&'static str, RateLimit, Handler)>,
}

/// The dispatcher of encoded commands, both from callers on other nodes and from the framework
/// itself.
pub(crate) struct CommandDispatcher {
    pub(crate) shared: Weak<NodeContext>,
    pub(crate) handlers: Handlers,
}

impl Host for CommandDispatcher {
    fn make_ready(&self, entities: Vec<EntityId>) -> BoxFuture<'static, ()> {
        let kinds = self.shared.upgrade().and_then(|shared| shared.all_kinds()).unwrap_or_default();
        let ready = entities.into_iter().filter_map(move |id| {
            let kind = kinds.iter().find(|kind| kind.name() == id.kind())?;
            Some(kind.clone().preload(id))
        });
        // The most heavily used entities come first.
        Box::pin(in_background(ready))
    }

    fn check_owner(&self, shard: ShardId) -> Result<(), AskError> {
        let shared = self.shared.upgrade().ok_or(AskError::ShuttingDown)?;
        shared.shard(shard).ok_or(AskError::ShuttingDown)?.hold.check()
    }

    fn is_closed(&self) -> bool {
        self.shared.upgrade().is_none_or(|shared| shared.status.closed_error().is_some())
    }

    fn inbound(&self, inbound: InboundCommand) {
        let node = self.shared.upgrade().and_then(|shared| Some((shared.all_kinds()?, shared)));
        let Some((kinds, shared)) = node else {
            return inbound.reply.send(Err(AskError::ShuttingDown));
        };
        let kind = inbound.entity.kind();
        if let Some((_, handler)) = self.handlers.kinds.iter().find(|(name, _)| *name == kind) {
            return handler(shared, inbound);
        }
        // Check ownership before decoding, because the shard's owner may run a release that knows
        // commands that this one does not.
        let shard = shared.map.of(&inbound.entity);
        if let Err(error) = shared.check_accepts(shard)
            && !shared.stands_in(shard, &inbound.command)
        {
            return inbound.reply.send(Err(error));
        }
        let Some(inbound) = check_address(&shared, inbound) else { return };
        let service = self.handlers.commands.iter().find(|(name, ..)| *name == inbound.command);
        if inbound.options.is_from_client()
            && service.is_none_or(|(_, limit, _)| *limit == RateLimit::Counted)
            && let Err(error) = shared.admit_caller(&inbound.entity, 1)
        {
            return inbound.reply.send(Err(error));
        }
        if let Some((.., handler)) = service {
            return handler(shared, inbound);
        }
        match kinds.iter().find(|kind| kind.name() == inbound.entity.kind()) {
            Some(kind) if remote_inspect::is_known(&inbound.command) => {
                remote_inspect::inbound(shared, kind.clone(), inbound);
            }
            Some(kind) => kind.clone().inbound(all_voters::hold_reply(&shared, inbound)),
            None => {
                let error = AskError::unknown_command(inbound.entity.kind(), &inbound.command);
                inbound.reply.send(Err(error));
            }
        }
    }
}

/// Rejects a request about a whole shard if its sender has another map of that shard. Otherwise
/// returns it, with a reply that fails if the shard is split meanwhile.
fn check_address(shared: &NodeContext, inbound: InboundCommand) -> Option<InboundCommand> {
    // The wakeup index has the same kind as the addresses, but only its commands are not reserved.
    if !is_reserved(&inbound.command) || !is_address(&inbound.entity) {
        return Some(inbound);
    }
    let map = shared.map.clone();
    let known = shared.map.get();
    let shard = known.of(&inbound.entity);
    if is_outdated(&inbound.entity, &known) {
        let reason = "it was split, and the sender or its owner does not know that yet".to_owned();
        inbound.reply.send(Err(AskError::Unavailable { shard, reason }));
        return None;
    }
    let sender = inbound.reply;
    let reply = RemoteReply::new(inbound.entity.clone(), move |result| {
        sender.send(match map.was_split(shard, &known) {
            true => Err(AskError::outcome_unknown(shard, "it was split during the request")),
            false => result,
        });
    });
    Some(InboundCommand { reply, ..inbound })
}

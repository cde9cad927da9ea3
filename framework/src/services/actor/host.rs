//! The delivery of commands to an actor, on the node that runs it.
//!
//! A command travels like one for an entity. Its address is an id in the actor's shard, whose key
//! is the actor's name, a slash and a suffix. Its reply is the token as 8 little-endian bytes,
//! followed by the encoded reply.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{CommitStatus, EntityId, InvalidId, Member, ShardId, ShardMap};
use parking_lot::Mutex;
use ractor::ActorCell;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};

use super::api::{Door, KIND};
use crate::{
    codec::CodecError,
    entity::{error::AskError, system_state::Call},
    runtime::{node_context::NodeContext, wakeups::entity_in},
    services::singleton::Singleton,
    sharding::router::InboundCommand,
    support::task::{deadline, spawn},
};

/// The default time for which a caller waits.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of commands that an actor has not answered. A command counts even after its
/// caller has timed out, because ractor's mailboxes are unbounded.
const MAX_UNANSWERED: usize = 1024;

/// A node's actors, by name.
pub(super) struct Hosts(pub(super) BTreeMap<&'static str, Arc<Host>>);

/// One actor on one node.
pub(super) struct Host {
    doors: Vec<Door>,
    instance: Mutex<Option<Arc<Instance>>>,
}

struct Instance {
    actor: ActorCell,
    singleton: Singleton,
    permits: Arc<Semaphore>,
}

impl Host {
    pub(super) fn new(doors: Vec<Door>) -> Self {
        Self { doors, instance: Mutex::default() }
    }

    /// Directs commands to a new instance. Once that has stopped, it rejects them by itself.
    pub(super) fn set(&self, actor: ActorCell, singleton: Singleton) {
        let permits = Arc::new(Semaphore::new(MAX_UNANSWERED));
        *self.instance.lock() = Some(Arc::new(Instance { actor, singleton, permits }));
    }

    fn current(&self) -> Option<Arc<Instance>> {
        let instance = self.instance.lock().clone();
        instance.filter(|it| it.singleton.is_current())
    }
}

/// Returns the address of an actor in this shard.
pub(super) fn address(name: &str, shard: ShardId, map: &ShardMap) -> Result<EntityId, InvalidId> {
    entity_in(KIND, &format!("{name}/"), shard, map)
}

/// Handles a command for an actor, on any node.
pub(super) fn inbound(shared: Arc<NodeContext>, inbound: InboundCommand) {
    let InboundCommand { entity, command, version, payload, options, reply } = inbound;
    let call = Call { command, version, payload };
    let until = options.deadline.unwrap_or_else(|| deadline(ASK_TIMEOUT));
    spawn(Box::pin(async move { reply.send(deliver(shared, entity, call, until).await) }));
}

async fn deliver(
    shared: Arc<NodeContext>,
    entity: EntityId,
    call: Call,
    until: Instant,
) -> Result<Bytes, AskError> {
    let name = entity.key().rsplit_once('/').map_or("", |(name, _)| name);
    let host = shared.state::<Hosts>().0.get(name);
    // A split can move the address while the command is in flight, but never moves the actor.
    let running = host.and_then(|host| host.current());
    let shard = running.map_or_else(|| shared.map.of(&entity), |it| it.singleton.shard());
    shared.check_accepts(shard)?;
    shared.admission.check_active(shard)?;
    let door = host.and_then(|host| host.doors.iter().find(|it| it.layout.name == call.command));
    let unknown = || AskError::unknown_command(KIND, &call.command);
    let (host, door) = host.zip(door).ok_or_else(unknown)?;

    // A deposed owner must not answer with its old token after a later instance has answered.
    let confirmed = timeout_at(until, shared.confirm(shard)).await;
    let timeout = until.saturating_duration_since(Instant::now());
    match confirmed {
        Ok(Ok(())) if !timeout.is_zero() => {}
        Ok(Err(error)) => return Err(AskError::unavailable(shard, error)),
        _ => return Err(AskError::Expired { entity }),
    }
    let not_running = || AskError::unavailable(shard, format!("the actor {name:?} is not running"));
    let instance = host.current().ok_or_else(not_running)?;
    let Ok(_permit) = instance.permits.clone().try_acquire_owned() else {
        return Err(AskError::Busy { entity, waiting: MAX_UNANSWERED });
    };
    let sent = (door.send)(&instance.actor, call.version, &call.payload, timeout);
    let reply = sent.map_err(AskError::Codec)?.ok_or_else(not_running)?;

    // An actor can keep a reply port indefinitely, which must not keep the node alive.
    let node = member(&shared);
    drop(shared);
    let reply = reply.await.ok_or(AskError::Lost { entity })?;
    let reply = reply.map_err(|error| unreadable_reply(node, &error))?;
    Ok([&instance.singleton.token().to_le_bytes()[..], &reply[..]].concat().into())
}

/// Splits a reply into the token and the encoded reply.
pub(super) fn split_reply(reply: &[u8]) -> Option<(u64, &[u8])> {
    reply.split_first_chunk().map(|(token, rest)| (u64::from_le_bytes(*token), rest))
}

pub(super) fn member(shared: &NodeContext) -> Member {
    shared.router.as_ref().map_or(Member::new(1, 1), |router| router.me())
}

/// Returns the error for a command that the actor has handled, but whose reply is lost on `node`.
pub(super) fn unreadable_reply(node: Member, error: &CodecError) -> AskError {
    let error = format!("the actor's reply cannot be encoded or decoded: {error}");
    AskError::Remote { node, error, effect: CommitStatus::Unknown, may_pass: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases exchange these, so they must never change.
    #[test]
    fn wire_format_is_stable() {
        let address = address("a/b", ShardId(0), &1.into()).unwrap();
        assert_eq!(address.to_string(), "duractor.actor/a/b/0-0");
        assert_eq!(split_reply(b"\x02\0\0\0\x01\0\0\0r"), Some(((1 << 32) + 2, &b"r"[..])));
        assert_eq!(split_reply(b"short"), None);
    }
}

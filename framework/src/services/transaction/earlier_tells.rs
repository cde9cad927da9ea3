//! Waiting for the sender's earlier tells, which a transaction's steps would overtake in a mailbox.
//!
//! The sender queues an empty command behind the tells. Waiting for the tells themselves would never
//! end if one of them is stashed.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{EntityId, ShardId};
use futures_util::FutureExt;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout_at},
};

use super::{BACKOFF, error::TransactionError, remote::Plan};
use crate::{
    entity::{erased_effect::Options, error::AskError, system_state::Call},
    runtime::{
        dispatch::dispatch,
        mailbox::RejectedCommand,
        node_context::NodeContext,
        system_commands::{SystemCommand, envelope},
    },
    sharding::router::{InboundCommand, Outgoing, Route, Router},
    support::task::spawn,
};

/// The empty command.
pub(super) struct Follow;

impl SystemCommand for Follow {
    type Reply = ();
    const NAME: &'static str = "duractor.follow-tells";
    const IS_USE: bool = false;

    fn reply(self) -> Option<()> {
        Some(())
    }
}

/// The node or client that runs a transaction.
#[derive(Clone, Copy)]
pub(crate) enum Sender<'a> {
    Node(&'a Arc<NodeContext>),
    Client(&'a Arc<Router>),
}

impl Plan {
    /// Waits until the entities have handled or stashed the sender's earlier tells.
    pub(crate) async fn follow_tells(
        &self,
        sender: Sender<'_>,
        until: Instant,
    ) -> Result<(), TransactionError> {
        for entity in self.parts.iter().map(|part| &part.entity) {
            if timeout_at(until, sender.follow(entity, until)).await.is_err() {
                let error = AskError::Expired { entity: entity.clone() };
                let error = TransactionError::Failed { entity: entity.clone(), error };
                return Err(match self.request_id {
                    Some(_) => error.after_unknown(sender.shard_of(entity)),
                    None => error,
                });
            }
        }
        Ok(())
    }
}

impl<'a> Sender<'a> {
    fn router(self) -> Option<&'a Arc<Router>> {
        match self {
            Self::Node(shared) => shared.router.as_ref(),
            Self::Client(router) => Some(router),
        }
    }

    fn shard_of(self, entity: &EntityId) -> ShardId {
        match self {
            Self::Node(shared) => shared.map.of(entity),
            Self::Client(router) => router.map().of(entity),
        }
    }

    /// Returns whether the entity's mailbox on a standalone node has a tell.
    fn has_queued_tell(self, entity: &EntityId) -> bool {
        let Self::Node(shared) = self else { return false };
        let mailbox = || shared.registry(entity.kind())?.find(entity);
        shared.router.is_none() && mailbox().is_some_and(|it| it.has_queued_tell())
    }

    /// Waits for one entity. The transaction finds any permanent error itself.
    async fn follow(self, entity: &EntityId, until: Instant) {
        let options = &Options { deadline: Some(until), ..Options::default() };
        let (command, version, payload) = (Follow::NAME, 1, &Bytes::new());
        let outgoing = Outgoing { entity, command, version, payload, options };
        let mut behind = self.router().and_then(|router| router.behind(&outgoing, until));
        if behind.is_none() && !self.has_queued_tell(entity) {
            return;
        }
        let call = Call { command: command.into(), version, payload: payload.clone() };
        let mut way = Route::new(self.router().cloned(), self.shard_of(entity), true, until);
        let mut backoff = BACKOFF;
        loop {
            let response = match &mut behind {
                Some(behind) => behind.attempt().await,
                None => None,
            };
            // A tell whose result was lost has finished for its sender, but may still be queued.
            let error = match (response, self) {
                (Some(response), _) => response.err(),
                (None, Self::Client(_)) => way.try_remote(&outgoing, None).await.err(),
                (None, Self::Node(shared)) => {
                    dispatch(shared, entity, &call, options.clone(), (true, until)).await.err()
                }
            };
            let Some(error) = error else { return };
            match way.failed(error, || None).await {
                Ok(()) => {}
                Err(error) if error.is_transient() && !matches!(error, AskError::ShuttingDown) => {
                    sleep(backoff.advance()).await;
                }
                Err(_) => return,
            }
        }
    }
}

pub(super) fn inbound(shared: Arc<NodeContext>, inbound: InboundCommand) {
    let InboundCommand { entity, options, reply, .. } = inbound;
    let Some(kind) = shared.registry(entity.kind()) else {
        return reply.send(Err(AskError::unknown_command(entity.kind(), Follow::NAME)));
    };
    let (sender, handled) = oneshot::channel();
    let follow = envelope(Follow, options, Some(sender));
    kind.offer(&entity, follow).unwrap_or_else(RejectedCommand::reply);
    let handled = handled.map(|it| it.unwrap_or(Err(AskError::Lost { entity })));
    spawn(handled.map(|it| reply.send(it.map(|()| Bytes::new()))).boxed());
}

//! Finding and breaking cycles of entities that wait for each other's answers.
//!
//! While an entity has asks, it watches the deliveries that they are queued behind. If one does not
//! complete, the entity asks the receiver which ask blocks it there, and follows the chain. Every
//! cycle has an ask that no handler has seen yet. The sender of the newest such ask ends it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duractor_journal::EntityId;
use tokio::time::sleep;

use super::work::rest;
use crate::{
    Command,
    codec::command::encode_reply,
    entity::{
        answer::{RefuseAsk, answered},
        delivery_outcome::cycle_text,
        erased_effect::ErasedEffect,
        error::AskError,
        state_machine::DEFERRED,
        system_state::{
            Reserved, SystemState,
            outbox::KeptOutcome,
            waits::{Awaited, Blocker},
        },
    },
    runtime::{
        dispatch,
        mailbox::{EntityRegistry, Mailbox, WorkOutcome},
        node_context::NodeContext,
        system_commands::{change, inspect_system_state, keep_outcome, writing},
    },
    support::task::{Backoff, deadline},
};

/// The delays between two looks at the asks, while those make no progress.
const INTERVAL: Backoff = Backoff::from_millis(100, 5_000);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The most asks in a chain that is followed.
const MAX_CHAIN: usize = 1_000;

/// Requests the ask that keeps the entity from replying to a delivery.
#[derive(Command)]
#[command(reply = Option<Blocker>, name = "duractor.find-blocker")]
pub(crate) struct FindBlocker {
    from: EntityId,
    number: u64,
}

/// Watches an entity's asks. It is dropped when there are none.
pub(super) async fn watch(mailbox: Arc<Mailbox>) -> WorkOutcome {
    // Only the asks themselves keep the entity in memory.
    let _resting = rest(&mailbox, Duration::MAX);
    let (mut interval, mut before) = (INTERVAL, BTreeSet::new());
    loop {
        sleep(interval.advance()).await;
        let read = |meta: &SystemState| -> BTreeSet<_> {
            meta.waits().asks().filter_map(|ask| meta.queue_of(ask)).collect()
        };
        let Ok(queues) = inspect_system_state(&mailbox.kind, &mailbox.id, read).await else {
            continue;
        };
        for (to, head) in queues.intersection(&before) {
            if let Err(error) = follow(&mailbox, to.clone(), *head).await {
                tracing::debug!(entity = %mailbox.id, %error, "failed to look for a cycle of asks");
            }
        }
        if queues.is_disjoint(&before) {
            interval = INTERVAL;
        }
        before = queues;
    }
}

/// Follows the asks that block a delivery, and ends this entity's if it has to break their cycle.
async fn follow(mailbox: &Mailbox, mut to: EntityId, mut number: u64) -> Result<(), AskError> {
    let (mut from, mut chain) = (mailbox.id.clone(), Vec::<(EntityId, Blocker)>::new());
    while chain.len() < MAX_CHAIN {
        let (find, tries) = (FindBlocker { from, number }, (true, deadline(REQUEST_TIMEOUT)));
        let Some(next) = dispatch::ask(&mailbox.kind.shared, &to, &find, tries).await? else {
            break;
        };
        let first = chain.iter().position(|(entity, it)| (entity, it.ask) == (&to, next.ask));
        chain.push((to.clone(), next.clone()));
        if let Some(first) = first {
            return break_cycle(mailbox, &chain[first..]).await;
        }
        (from, to, number) = (to, next.to, next.head);
    }
    Ok(())
}

/// Handles a cycle, whose first ask is repeated at its end.
async fn break_cycle(mailbox: &Mailbox, cycle: &[(EntityId, Blocker)]) -> Result<(), AskError> {
    let is_unhandled =
        |at: &usize| cycle[*at].1.head != cycle[*at].1.ask || !cycle[at + 1].1.has_begun;
    let asks = 0..cycle.len() - 1;
    let newest =
        asks.clone().filter(is_unhandled).max_by_key(|at| (cycle[*at].1.ask, &cycle[*at].0));
    let Some(at) = newest.filter(|at| cycle[*at].0 == mailbox.id) else { return Ok(()) };
    let mut entities = Vec::from_iter(cycle[asks].iter().map(|(entity, _)| entity.clone()));
    entities.rotate_left(at);
    tracing::warn!(
        cycle = cycle_text(&entities),
        "entities wait for each other; ending the first ask"
    );
    let (Mailbox { kind, id, .. }, Blocker { ask, to, head, .. }) = (mailbox, cycle[at].1.clone());
    if ask == head {
        let refuse = RefuseAsk { from: id.clone(), number: ask, cycle: entities };
        return dispatch::ask(&kind.shared, &to, &refuse, (true, deadline(REQUEST_TIMEOUT)))
            .await
            .map(drop);
    }
    let answer = Ok(encode_reply::<RefuseAsk>(&entities).map_err(AskError::Codec)?);
    let build = move |meta: &SystemState| {
        let command = meta.waits().get(Awaited::Ask(ask))?.command.as_ref()?;
        answered(command, &meta.outbox()?.pending().get(&ask)?.call, &answer).ok()
    };
    let Some(command) = inspect_system_state(kind, id, build).await? else { return Ok(()) };
    keep_outcome(kind, id, ask, KeptOutcome { command, given_up: None }, true).await.map(drop)
}

fn registry(shared: &NodeContext, entity: &EntityId) -> Result<Arc<EntityRegistry>, AskError> {
    let unknown = || AskError::unknown_command(entity.kind(), FindBlocker::NAME);
    shared.registry(entity.kind()).ok_or_else(unknown)
}

pub(crate) async fn find_blocker(
    shared: Arc<NodeContext>,
    entity: EntityId,
    FindBlocker { from, number }: FindBlocker,
) -> Result<Option<Blocker>, AskError> {
    let read = move |meta: &SystemState| meta.blocker_of(&from, number);
    inspect_system_state(&registry(&shared, &entity)?, &entity, read).await
}

/// Stores the cycle as the reply to an ask that is still blocked, so that it is never executed.
pub(crate) async fn refuse(
    shared: Arc<NodeContext>,
    entity: EntityId,
    RefuseAsk { from, number, cycle }: RefuseAsk,
) -> Result<Vec<EntityId>, AskError> {
    let reply = Some(encode_reply::<RefuseAsk>(&cycle).map_err(AskError::Codec)?);
    let decide = move |meta: &SystemState| {
        meta.blocker_of(&from, number).filter(|blocker| !blocker.has_begun)?;
        let effect = writing(Reserved::Received { from: from.into(), number, reply });
        // The attempt that has been set aside is now a duplicate, and gets that reply.
        Some(ErasedEffect { unstash: true, ranks: Some(DEFERRED..=DEFERRED), ..effect })
    };
    change(&registry(&shared, &entity)?, &entity, decide).await.map(|_| cycle)
}

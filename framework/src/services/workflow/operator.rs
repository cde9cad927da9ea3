//! An operator's changes to a workflow, which also reach one that is quarantined.

use std::{sync::Arc, time::Duration};

use duractor_journal::EntityId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{
    commands::{Dismiss, Resume, Terminate},
    committed::committed,
    ending::{DELETED, ERASED},
    metrics,
    record::Record,
    runs::{self, RunStatus},
    unfinished::Unfinished,
    waiters::{self, Waiters},
};
use crate::{
    Command,
    entity::{
        error::AskError,
        system_state::{SystemState, activities::PROMISE},
    },
    net::framing::short,
    runtime::{
        dispatch,
        inbound::RateLimit,
        mailbox::EntityRegistry,
        node_context::DynRegistry,
        service::{Declarations, Inbound, Service},
        system_commands::{BeforeRemoval, Removal, inspect_system_state},
    },
    services::inspect::{Inspector, append_to_quarantined},
    sharding::router::ClientAccess,
    support::task::deadline,
};

const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a removal waits for a run's last messages, and how often it checks them.
const PATIENCE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An operator's change to a workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WorkflowChange {
    /// Continues a quarantined workflow from the first step that does not match its code. The
    /// recorded steps from there on are discarded, so the code may repeat what they did.
    Restart,
    /// Ends a workflow without running its code, and so without compensation. Its calls get no
    /// further attempt. Its descendants are terminated too, even if it has ended itself, except for
    /// those that are [abandoned](super::ClosePolicy::Abandon).
    Terminate,
}

#[derive(Command)]
#[command(name = "duractor.change-workflow", reply = bool)]
struct Change {
    change: WorkflowChange,
    reason: String,
}

impl Inspector {
    /// Restarts or terminates a workflow, and stores the reason with its events. Returns `false` if
    /// there was nothing to do, because it was not quarantined or not running, respectively.
    ///
    /// # Errors
    ///
    /// Fails like a command to the entity, with [`AskError::UnknownCommand`] if that is not a
    /// workflow, and with [`AskError::Quarantined`] if it still cannot continue.
    pub async fn change_workflow(
        &self,
        entity: &EntityId,
        change: WorkflowChange,
        reason: &str,
    ) -> Result<bool, AskError> {
        let command = Change { change, reason: short(reason) };
        dispatch::ask(&self.shared, entity, &command, (false, deadline(TIMEOUT))).await
    }
}

pub(crate) struct WorkflowService;

impl Service for WorkflowService {
    fn declare(&self, node: &mut Declarations) {
        node.command(ClientAccess::Denied, RateLimit::Counted, change);
        node.command(ClientAccess::Denied, RateLimit::Counted, runs::list);
        node.command(ClientAccess::Denied, RateLimit::Counted, runs::describe);
        node.command(ClientAccess::Denied, RateLimit::Exempt, waiters::answer);
        node.state(Waiters::default());
        node.state(Unfinished::default());
        node.state(BeforeRemoval(|kind, run, removal| Box::pin(dismiss(kind, run, removal))));
        metrics::declare(node);
    }
}

async fn change(inbound: Inbound<Change>) -> Result<bool, AskError> {
    let Inbound { shared, entity, command: Change { change, reason }, .. } = inbound;
    let Some(kind) = shared.registry(entity.kind()) else {
        return Err(AskError::unknown_command(entity.kind(), Resume::NAME));
    };
    kind.decoder(Resume::NAME)?;
    match change {
        WorkflowChange::Restart => restart(&kind, &entity, reason).await,
        WorkflowChange::Terminate => {
            let was_running =
                end(&kind, &entity, &Terminate { reason: reason.clone() }, reason).await?;
            // An earlier attempt on a quarantined run may have failed after its first step.
            if !was_running && runs::has_status(&shared, &entity, RunStatus::Terminated).await {
                ask(&kind, &entity, &Resume).await?;
            }
            Ok(was_running)
        }
    }
}

async fn ask<C: Command>(
    kind: &EntityRegistry,
    run: &EntityId,
    command: &C,
) -> Result<C::Reply, AskError> {
    dispatch::ask(&kind.shared, run, command, (false, deadline(TIMEOUT))).await
}

/// Appends a record after which a quarantined run can be recovered.
async fn unblock(kind: &EntityRegistry, run: &EntityId, record: Record) -> Result<(), AskError> {
    append_to_quarantined(&kind.shared, kind.shared.map.of(run), run, &record).await?;
    committed(&kind.shared, run, &record);
    kind.release(run);
    Ok(())
}

async fn restart(
    kind: &Arc<EntityRegistry>,
    run: &EntityId,
    reason: String,
) -> Result<bool, AskError> {
    let recovered = inspect_system_state(kind, run, |_| false).await;
    if !matches!(recovered, Err(AskError::Quarantined { .. })) {
        return recovered;
    }
    unblock(kind, run, Record::RestartRequested { reason }).await?;
    ask(kind, run, &Resume).await?;
    // After another fault, this recovers the entity and finds it quarantined.
    inspect_system_state(kind, run, |_| true).await
}

/// Sends a command that terminates a run. If the run is quarantined, records the termination first.
async fn end(
    kind: &EntityRegistry,
    run: &EntityId,
    command: &impl Command<Reply = bool>,
    reason: String,
) -> Result<bool, AskError> {
    let done = ask(kind, run, command).await;
    if !matches!(done, Err(AskError::Quarantined { .. })) {
        return done;
    }
    unblock(kind, run, Record::Terminated { reason }).await?;
    ask(kind, run, &Resume).await?;
    ask(kind, run, command).await.map(|_| true)
}

/// Ends a run that is about to be removed, so that it tells its parent and stops its work.
async fn dismiss(
    kind: &Arc<EntityRegistry>,
    run: &EntityId,
    removal: Removal,
) -> Result<(), AskError> {
    if kind.decoder(Dismiss::NAME).is_err() {
        return Ok(());
    }
    let reason = if removal == Removal::Erasure { ERASED } else { DELETED };
    let command = Dismiss { reason: reason.to_owned() };
    let mut has_more = match end(kind, run, &command, reason.to_owned()).await {
        // A run whose events are damaged can tell nobody, and is removed all the same.
        Err(AskError::Quarantined { .. } | AskError::Erased { .. }) => return Ok(()),
        has_more => has_more?,
    };
    while has_more {
        has_more = ask(kind, run, &command).await?;
    }
    // Any removal would drop the errors for the updates, and an erasure would drop the deliveries.
    let is_busy = move |state: &SystemState| {
        state.calls().values().any(|call| call.input.command == PROMISE)
            || removal == Removal::Erasure && state.outbox().is_some_and(|it| !it.is_empty())
    };
    let until = deadline(PATIENCE);
    while Instant::now() < until && inspect_system_state(kind, run, is_busy).await? {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

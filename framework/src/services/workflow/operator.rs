//! An operator's changes to a workflow, which also reach one that is quarantined.

use std::time::Duration;

use duractor_journal::EntityId;
use serde::{Deserialize, Serialize};

use super::{
    commands::{Resume, Terminate},
    committed::committed,
    metrics,
    record::Record,
    runs,
    waiters::{self, Waiters},
};
use crate::{
    Command,
    entity::{error::AskError, system_state::activities::ACTIVITY_LEVEL},
    net::framing::short,
    runtime::{
        dispatch,
        inbound::RateLimit,
        node_context::DynRegistry,
        service::{Declarations, Inbound, Service},
        system_commands::inspect_system_state,
    },
    services::inspect::{Inspector, append_to_quarantined},
    sharding::router::ClientAccess,
    support::task::deadline,
};

const TIMEOUT: Duration = Duration::from_secs(5);

/// An operator's change to a workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WorkflowChange {
    /// Continues a quarantined workflow from the first step that does not match its code. The
    /// recorded steps from there on are discarded, so the code may repeat what they did.
    Restart,
    /// Ends a workflow without running its code, and so without compensation. Its calls get no
    /// further attempt.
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
        self.shared.check_supported::<WorkflowService>()?;
        let command = Change { change, reason: short(reason) };
        dispatch::ask(&self.shared, entity, &command, (false, deadline(TIMEOUT))).await
    }
}

pub(crate) struct WorkflowService;

impl Service for WorkflowService {
    fn level() -> u16 {
        ACTIVITY_LEVEL
    }

    fn declare(&self, node: &mut Declarations) {
        node.command(ClientAccess::Denied, RateLimit::Counted, change);
        node.command(ClientAccess::Denied, RateLimit::Counted, runs::list);
        node.command(ClientAccess::Denied, RateLimit::Counted, runs::describe);
        node.command(ClientAccess::Denied, RateLimit::Exempt, waiters::answer);
        node.state(Waiters::default());
        metrics::declare(node);
    }
}

async fn change(inbound: Inbound<Change>) -> Result<bool, AskError> {
    let Inbound { shared, entity, shard, command: Change { change, reason }, .. } = inbound;
    let Some(kind) = shared.registry(entity.kind()) else {
        return Err(AskError::unknown_command(entity.kind(), Resume::NAME));
    };
    kind.decoder(Resume::NAME)?;
    let tries = (false, deadline(TIMEOUT));
    let (done, record) = match change {
        WorkflowChange::Restart => {
            let recovered = inspect_system_state(&kind, &entity, |_| false).await;
            (recovered, Record::RestartRequested { reason })
        }
        WorkflowChange::Terminate => {
            let command = Terminate { reason: reason.clone() };
            (dispatch::ask(&shared, &entity, &command, tries).await, Record::Terminated { reason })
        }
    };
    if !matches!(done, Err(AskError::Quarantined { .. })) {
        return done;
    }
    append_to_quarantined(&shared, shard, &entity, &record).await?;
    committed(&shared, &entity, &record);
    kind.release(&entity);
    dispatch::ask(&shared, &entity, &Resume, tries).await?;
    // After another fault, this recovers the entity and finds it quarantined.
    inspect_system_state(&kind, &entity, |_| true).await
}

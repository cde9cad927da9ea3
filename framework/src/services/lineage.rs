//! Following the lineage, and the entity that records it, through which any node can resume paused
//! work.

use std::{sync::Arc, time::Duration};

use duractor_journal::JournalError;
use tokio::time::sleep;

use crate::{
    Command,
    cluster::{
        Cluster,
        controller::lineage_store,
        model::lineage::{LINEAGE_KIND, LineageEvent, LineageState},
    },
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
    runtime::{
        node_context::NodeContext,
        service::{Declarations, Service, Starting, Startup},
    },
    support::task::{AbortOnDrop, spawn},
};

/// The interval between checks for the cluster state, which follows the lineage in shard 0.
const STATE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between reads of the lineage while work is paused.
const PAUSED_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The delay after a failed read.
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) struct LineageService;

impl Service for LineageService {
    fn declare(&self, node: &mut Declarations) {
        node.kind(Lineages);
    }

    fn prepare<'a>(&'a mut self, node: &'a mut Startup) -> Starting<'a> {
        Box::pin(async move {
            node.tasks.extend(follow(&node.shared, node.cluster.clone()).await);
            Ok(())
        })
    }
}

/// Reads the lineage. Returns a task that keeps reading it if it can still change.
async fn follow(shared: &Arc<NodeContext>, cluster: Option<Cluster>) -> Option<AbortOnDrop> {
    let is_current = move || cluster.as_ref().is_none_or(Cluster::has_state);
    // A failure is reported when it happens again.
    let _ = refresh(shared, is_current()).await;
    if shared.lineage.is_settled() {
        return None;
    }
    let shared = shared.clone();
    let keep_reading = async move {
        while !is_current() {
            sleep(STATE_POLL_INTERVAL).await;
        }
        while !shared.lineage.is_settled() {
            let refreshed = refresh(&shared, true).await;
            if let Err(error) = &refreshed {
                tracing::warn!(%error, "cannot read the lineage; will retry");
            }
            sleep(if refreshed.is_ok() { PAUSED_POLL_INTERVAL } else { RETRY_DELAY }).await;
        }
    };
    Some(AbortOnDrop::new(&spawn(Box::pin(keep_reading))))
}

async fn refresh(shared: &NodeContext, is_current: bool) -> Result<(), JournalError> {
    let state = lineage_store::read(shared.system_streams()).await?;
    if state.paused && is_current && !shared.lineage.is_known() {
        tracing::warn!(
            lineage = state.lineage.number(),
            "deliveries, reminders and schedules are paused after a restore; resume them with \
             `duractor work resume`"
        );
    }
    shared.lineage.update(state, is_current);
    Ok(())
}

pub(crate) struct Lineages;

/// Resumes paused work. Replies whether it was paused.
#[derive(Debug, Clone, Command)]
#[command(reply = bool, name = "resume")]
pub(crate) struct ResumeWork {}

impl EventSourced for Lineages {
    const KIND: &'static str = LINEAGE_KIND;
    type State = LineageState;
    type Event = LineageEvent;
    type Commands = (ResumeWork,);

    fn apply(state: &mut LineageState, event: &LineageEvent) {
        state.apply(event);
    }

    fn settings(&self) -> EntitySettings {
        // The command is idempotent, so duplicates need no tracking.
        EntitySettings::default().dedup_count(0)
    }
}

impl Handle<ResumeWork> for Lineages {
    fn handle(&self, state: &LineageState, _: ResumeWork, _: &Context) -> Effect<Self, bool> {
        match state.paused {
            true => Self::persist(LineageEvent::Resumed).reply_with(true),
            false => Effect::reply(false),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn command_encoding_is_stable() {
        crate::schema::golden_command(&[(&super::ResumeWork {}, 1, "resume:")]);
    }
}

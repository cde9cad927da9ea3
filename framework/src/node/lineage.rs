//! A node's lineage, and resuming the work that a restore has paused.

use std::{sync::Arc, time::Duration};

use duractor_journal::JournalError;
use tokio::time::sleep;

use super::Node;
use crate::{
    cluster::{
        Cluster,
        controller::lineage_store,
        model::lineage::{Lineage, LineageState, lineage_entity},
    },
    entity::error::AskError,
    runtime::node_context::NodeContext,
    services::lineage::{Lineages, ResumeWork},
    services::site::{SiteRole, internal::SiteRuntime},
    support::task::{AbortOnDrop, spawn},
};

/// The interval between checks for the cluster state, which follows the lineage in shard 0.
const STATE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between reads of the lineage while work is paused.
const PAUSED_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The delay after a failed read.
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Node {
    /// Returns the lineage of the node's data.
    ///
    /// A cluster node that is not ready yet may not have received it, and returns an earlier one.
    /// It has the current one before it runs a singleton. Only a standby's changes after that.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.shared.current_lineage()
    }

    /// Returns the role of the node's cluster among its [sites](crate::site), as far as the node knows.
    #[must_use]
    pub fn site_role(&self) -> SiteRole {
        self.shared.site.role()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn site_runtime(&self) -> SiteRuntime {
        SiteRuntime { shared: self.shared.clone(), erasures: self.erasures.clone() }
    }

    /// Returns whether this node has received the current [`lineage`](Self::lineage), and the state
    /// of its cluster.
    #[must_use]
    pub fn knows_lineage(&self) -> bool {
        self.shared.lineage.is_known()
    }

    /// Returns whether deliveries, reminders and schedules wait for
    /// [`resume_work`](Self::resume_work), because a restore has paused them.
    #[must_use]
    pub fn is_work_paused(&self) -> bool {
        self.shared.lineage.state().paused
    }

    /// Permanently resumes the deliveries, reminders and schedules that a restore has paused, in
    /// the whole cluster. Returns `false` if they were not paused.
    ///
    /// Entities in memory continue within a second, and the others within about 10 seconds.
    ///
    /// # Errors
    ///
    /// Fails like a command to an entity. It is always safe to call this again.
    pub async fn resume_work(&self) -> Result<bool, AskError> {
        let watch = &self.shared.lineage;
        if watch.is_settled() {
            return Ok(false);
        }
        let id = lineage_entity(self.shared.map.initial())?;
        let was_paused = self.entity::<Lineages>(id.key())?.ask(ResumeWork {}).await?;
        if watch.is_known() {
            watch.update(LineageState { paused: false, ..watch.state() }, true);
        }
        if was_paused {
            tracing::info!("resumed deliveries, reminders and schedules");
        }
        Ok(was_paused)
    }
}

/// Reads the lineage. Returns a task that keeps reading it if it can still change.
pub(super) async fn follow(
    shared: &Arc<NodeContext>,
    cluster: Option<Cluster>,
) -> Option<AbortOnDrop> {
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
    let state = lineage_store::read(&*shared.journal).await?;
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

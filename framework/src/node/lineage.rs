//! A node's lineage, and resuming the work that a restore or an import has paused.

use duractor_journal::Tenant;

use super::Node;
use crate::{
    cluster::model::lineage::{Lineage, LineageState, lineage_entity},
    entity::error::AskError,
    runtime::imported_work,
    services::{
        lineage::{Lineages, ResumeWork},
        site::{SiteRole, internal::SiteRuntime},
    },
};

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
        self.shared.site().role()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn site_runtime(&self) -> SiteRuntime {
        SiteRuntime { shared: self.shared.clone() }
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

    /// Returns whether any deliveries, reminders or calls from an [import](Self::import) wait for
    /// [`resume_work`](Self::resume_work).
    ///
    /// # Errors
    ///
    /// Fails like a command to an entity.
    pub async fn is_imported_work_paused(&self) -> Result<bool, AskError> {
        imported_work::is_paused(&self.shared).await
    }

    /// Permanently resumes the deliveries, reminders and schedules that a restore or an import has
    /// paused, in the whole cluster. Returns `false` if none were paused.
    ///
    /// Entities in memory continue within a second, and the others within about 10 seconds.
    ///
    /// # Errors
    ///
    /// Fails like a command to an entity. It is always safe to call this again.
    pub async fn resume_work(&self) -> Result<bool, AskError> {
        let was_paused =
            imported_work::resume(&self.shared).await? | self.resume_restored().await?;
        if was_paused {
            tracing::info!("resumed deliveries, reminders and schedules");
        }
        Ok(was_paused)
    }

    async fn resume_restored(&self) -> Result<bool, AskError> {
        let watch = &self.shared.lineage;
        if watch.is_settled() {
            return Ok(false);
        }
        let id = lineage_entity(self.shared.map.initial())?;
        let record = self.tenant(Tenant::DEFAULT).entity::<Lineages>(id.key())?;
        let was_paused = record.ask(ResumeWork {}).await?;
        if watch.is_known() {
            watch.update(LineageState { paused: false, ..watch.state() }, true);
        }
        Ok(was_paused)
    }
}

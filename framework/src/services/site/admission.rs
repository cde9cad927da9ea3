//! What a site's role allows its nodes to do. Only the primary is active.

use duractor_journal::{JournalError, ShardId};
use futures_util::future::BoxFuture;

use super::{
    role,
    watch::{NO_HOOKS, SiteWatch, is_shared},
};
use crate::{
    cluster::model::{lineage::Lineage, site::SiteRole},
    entity::{error::AskError, multi_site::stamp::Replica, settings::EntitySettings},
    runtime::node_context::{Admission, NodeContext},
};

impl SiteWatch {
    /// Returns whether the site accepts writes unless another site objects.
    fn may_be_primary(&self) -> bool {
        self.record().is_none_or(|(_, record)| record.role == SiteRole::Primary)
    }

    fn still_asking(&self, shard: ShardId) -> AskError {
        let reason = "this site has not confirmed its role with the other sites since it started; \
                      if that lasts, see `duractor site status`";
        AskError::unavailable(shard, if self.hooks.get().is_some() { reason } else { NO_HOOKS })
    }
}

impl Admission for SiteWatch {
    fn is_active(&self) -> bool {
        // The role is read last, because it changes before the node stops asking.
        !self.is_asking() && self.is_primary()
    }

    fn can_change(&self) -> bool {
        self.is_enabled()
    }

    fn check_active(&self, shard: ShardId) -> Result<(), AskError> {
        if self.is_active() {
            return Ok(());
        }
        if self.is_asking() && self.may_be_primary() {
            return Err(self.still_asking(shard));
        }
        let record = self.record().map(|(_, record)| record);
        match record.as_ref().map(|record| record.role) {
            Some(SiteRole::Primary) => return Ok(()),
            Some(SiteRole::Paused) => {
                return Err(AskError::unavailable(shard, "the site is paused for a switchover"));
            }
            _ => {}
        }
        let settings = self.settings();
        let term = record.as_ref().and_then(|it| it.history.last());
        let primary = term.map_or(&settings.follow, |term| &term.site);
        let address = term.map(|term| term.address.as_str()).filter(|it| !it.is_empty());
        let address = address.or_else(|| settings.urls(primary).next()).map(str::to_owned);
        Err(AskError::Standby { primary: primary.clone(), address })
    }

    fn check_decided(&self, kind: &str, shard: ShardId) -> Result<(), AskError> {
        if self.is_asking() && is_shared(kind) { Err(self.still_asking(shard)) } else { Ok(()) }
    }

    fn check_entity(
        &self,
        kind: &str,
        settings: &EntitySettings,
        shard: ShardId,
        retry: bool,
    ) -> Result<(), AskError> {
        if self.is_active() || !is_shared(kind) || self.is_asking() && self.may_be_primary() {
            return Ok(());
        }
        if settings.multi_site {
            let reason = "this standby has not reached its source yet";
            return self.record().map(drop).ok_or_else(|| AskError::unavailable(shard, reason));
        }
        self.check_active(shard).map_err(|error| match error {
            AskError::Standby { .. } if retry => AskError::unavailable(shard, error),
            error => error,
        })
    }

    fn after_claim<'a>(
        &self,
        shared: &'a NodeContext,
        shard: ShardId,
    ) -> BoxFuture<'a, Result<(), JournalError>> {
        Box::pin(role::after_claim(shared, shard))
    }

    fn lineage(&self, base: Lineage) -> (Lineage, u64) {
        let own = self.record().and_then(|(_, record)| record.lineage);
        own.map_or((base, 0), |own| own.over(base))
    }

    fn replica(&self, base: Lineage) -> Replica {
        let record = self.record().map(|(_, record)| record);
        let site = record.as_ref().map_or(&self.settings().name, |record| &record.name).clone();
        Replica { site, id: record.map_or(0, |record| record.id) ^ base.number() }
    }
}

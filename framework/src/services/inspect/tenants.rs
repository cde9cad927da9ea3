//! Listing the tenants. They are not registered, so this scans all entities.

use std::collections::BTreeMap;

use duractor_journal::{ShardId, Tenant};
use futures_util::future::join_all;

use super::{
    inspector::Inspector,
    model::{Gap, Listed, TenantInfo},
    wire::{Query, TenantCounts},
};
use crate::entity::error::AskError;

impl Inspector {
    /// Lists the tenants that have entities, by name. It scans the entities of all kinds.
    pub async fn tenants(&self) -> Listed<TenantInfo> {
        let shards = || (0..self.shards()).map(ShardId);
        let counted = join_all(shards().map(|shard| self.count_tenants(shard))).await;
        let mut all = BTreeMap::<Tenant, u64>::new();
        let mut gaps = Vec::new();
        for (shard, counts) in shards().zip(counted) {
            match counts {
                Ok(counts) => add(&mut all, counts),
                Err(error) => gaps.push(Gap { shard, reason: error.to_string() }),
            }
        }
        let info = |(tenant, entities)| TenantInfo { tenant, entities };
        Listed { total: all.len(), items: all.into_iter().map(info).collect(), gaps }
    }

    async fn count_tenants(&self, shard: ShardId) -> Result<BTreeMap<Tenant, u64>, AskError> {
        let mut all = BTreeMap::new();
        let mut after = None;
        loop {
            let TenantCounts { counts, next } =
                self.read(shard, Query::Tenants { after }).await?.parse()?;
            add(&mut all, counts);
            after = next;
            if after.is_none() {
                return Ok(all);
            }
        }
    }
}

fn add(all: &mut BTreeMap<Tenant, u64>, counts: BTreeMap<Tenant, u64>) {
    for (tenant, entities) in counts {
        *all.entry(tenant).or_default() += entities;
    }
}

//! A named tenant whose diaries have the same keys as the default tenant's. The history notices an
//! entry that reaches the wrong tenant, and a tenant's handle lists only its own keys.

use super::super::{
    entities::{DIARIES, Kept},
    prelude::*,
};

pub(crate) struct Tenants;

impl Feature for Tenants {
    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            let tenant = entities::tenant_of(DIARIES);
            let list = async |node: &Node| node.tenant(tenant.clone()).keys::<Kept>(None, 99).await;
            let found = BTreeSet::from_iter(swarm.retry("a tenant's keys", list).await?);
            let mut written = swarm.contents().written();
            written.retain(|id| tenant.owns(id));
            let kept = written.iter().filter(|id| id.kind() == Kept::KIND);
            let expected: BTreeSet<_> = kept.map(|id| id.local_key().to_owned()).collect();
            if found != expected {
                return violated(format!("A: the tenant lists {found:?}, not {expected:?}"));
            }
            let erased = swarm.state().erased.clone();
            swarm.run.acted(Name::Tenants, erased.range(DIARIES..).copied().map(entities::id_of));
            swarm.run.acted(Name::Tenants, written);
            Ok(())
        })
    }
}

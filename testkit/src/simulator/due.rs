//! Finds out when a cluster's entities next have work to do, so that a test can skip the time until
//! then.

use duractor::{
    Node,
    inspect::{Cursor, Inspector},
};
use duractor_journal::{EntityId, Tenant, Timestamp};

/// The number of keys or calls that one request lists.
const PAGE: usize = 256;

/// The times at which reminders and attempts of calls are due. A pending delivery is due at 0.
pub(crate) struct DueTimes(Vec<Timestamp>);

impl DueTimes {
    /// Reads every entity of the application without starting it. Returns `None` if a read fails.
    pub(crate) async fn read(node: &Node) -> Option<Self> {
        let inspector = node.inspect();
        let mut times = Vec::new();
        let mut from = Some(Cursor::default());
        while let Some(cursor) = from {
            let calls = inspector.calls(cursor, PAGE).await;
            calls.gaps.is_empty().then_some(())?;
            times.extend(calls.items.iter().map(|call| call.due));
            from = calls.next;
        }
        for entity in entities(&inspector, &kinds(node)).await? {
            // An entity whose work cannot be read does not run either.
            let info = inspector.entity(&entity).await.ok()?;
            let Some(work) = info.and_then(|info| info.work.ok()) else { continue };
            times.extend(work.reminders.iter().map(|reminder| reminder.due));
            times.extend(work.deliveries.first().map(|_| Timestamp(0)));
        }
        Some(Self(times))
    }

    /// Returns whether some work should be running at this time.
    pub(crate) fn is_busy(&self, now: Timestamp) -> bool {
        self.0.iter().any(|due| *due <= now)
    }

    /// Returns the first time after `now`.
    pub(crate) fn next(&self, now: Timestamp) -> Option<Timestamp> {
        self.0.iter().copied().filter(|due| *due > now).min()
    }
}

/// Returns the application's kinds.
pub(crate) fn kinds(node: &Node) -> Vec<String> {
    node.inspect().local_kinds().into_iter().map(|info| info.kind).collect()
}

/// Lists the entities of these kinds in all tenants. Returns `None` if a read fails.
pub(crate) async fn entities(inspector: &Inspector, kinds: &[String]) -> Option<Vec<EntityId>> {
    let tenants = inspector.tenants().await;
    tenants.gaps.is_empty().then_some(())?;
    let mut all = Vec::new();
    for tenant in tenants.items.iter().map(|it| &it.tenant) {
        for kind in kinds {
            all.extend(of_kind(inspector, tenant, kind).await?);
        }
    }
    Some(all)
}

async fn of_kind(inspector: &Inspector, tenant: &Tenant, kind: &str) -> Option<Vec<EntityId>> {
    let mut keys: Vec<String> = Vec::new();
    loop {
        let after = keys.last().map(String::as_str);
        let page = inspector.keys_in(tenant, kind, after, PAGE).await.ok()?;
        let is_last = page.len() < PAGE;
        keys.extend(page);
        if is_last {
            return keys.iter().map(|key| tenant.entity_id(kind, key).ok()).collect();
        }
    }
}

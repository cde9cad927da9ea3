//! The limit on open streams, which tenants share.

use std::{collections::BTreeMap, sync::Arc};

use duractor::tenant::Tenant;
use parking_lot::Mutex;

/// A limit on open streams that leaves room for every tenant. Clones share their counts.
///
/// All tenants together may have three times as many streams as one. A tenant gets another only
/// while more are free than it has, so many busy tenants still leave some for a new one. The
/// gateway uses this for [`Limits::watches`](crate::Limits::watches).
///
/// # Examples
///
/// ```
/// use duractor::tenant::Tenant;
/// use duractor_gateway::StreamSlots;
///
/// let (slots, acme) = (StreamSlots::new(1), Tenant::new("acme")?);
/// let _open = slots.take(&acme);
/// assert!(slots.take(&acme).is_none() && slots.take(&Tenant::DEFAULT).is_some());
/// # Ok::<(), duractor::BoxError>(())
/// ```
#[derive(Debug, Clone)]
pub struct StreamSlots {
    per_tenant: usize,
    /// The number of free slots, and of those that each tenant has.
    counts: Arc<Mutex<(usize, BTreeMap<Tenant, usize>)>>,
}

/// An open stream's place in [`StreamSlots`]. Dropping it frees that.
#[derive(Debug)]
pub struct StreamSlot(StreamSlots, Tenant);

impl StreamSlots {
    /// Creates a limit of this many streams for each tenant.
    #[must_use]
    pub fn new(per_tenant: usize) -> Self {
        let counts = Mutex::new((per_tenant.saturating_mul(3), BTreeMap::new()));
        Self { per_tenant, counts: Arc::new(counts) }
    }

    /// Takes a slot, unless the tenant has its share.
    #[must_use]
    pub fn take(&self, tenant: &Tenant) -> Option<StreamSlot> {
        let (free, taken) = &mut *self.counts.lock();
        let own = taken.get(tenant).copied().unwrap_or(0);
        (own < self.per_tenant.min(*free)).then(|| {
            *free -= 1;
            taken.insert(tenant.clone(), own + 1);
            StreamSlot(self.clone(), tenant.clone())
        })
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        let (free, taken) = &mut *self.0.counts.lock();
        *free += 1;
        if let Some(own @ 2..) = taken.remove(&self.1) {
            taken.insert(self.1.clone(), own - 1);
        }
    }
}

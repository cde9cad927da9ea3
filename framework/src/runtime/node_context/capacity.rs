//! The limits on the work that a node takes on.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use duractor_journal::{EntityId, Tenant};
use tokio::{sync::Semaphore, time::Instant};

use super::NodeContext;
use crate::{
    entity::{backlog::Backlogs, error::AskError, rejection::Rejection, system_state::is_reserved},
    runtime::{memory_budget::MemoryBudget, tenant_limiter::TenantLimiter},
    support::load_shedder::LoadShedder,
};

/// The node's limits, and the counts that are checked against them.
pub(crate) struct Capacity {
    /// Limits the number of concurrent recoveries.
    pub(crate) permits: Arc<Semaphore>,
    /// The maximum number of pending commands on the node.
    pub(crate) max_open: u64,
    pub(crate) shedder: LoadShedder,
    pub(crate) memory: MemoryBudget,
    pub(crate) tenant_limiter: TenantLimiter,
    /// The number of pending commands that are accepted work, and do not count against `max_open`.
    pub(crate) accepted_work: AtomicU64,
    pub(crate) backlogs: Arc<Backlogs>,
    /// The number of completed deliveries to other nodes.
    pub(crate) remote_deliveries: AtomicU64,
}

impl Capacity {
    pub(crate) fn new(recoveries: usize, max_open: u64) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(recoveries.clamp(1, Semaphore::MAX_PERMITS))),
            max_open,
            shedder: LoadShedder::default(),
            memory: MemoryBudget::default(),
            tenant_limiter: TenantLimiter::default(),
            accepted_work: AtomicU64::new(0),
            backlogs: Arc::default(),
            remote_deliveries: AtomicU64::new(0),
        }
    }
}

impl NodeContext {
    /// Applies the memory budget, if a measurement is due. No mailbox may be locked.
    pub(crate) fn check_memory(&self) {
        let now = self.time.millis(Instant::now());
        if let Some(resize) = self.capacity.memory.sample(now, &*self.env.offload) {
            self.all_kinds().unwrap_or_default().iter().for_each(|kind| kind.resize(resize, now));
        }
    }

    /// Admits a caller's commands for an entity, and counts them against its tenant's rate limit.
    pub(crate) fn admit_caller(&self, entity: &EntityId, commands: u32) -> Result<(), AskError> {
        if !self.capacity.tenant_limiter.may_limit(entity.tenant()) || is_reserved(entity.kind()) {
            return Ok(());
        }
        self.admit_tenant(&Tenant::of(entity), commands).inspect_err(|error| {
            let ended = (Instant::now(), Duration::ZERO);
            self.observed.recent.record((entity, None), ended, Some(Rejection::of(error)));
        })
    }

    /// Counts a caller's commands against a tenant's rate limit.
    pub(crate) fn admit_tenant(&self, tenant: &Tenant, commands: u32) -> Result<(), AskError> {
        let name = tenant.as_str();
        if !self.capacity.tenant_limiter.may_limit((!tenant.is_default()).then_some(name)) {
            return Ok(());
        }
        self.capacity.tenant_limiter.admit(name, commands, Instant::now()).map_err(|retry_after| {
            let error = AskError::RateLimited { tenant: tenant.clone(), retry_after };
            self.observed.counters.refuse(&error);
            error
        })
    }
}

//! Inspecting entities by name, without their Rust types: states, events, quarantines, deliveries,
//! locks, singletons, schedules and transactions.

mod cursor;
mod delete;
mod ending;
mod inspector;
mod lists;
mod model;
mod owner;
mod redaction;
mod rollback;
mod scan;
mod search;
mod stored;
mod tenants;
mod wire;

pub use self::{
    cursor::{Cursor, InvalidCursor},
    inspector::Inspector,
    model::{
        Abandoned, CallChange, CallInfo, Ending, EntityInfo, EventContents, EventInfo, EventPage,
        EventRange, Gap, KindInfo, Listed, LockInfo, Quarantine, Scanned, ScheduleInfo,
        SingletonInfo, StateInfo, TenantInfo, TransactionInfo, WorkInfo,
    },
    redaction::redact,
    rollback::{InvalidSchemaFile, ReleaseTypes, RollbackObstacle},
    search::{FoundEvent, Search, SearchPage},
};
pub(crate) use self::{
    delete::append_to_quarantined,
    owner::quarantined as quarantined_here,
    scan::{Visit, step as scan_step},
    stored::{snapshot as newest_snapshot, system_state},
};
pub use crate::{
    entity::system_state::retry::{Retry, RetryRisk},
    runtime::failing_work::{FailingWork, WorkName},
    services::{
        schedule::Occurrences,
        schemas::{ShapeOf, StoredShape},
    },
};

use crate::{
    runtime::{
        inbound::RateLimit,
        service::{Declarations, Service},
    },
    sharding::router::ClientAccess,
};

pub(super) struct InspectService;

impl Service for InspectService {
    fn declare(&self, node: &mut Declarations) {
        node.command(ClientAccess::Denied, RateLimit::Counted, owner::inbound);
    }
}

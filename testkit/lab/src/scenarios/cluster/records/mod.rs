//! What each workload records during a run, and the checks on those records.

pub(super) mod barriers;
pub(super) mod calls;
pub(super) mod deliveries;
pub(super) mod locks;
pub(super) mod schedules;

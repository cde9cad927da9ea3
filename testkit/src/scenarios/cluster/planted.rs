//! Planted bugs that the cluster simulation must detect.

use super::fault_kind::Fault;

/// A bug that can be planted in a cluster's nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Planted {
    /// Writes are acknowledged first and fsynced later, before the next write.
    AckBeforeFsync,
    /// A restarted replica votes immediately, although a leader may rely on it not voting.
    PromiseForgotten,
    /// Leadership is transferred while the shard's singletons are still running.
    HandOverUnstopped,
    /// Locks are not fenced: their tokens are counted in the owner's memory.
    LockUnfenced,
    /// Lock leases are measured by the wall clock.
    LeaseByWallClock,
    /// A new owner treats holders with unknown leases as dead.
    LeaseNotGivenAnew,
    /// A lock acquired for a caller that has cancelled is not released.
    AcquireNotUndone,
    /// A transaction coordinator forgets one of its participants.
    CoordinatorForgets,
    /// An entity forgets its prepared transaction when it recovers.
    PreparedForgotten,
    /// A shard's new owner does not check its entities for pending work.
    ReminderLost,
    /// A shard's new owner does not check for remembered entities.
    RememberedForgotten,
    /// A receiver does not deduplicate deliveries.
    DeliveryRepeated,
    /// An entity with pending work is not added to the wakeup index.
    AgendaSkipped,
    /// Shards are moved on the basis of stale reports.
    StaleView,
    /// A shard's entities start right after the election, before the claim is applied.
    HostedEarly,
    /// A node keeps running a shard that it no longer leads.
    StopForgotten,
    /// Commands buffered for a shard's next owner are dropped.
    BufferDropped,
    /// The start of a scheduled occurrence is recorded only after it finishes.
    ScheduleUnrecorded,
    /// A worker keeps running after its shard is lost.
    WorkerGoesOn,
    /// A leader handler keeps running after leadership is lost.
    LeaderGoesOn,
    /// A call to the leader is retried regardless of its outcome.
    LeaderAskedAgain,
    /// A barrier party that retries is counted twice.
    PartyCountedTwice,
    /// Leaderships move for load even while balancing is paused.
    PauseForgotten,
}

impl Planted {
    /// All planted bugs.
    pub const ALL: [Planted; 23] = [
        Planted::AckBeforeFsync,
        Planted::PromiseForgotten,
        Planted::HandOverUnstopped,
        Planted::LockUnfenced,
        Planted::LeaseByWallClock,
        Planted::LeaseNotGivenAnew,
        Planted::AcquireNotUndone,
        Planted::CoordinatorForgets,
        Planted::PreparedForgotten,
        Planted::ReminderLost,
        Planted::RememberedForgotten,
        Planted::DeliveryRepeated,
        Planted::AgendaSkipped,
        Planted::StaleView,
        Planted::HostedEarly,
        Planted::StopForgotten,
        Planted::BufferDropped,
        Planted::ScheduleUnrecorded,
        Planted::WorkerGoesOn,
        Planted::LeaderGoesOn,
        Planted::LeaderAskedAgain,
        Planted::PartyCountedTwice,
        Planted::PauseForgotten,
    ];

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Planted::AckBeforeFsync => "ack-before-fsync",
            Planted::PromiseForgotten => "promise-forgotten",
            Planted::HandOverUnstopped => "hand-over-unstopped",
            Planted::StaleView => "stale-view",
            Planted::HostedEarly => "hosted-early",
            Planted::StopForgotten => "stop-forgotten",
            Planted::BufferDropped => "buffer-dropped",
            Planted::LockUnfenced => "lock-unfenced",
            Planted::LeaseByWallClock => "lease-by-wall-clock",
            Planted::LeaseNotGivenAnew => "lease-not-given-anew",
            Planted::AcquireNotUndone => "acquire-not-undone",
            Planted::CoordinatorForgets => "coordinator-forgets",
            Planted::PreparedForgotten => "prepared-forgotten",
            Planted::ReminderLost => "reminder-lost",
            Planted::RememberedForgotten => "remembered-forgotten",
            Planted::DeliveryRepeated => "delivery-repeated",
            Planted::AgendaSkipped => "agenda-skipped",
            Planted::ScheduleUnrecorded => "schedule-unrecorded",
            Planted::WorkerGoesOn => "worker-goes-on",
            Planted::LeaderGoesOn => "leader-goes-on",
            Planted::LeaderAskedAgain => "leader-asked-again",
            Planted::PartyCountedTwice => "party-counted-twice",
            Planted::PauseForgotten => "pause-forgotten",
        }
    }

    /// Returns whether this build can plant the bug. Bugs inside other crates need the `planted`
    /// feature.
    #[must_use]
    pub fn available(self) -> bool {
        let outside = matches!(self, Planted::AckBeforeFsync | Planted::HandOverUnstopped);
        cfg!(feature = "planted") || outside
    }

    /// Returns whether the transfer workload exposes the bug.
    pub(super) fn is_transfer(self) -> bool {
        matches!(self, Planted::CoordinatorForgets | Planted::PreparedForgotten)
    }

    /// Returns the faults that expose the bug. Other random faults are injected as well.
    pub(super) fn needs(self) -> &'static [Fault] {
        use Fault::{
            Break, Crash, CrashMany, Cut, Freeze, Kill, LeaderAlone, Maintain, Pause, Skew,
            Transfer,
        };
        match self {
            Planted::AckBeforeFsync => &[CrashMany, CrashMany, Crash],
            Planted::PromiseForgotten => &[LeaderAlone, LeaderAlone, LeaderAlone],
            // On a fast network, the new owner starts before the old one has stopped.
            Planted::HandOverUnstopped => &[Transfer, Transfer, Transfer, Transfer],
            Planted::StaleView => &[Maintain, Transfer, Transfer],
            Planted::HostedEarly => &[LeaderAlone, Kill, Crash],
            Planted::StopForgotten => &[LeaderAlone, LeaderAlone, Cut],
            Planted::BufferDropped => &[Transfer, Transfer, Transfer],
            Planted::LockUnfenced | Planted::LeaseNotGivenAnew => &[Transfer, Transfer, Kill],
            Planted::LeaseByWallClock => &[Skew, Skew, Skew],
            Planted::AcquireNotUndone => &[Cut, Freeze],
            Planted::CoordinatorForgets => &[Break],
            Planted::PreparedForgotten => &[Kill, Transfer, Transfer],
            Planted::ReminderLost | Planted::RememberedForgotten => &[Transfer, Kill],
            Planted::DeliveryRepeated | Planted::AgendaSkipped => &[CrashMany, Transfer, Kill],
            Planted::ScheduleUnrecorded => &[Transfer, Kill, Crash],
            Planted::WorkerGoesOn | Planted::LeaderGoesOn => &[LeaderAlone, LeaderAlone, Cut],
            Planted::LeaderAskedAgain => &[Transfer, Break, Cut],
            Planted::PartyCountedTwice => &[Break, Break, Break, Transfer, Kill],
            Planted::PauseForgotten => &[Pause],
        }
    }
}

/// Plants a bug on this thread, or removes it.
#[cfg(feature = "planted")]
pub(super) fn plant(bug: Option<Planted>) {
    use duractor::planted::Planted as Framework;
    use duractor_journal::planted::Planted as Inside;
    duractor_journal::planted::plant(match bug {
        Some(Planted::PromiseForgotten) => Some(Inside::PromiseForgotten),
        Some(_) | None => None,
    });
    duractor::planted::plant(match bug {
        Some(Planted::LockUnfenced) => Some(Framework::TokenInMemory),
        Some(Planted::LeaseByWallClock) => Some(Framework::LeaseByWallClock),
        Some(Planted::LeaseNotGivenAnew) => Some(Framework::LeaseNotGivenAnew),
        Some(Planted::AcquireNotUndone) => Some(Framework::AcquireNotUndone),
        Some(Planted::CoordinatorForgets) => Some(Framework::CoordinatorForgets),
        Some(Planted::PreparedForgotten) => Some(Framework::PreparedForgotten),
        Some(Planted::ReminderLost) => Some(Framework::ReminderLost),
        Some(Planted::RememberedForgotten) => Some(Framework::RememberedForgotten),
        Some(Planted::DeliveryRepeated) => Some(Framework::DeliveryRepeated),
        Some(Planted::AgendaSkipped) => Some(Framework::AgendaSkipped),
        Some(Planted::StaleView) => Some(Framework::StaleView),
        Some(Planted::HostedEarly) => Some(Framework::HostedEarly),
        Some(Planted::StopForgotten) => Some(Framework::StopForgotten),
        Some(Planted::BufferDropped) => Some(Framework::BufferDropped),
        Some(Planted::ScheduleUnrecorded) => Some(Framework::ScheduleUnrecorded),
        Some(Planted::WorkerGoesOn) => Some(Framework::WorkerGoesOn),
        Some(Planted::LeaderGoesOn) => Some(Framework::LeaderGoesOn),
        Some(Planted::LeaderAskedAgain) => Some(Framework::LeaderAskedAgain),
        Some(Planted::PartyCountedTwice) => Some(Framework::PartyCountedTwice),
        Some(Planted::PauseForgotten) => Some(Framework::PauseForgotten),
        Some(_) | None => None,
    });
}

#[cfg(not(feature = "planted"))]
pub(super) fn plant(_bug: Option<Planted>) {}

/// A further bug that can be planted in a cluster's nodes. [`Planted`] is exhaustive, so new bugs
/// are added here. All of them need the `planted` feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Defect {
    /// The outbox limit also applies to work that was already accepted.
    OutboxBlocksWork,
    /// A split drops the wakeups of the entities that it moves.
    SplitLosesWakeups,
}

impl Defect {
    /// All defects.
    pub const ALL: &'static [Defect] = &[Defect::OutboxBlocksWork, Defect::SplitLosesWakeups];

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Defect::OutboxBlocksWork => "outbox-blocks-work",
            Defect::SplitLosesWakeups => "split-loses-wakeups",
        }
    }
}

/// Plants a defect on this thread, or removes it.
#[cfg(feature = "planted")]
pub(super) fn plant_defect(defect: Option<Defect>) {
    duractor::planted::plant_defect(defect.map(|defect| match defect {
        Defect::OutboxBlocksWork => duractor::planted::Defect::OutboxBlocksWork,
        Defect::SplitLosesWakeups => duractor::planted::Defect::SplitLosesWakeups,
    }));
}

#[cfg(not(feature = "planted"))]
pub(super) fn plant_defect(_defect: Option<Defect>) {}

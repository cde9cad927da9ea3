//! Planted bugs that the cluster simulation must detect.

use super::fault_kind::Fault::{self, *};
use crate::scenarios::planting::bugs;

bugs! {
    /// A bug that can be planted in a cluster's nodes.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Planted {
        /// Writes are acknowledged first and fsynced later, before the next write.
        AckBeforeFsync = "ack-before-fsync", needs [CrashMany, CrashMany, Crash];
        /// A restarted replica votes immediately, although a leader may rely on it not voting.
        PromiseForgotten = "promise-forgotten", plants journal::PromiseForgotten,
            needs [LeaderAlone, LeaderAlone, LeaderAlone];
        /// Leadership is transferred while the shard's singletons are still running.
        // On a fast network, the new owner starts before the old one has stopped.
        HandOverUnstopped = "hand-over-unstopped", needs [Transfer, Transfer, Transfer, Transfer];
        /// Locks are not fenced: their tokens are counted in the owner's memory.
        LockUnfenced = "lock-unfenced", plants node::TokenInMemory,
            needs [Transfer, Transfer, Kill];
        /// Lock leases are measured by the wall clock.
        LeaseByWallClock = "lease-by-wall-clock", plants node::LeaseByWallClock,
            needs [Skew, Skew, Skew];
        /// A new owner treats holders with unknown leases as dead.
        LeaseNotGivenAnew = "lease-not-given-anew", plants node::LeaseNotGivenAnew,
            needs [Transfer, Transfer, Kill];
        /// A lock acquired for a caller that has cancelled is not released.
        AcquireNotUndone = "acquire-not-undone", plants node::AcquireNotUndone, needs [Cut, Freeze];
        /// A transaction coordinator forgets one of its participants.
        CoordinatorForgets = "coordinator-forgets", plants node::CoordinatorForgets, needs [Break];
        /// An entity forgets its prepared transaction when it recovers.
        PreparedForgotten = "prepared-forgotten", plants node::PreparedForgotten,
            needs [Kill, Transfer, Transfer];
        /// A shard's new owner does not check its entities for pending work.
        ReminderLost = "reminder-lost", plants node::ReminderLost, needs [Transfer, Kill];
        /// A shard's new owner does not check for remembered entities.
        RememberedForgotten = "remembered-forgotten", plants node::RememberedForgotten,
            needs [Transfer, Kill];
        /// A receiver does not deduplicate deliveries.
        DeliveryRepeated = "delivery-repeated", plants node::DeliveryRepeated,
            needs [CrashMany, Transfer, Kill];
        /// An entity with pending work is not added to the wakeup index.
        AgendaSkipped = "agenda-skipped", plants node::AgendaSkipped,
            needs [CrashMany, Transfer, Kill];
        /// Shards are moved on the basis of stale reports.
        StaleView = "stale-view", plants node::StaleView, needs [Maintain, Transfer, Transfer];
        /// A shard's entities start right after the election, before the claim is applied.
        HostedEarly = "hosted-early", plants node::HostedEarly, needs [LeaderAlone, Kill, Crash];
        /// A node keeps running a shard that it no longer leads.
        StopForgotten = "stop-forgotten", plants node::StopForgotten,
            needs [LeaderAlone, LeaderAlone, Cut];
        /// Commands buffered for a shard's next owner are dropped.
        BufferDropped = "buffer-dropped", plants node::BufferDropped,
            needs [Transfer, Transfer, Transfer];
        /// The start of a scheduled occurrence is recorded only after it finishes.
        ScheduleUnrecorded = "schedule-unrecorded", plants node::ScheduleUnrecorded,
            needs [Transfer, Kill, Crash];
        /// A worker keeps running after its shard is lost.
        WorkerGoesOn = "worker-goes-on", plants node::WorkerGoesOn,
            needs [LeaderAlone, LeaderAlone, Cut];
        /// A leader handler keeps running after leadership is lost.
        LeaderGoesOn = "leader-goes-on", plants node::LeaderGoesOn,
            needs [Break, Break, Transfer];
        /// A call to the leader is retried regardless of its outcome.
        LeaderAskedAgain = "leader-asked-again", plants node::LeaderAskedAgain,
            needs [Transfer, Break, Cut];
        /// A barrier party that retries is counted twice.
        PartyCountedTwice = "party-counted-twice", plants node::PartyCountedTwice,
            needs [Break, Break, Break, Transfer, Kill];
        /// Leaderships move for load even while balancing is paused.
        PauseForgotten = "pause-forgotten", plants node::PauseForgotten, needs [Pause];
        /// The outbox limit also applies to work that was already accepted.
        OutboxBlocksWork = "outbox-blocks-work", plants node::OutboxBlocksWork, needs [];
        /// A split drops the wakeups of the entities that it moves.
        SplitLosesWakeups = "split-loses-wakeups", plants node::SplitLosesWakeups, needs [];
    }
    const ALL: &[Self];
}

impl Planted {
    /// Returns whether the transfer workload exposes the bug.
    pub(super) fn is_transfer(self) -> bool {
        matches!(self, Planted::CoordinatorForgets | Planted::PreparedForgotten)
    }
}

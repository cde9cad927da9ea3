//! Planted bugs in clusters, coordination and projections, each with a small plan that exposes it.

use super::{
    names::Name,
    plan::{Fault, HOUR_MS, Plan, STANDALONE},
};
use crate::scenarios::planting::bugs;

bugs! {
    /// A bug that faults expose during a load. All need the `planted` feature.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum PlantedInCluster {
        /// Writes are acknowledged first and fsynced later, before the next write.
        AckBeforeFsync = "ack-before-fsync", plants simulator::AckBeforeFsync;
        /// A restarted replica votes immediately, although a leader may rely on it not voting.
        PromiseForgotten = "promise-forgotten", plants journal::PromiseForgotten;
        /// Leadership is transferred while the shard's singletons are still running.
        HandOverUnstopped = "hand-over-unstopped", plants simulator::HandOverUnstopped;
        /// Locks are not fenced: their tokens are counted in the owner's memory.
        LockUnfenced = "lock-unfenced", plants node::TokenInMemory;
        /// Lock leases are measured by the wall clock.
        LeaseByWallClock = "lease-by-wall-clock", plants node::LeaseByWallClock;
        /// A new owner treats holders with unknown leases as dead.
        LeaseNotRestarted = "lease-not-restarted", plants node::LeaseNotRestarted;
        /// A lock acquired for a caller that has cancelled is not released.
        AcquireNotUndone = "acquire-not-undone", plants node::AcquireNotUndone;
        /// A transaction coordinator forgets one of its participants.
        CoordinatorForgets = "coordinator-forgets", plants node::CoordinatorForgets;
        /// An entity forgets its prepared transaction when it recovers.
        PreparedForgotten = "prepared-forgotten", plants node::PreparedForgotten;
        /// A shard's new owner does not check its entities for pending work.
        ReminderLost = "reminder-lost", plants node::ReminderLost;
        /// A shard's new owner does not check for remembered entities.
        RememberedForgotten = "remembered-forgotten", plants node::RememberedForgotten;
        /// A receiver does not deduplicate deliveries.
        DeliveryRepeated = "delivery-repeated", plants node::DeliveryRepeated;
        /// An entity with pending work is not added to the wakeup index.
        AgendaSkipped = "agenda-skipped", plants node::AgendaSkipped;
        /// Shards are moved on the basis of stale reports.
        StaleView = "stale-view", plants node::StaleView;
        /// A shard's entities start right after the election, before the claim is applied.
        HostedEarly = "hosted-early", plants node::HostedEarly;
        /// A node keeps running a shard that it no longer leads.
        StopForgotten = "stop-forgotten", plants node::StopForgotten;
        /// Commands buffered for a shard's next owner are dropped.
        BufferDropped = "buffer-dropped", plants node::BufferDropped;
        /// The start of a scheduled occurrence is recorded only after it finishes.
        ScheduleUnrecorded = "schedule-unrecorded", plants node::ScheduleUnrecorded;
        /// A worker keeps running after its shard is lost.
        WorkerGoesOn = "worker-goes-on", plants node::WorkerGoesOn;
        /// A leader handler keeps running after leadership is lost.
        LeaderGoesOn = "leader-goes-on", plants node::LeaderGoesOn;
        /// A call to the leader is retried regardless of its outcome.
        LeaderAskedAgain = "leader-asked-again", plants node::LeaderAskedAgain;
        /// A barrier party that retries is counted twice.
        PartyCountedTwice = "party-counted-twice", plants node::PartyCountedTwice;
        /// Leaderships move for load even while balancing is paused.
        PauseForgotten = "pause-forgotten", plants node::PauseForgotten;
        /// The outbox limit also applies to work that was already accepted.
        OutboxBlocksWork = "outbox-blocks-work", plants node::OutboxBlocksWork;
        /// A split drops the wakeups of the entities that it moves.
        SplitLosesWakeups = "split-loses-wakeups", plants node::SplitLosesWakeups;
        /// Any `cluster.bootstrap_expect` empty nodes that see each other form a cluster.
        FormsWithAnyNodes = "forms-with-any-nodes", plants node::FormsWithAnyNodes;
        /// Node 1 forms a cluster once a majority of the founders are empty.
        FormsWithMajority = "forms-with-majority", plants node::FormsWithMajority;
        /// A new cluster starts to serve before the other founders have joined it.
        FoundersNotAwaited = "founders-not-awaited", plants node::FoundersNotAwaited;
        /// Events are deleted before the projections have read them.
        DeletionIgnoresProjections = "deleted-unread", plants node::DeletionIgnoresProjections;
        /// Parked events are delivered again if a worker stops before it records their redelivery.
        RedeliveryRepeated = "redelivery-repeated", plants node::RedeliveryRepeated;
        /// The later events of an entity overtake its parked event.
        LaterEventsNotParked = "parked-overtaken", plants node::LaterEventsNotParked;
        /// A new version takes over before it has caught up.
        TakeoverTooEarly = "takeover-too-early", plants node::TakeoverTooEarly;
        /// Waiting for a token ignores a version that is about to take over.
        TokenIgnoresTakeover = "takeover-unawaited", plants node::TokenIgnoresTakeover;
        /// A query's cursor moves to the end of a page after the page's first event.
        CursorSkipsPage = "cursor-skips-page", plants node::CursorSkipsPage;
        /// The sink applies a batch without checking the stored token and position.
        SinkUnfenced = "sink-unfenced", plants simulator::SinkUnfenced;
        /// The worker of a shard that was split off starts from the first event.
        SplitRepeatsEvents = "split-repeats-events", plants node::SplitRepeatsEvents;
    }
    const ALL: &[Self];
}

impl PlantedInCluster {
    /// Returns the features, the faults and the [choices](Plan::chooses) that expose the bug.
    fn needs(self) -> (&'static [Name], &'static [Fault], &'static [&'static str]) {
        use {Fault::*, Name::*, PlantedInCluster::*};
        match self {
            AckBeforeFsync => (&[], &[CrashAtAck], &[]),
            PromiseForgotten => (&[Singletons], &[LeaderAlone], &[]),
            // The old owner must learn about the election late, on an otherwise fast network.
            HandOverUnstopped => {
                (&[Singletons], &[HandOver, Congestion, SlowLink], &["instant_network"])
            }
            HostedEarly | StopForgotten | WorkerGoesOn => {
                (&[Singletons], &[LeaderAlone, Break], &[])
            }
            LockUnfenced | LeaseNotRestarted => (&[Locks], &[HandOver], &[]),
            LeaseByWallClock => (&[Locks], &[Skew], &[]),
            AcquireNotUndone => (&[Locks], &[Congestion], &[]),
            CoordinatorForgets => (&[Transactions], &[Break], &[]),
            PreparedForgotten => (&[Transactions], &[HandOver, Crash], &[]),
            ReminderLost | RememberedForgotten | AgendaSkipped => {
                (&[Reminders], &[HandOver, Crash], &[])
            }
            SplitLosesWakeups => (&[Reminders, Splits], &[], &[]),
            DeliveryRepeated => (&[Deliveries], &[CrashMany, HandOver], &[]),
            OutboxBlocksWork => (&[Deliveries], &[], &["ring"]),
            BufferDropped => (&[Clients], &[HandOver, Restart], &[]),
            ScheduleUnrecorded => (&[Schedules], &[HandOver, Crash], &[]),
            LeaderGoesOn | LeaderAskedAgain => (&[Leader], &[Break, HandOver], &[]),
            // Other faults leave outcomes unknown, each of which can explain a missing party.
            PartyCountedTwice => (&[Barriers], &[], &["long_waits", "lost_replies"]),
            StaleView => (&[Maintenance], &[], &["rehearsal"]),
            PauseForgotten => (&[Maintenance, Clients], &[], &["rebalancing_paused", "balancing"]),
            FormsWithAnyNodes => (&[Bootstrap], &[], &["divided_from_the_start"]),
            FormsWithMajority => (&[Bootstrap], &[], &["reckless_wipes", "founders_isolated"]),
            FoundersNotAwaited => (&[Bootstrap], &[], &[]),
            DeletionIgnoresProjections => (&[ReadModels], &[SinkOutage], &[]),
            RedeliveryRepeated => (&[ReadModels], &[SinkError], &["poison"]),
            LaterEventsNotParked => (&[ReadModels], &[], &["poison"]),
            TakeoverTooEarly | TokenIgnoresTakeover => {
                (&[ReadModels], &[SinkError], &["upgrade", "overlapping_versions"])
            }
            SinkUnfenced => (&[ReadModels], &[SinkError], &[]),
            SplitRepeatsEvents => (&[ReadModels, Splits], &[], &[]),
            CursorSkipsPage => (&[Queries], &[], &[]),
        }
    }

    /// Reduces a plan to one load with only what exposes the bug.
    pub(crate) fn expose(self, plan: &mut Plan) {
        let (features, faults, choices) = self.needs();
        plan.features = features.iter().copied().chain([Name::Nodes]).collect();
        (plan.faults, plan.choices) = (faults.iter().copied().collect(), Some(choices));
        (plan.fault_rate, plan.mistakes, plan.loads_ms) = (0.1, 0, vec![3_000]);
        plan.skew_ms = if faults.contains(&Fault::Skew) { HOUR_MS } else { 0 };
        // A segment that ends too early would stop the node before a lost write shows.
        plan.segment_bytes =
            if self == Self::AckBeforeFsync { 1 << 20 } else { plan.segment_bytes };
        plan.sizes = match features {
            [Name::ReadModels | Name::Queries | Name::Bootstrap, ..] => &[STANDALONE],
            _ => &[3],
        };
    }
}

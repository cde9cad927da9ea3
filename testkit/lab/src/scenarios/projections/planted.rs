//! Planted bugs that the projection simulation must detect.

use crate::scenarios::planting::bugs;

bugs! {
    /// A bug that can be planted in projections, queries or the simulated sink. All of them need
    /// the `planted` feature.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Planted {
        /// Events are deleted before the projections have read them.
        DeletionIgnoresProjections = "deleted-unread",
            plants node::DeletionIgnoresProjections;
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
        SinkUnfenced = "sink-unfenced";
        /// The worker of a shard that was split off starts from the first event.
        SplitRepeatsEvents = "split-repeats-events", plants node::SplitRepeatsEvents;
    }
    const ALL: &[Self];
}

//! Planted bugs that the projection simulation must detect.

/// A bug that can be planted in projections, queries or the simulated sink. All of them need the
/// `planted` feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Defect {
    /// Events are deleted before the projections have read them.
    DeletionIgnoresProjections,
    /// Parked events are delivered again if a worker stops before it records their redelivery.
    RedeliveryRepeated,
    /// The later events of an entity overtake its parked event.
    LaterEventsNotParked,
    /// A new version takes over before it has caught up.
    TakeoverTooEarly,
    /// Waiting for a token ignores a version that is about to take over.
    TokenIgnoresTakeover,
    /// A query's cursor moves to the end of a page after the page's first event.
    CursorSkipsPage,
    /// The sink applies a batch without checking the stored token and position.
    SinkUnfenced,
    /// The worker of a shard that was split off starts from the first event.
    SplitRepeatsEvents,
}

impl Defect {
    /// All defects.
    pub const ALL: &'static [Defect] = &[
        Defect::DeletionIgnoresProjections,
        Defect::RedeliveryRepeated,
        Defect::LaterEventsNotParked,
        Defect::TakeoverTooEarly,
        Defect::TokenIgnoresTakeover,
        Defect::CursorSkipsPage,
        Defect::SinkUnfenced,
        Defect::SplitRepeatsEvents,
    ];

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Defect::DeletionIgnoresProjections => "deleted-unread",
            Defect::RedeliveryRepeated => "redelivery-repeated",
            Defect::LaterEventsNotParked => "parked-overtaken",
            Defect::TakeoverTooEarly => "takeover-too-early",
            Defect::TokenIgnoresTakeover => "takeover-unawaited",
            Defect::CursorSkipsPage => "cursor-skips-page",
            Defect::SinkUnfenced => "sink-unfenced",
            Defect::SplitRepeatsEvents => "split-repeats-events",
        }
    }
}

/// Plants a defect on this thread, or removes it.
#[cfg(feature = "planted")]
pub(super) fn plant(defect: Option<Defect>) {
    use duractor::planted::{Defect as Bug, plant_defect};
    plant_defect(defect.and_then(|defect| match defect {
        Defect::DeletionIgnoresProjections => Some(Bug::DeletionIgnoresProjections),
        Defect::RedeliveryRepeated => Some(Bug::RedeliveryRepeated),
        Defect::LaterEventsNotParked => Some(Bug::LaterEventsNotParked),
        Defect::TakeoverTooEarly => Some(Bug::TakeoverTooEarly),
        Defect::TokenIgnoresTakeover => Some(Bug::TokenIgnoresTakeover),
        Defect::CursorSkipsPage => Some(Bug::CursorSkipsPage),
        Defect::SplitRepeatsEvents => Some(Bug::SplitRepeatsEvents),
        Defect::SinkUnfenced => None,
    }));
}

#[cfg(not(feature = "planted"))]
pub(super) fn plant(_defect: Option<Defect>) {}

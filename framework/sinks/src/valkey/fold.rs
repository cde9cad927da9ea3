//! Computing an entity's next entry from the cached one.

use duractor::{
    Event, EventSourced, Seq,
    query::{Action, Change},
    site::EventOrigin,
};

/// An entity's state after a sequence number. `None` stands for a deleted or erased entity.
pub(super) type Entry<S> = (Seq, Option<S>);

/// The result of applying changes to a cached entry.
pub(super) enum Folded<S> {
    /// The entry already reflects them.
    Unchanged,
    To(Entry<S>),
    /// Earlier events are missing, so the state must come from the journal.
    Incomplete,
}

/// Applies one entity's changes to its cached sequence number and JSON.
///
/// An event is applied only to the state directly before it. A gap can mean an evicted entry, or
/// events that the projection does not get.
pub(super) fn fold<E: EventSourced>(
    cached: Option<(u64, &[u8])>,
    changes: &[&Change<E::Event>],
) -> Folded<E::State> {
    let decoded = cached.and_then(|(seq, json)| Some((seq, serde_json::from_slice(json).ok()?)));
    let (start, state) = decoded.map_or((0, None), |(seq, state)| (seq, Some(state)));
    let mut seq = start;
    let mut state = state;
    let mut is_complete = true;
    for change in changes.iter().filter(|change| change.seq.0 > start) {
        match &change.action {
            Action::Deleted | Action::Erased => (state, is_complete) = (None, true),
            Action::Event(event) => {
                // The events that an upcaster makes of one share its number.
                let is_next = change.seq.0 <= seq + 1;
                is_complete = (is_complete && is_next) || E::Event::is_whole_state();
                if is_complete {
                    let state = state.get_or_insert_default();
                    match EventOrigin::of(&change.metadata) {
                        Some(origin) => E::apply_from(state, event, &origin),
                        None => E::apply(state, event),
                    }
                }
            }
        }
        seq = change.seq.0;
    }
    match is_complete {
        true if seq == start => Folded::Unchanged,
        true => Folded::To((Seq(seq), state)),
        false => Folded::Incomplete,
    }
}

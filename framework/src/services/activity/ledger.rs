//! The entity that stores an activity's turns for the rates with long periods.
//!
//! The types here are stored, so never reorder their fields.

use std::{collections::BTreeMap, time::Duration};

use duractor_journal::{Seq, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
};

/// The number of times per period that are told apart. The time of a turn is rounded up to one, so
/// a key needs no more entries however high its rate is.
const STEPS: u64 = 1_000;
/// The fewest events between two snapshots.
const SNAPSHOT_EVERY: usize = 128;

/// One value for the activity's own limit, whose turns all have the key 0, and one for that per key.
pub(super) type PerLimit<T> = [T; 2];

/// The number of turns of one rate, by time and key.
pub(super) type Counts = BTreeMap<(Timestamp, u64), u32>;

/// New turns of one rate.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Turns {
    pub(super) keys: Vec<u64>,
    /// How long they count.
    pub(super) span: Duration,
}

#[derive(Event)]
#[event(name = "given")]
pub(super) struct Given(Timestamp, PerLimit<Turns>);

/// Stores turns that are given now.
#[derive(Command)]
#[command(reply = (), name = "add")]
pub(super) struct Add(pub(super) PerLimit<Turns>);

#[derive(Command)]
#[command(reply = PerLimit<Counts>, name = "read")]
pub(super) struct Read;

pub(super) struct Ledger;

impl EventSourced for Ledger {
    const KIND: &'static str = "duractor.gate";
    type State = PerLimit<Counts>;
    type Event = Given;
    type Commands = (Add, Read);

    fn apply(state: &mut Self::State, Given(now, turns): &Given) {
        let given = state.iter_mut().zip(turns).filter(|(_, it)| !it.keys.is_empty());
        for (counts, Turns { keys, span }) in given {
            let span_ms = span.as_millis() as u64;
            counts.extract_if(..(Timestamp(now.0.saturating_sub(span_ms)), 0), |_, _| true).count();
            // These were stored by a clock that was ahead, and would otherwise stay for as long.
            counts.split_off(&(now.plus(*span), 0));
            let at = Timestamp(now.0.next_multiple_of(span_ms.div_ceil(STEPS).max(1)));
            keys.iter().for_each(|key| *counts.entry((at, *key)).or_default() += 1);
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().delete_events(true).dedup_count(0)
    }

    /// A larger state is saved less often, so that the cost of a turn stays the same.
    fn wants_snapshot(&self, [all, by_key]: &Self::State, _: &Given, revision: Seq) -> bool {
        let entries = (all.len() + by_key.len()).max(SNAPSHOT_EVERY);
        revision.0.is_multiple_of(entries.next_power_of_two() as u64)
    }
}

impl Handle<Add> for Ledger {
    fn handle(&self, _: &Self::State, Add(turns): Add, context: &Context) -> Effect<Self, ()> {
        Self::persist(Given(context.now(), turns)).no_reply()
    }
}

impl Handle<Read> for Ledger {
    fn handle(&self, state: &Self::State, _: Read, _: &Context) -> Effect<Self, Self::State> {
        Effect::reply(state.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn give(state: &mut PerLimit<Counts>, at_ms: u64) {
        let turns = Turns { keys: vec![0], span: Duration::from_secs(10) };
        Ledger::apply(state, &Given(Timestamp(at_ms), [turns, Turns::default()]));
    }

    #[test]
    fn only_the_turns_of_one_period_are_kept_and_they_share_entries() {
        let mut state = Default::default();
        give(&mut state, 900_000);
        (1..=30_000).for_each(|at_ms| give(&mut state, at_ms));
        assert_eq!((state[0].len(), state[0].values().sum::<u32>()), (1_001, 10_010));
    }

    /// Snapshots have these bytes. Never change the expected value.
    #[test]
    fn state_is_stored_as_before() {
        let mut state = Default::default();
        [3, 7].into_iter().for_each(|at_ms| give(&mut state, at_ms));
        assert_eq!(postcard::to_stdvec(&state).unwrap(), [1, 10, 0, 2, 0]);
    }
}

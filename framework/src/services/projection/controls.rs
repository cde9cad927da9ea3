//! The entity that stores which projections are paused, how often they were reset, and which
//! version of each is active.

use std::{sync::Arc, time::Duration};

use duractor_journal::EntityId;

use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
    runtime::{
        dispatch,
        node_context::NodeContext,
        readers::{Controls, Switches},
    },
    support::task::deadline,
};

/// The timeout for a command to one of the projections' own entities.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct ProjectionControls;

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Controlled {
    #[event(name = "paused")]
    Paused { name: String, version: u32, paused: bool },
    #[event(name = "reset")]
    Reset { name: String, version: u32, resets: u32 },
    #[event(name = "activated")]
    Activated { name: String, version: u32 },
    #[event(name = "announced")]
    Announced { name: String, version: u32 },
}

/// An idempotent change of the controls. Exchanged between releases, so append new variants.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub(super) enum Order {
    Pause {
        name: String,
        version: u32,
        paused: bool,
    },
    /// Raises the number of resets to `resets`.
    Reset {
        name: String,
        version: u32,
        resets: u32,
    },
    /// Makes a version the active one, and ends all announced takeovers.
    Activate {
        name: String,
        version: u32,
    },
    /// Announces a takeover, so that `wait_for` includes the version.
    Announce {
        name: String,
        version: u32,
    },
}

/// Carries out the orders, and replies with the resulting controls.
#[derive(Debug, Clone, Command)]
#[command(reply = Controls, name = "control")]
pub(crate) struct Control {
    orders: Vec<Order>,
}

impl EventSourced for ProjectionControls {
    const KIND: &'static str = "duractor.projections";
    type State = Controls;
    type Event = Controlled;
    type Commands = (Control,);

    fn apply(controls: &mut Controls, event: &Controlled) {
        controls.revision += 1;
        let mut switches = |name: &String, version: &u32, change: &dyn Fn(&mut Switches)| {
            change(controls.switches.entry(name.clone()).or_default().entry(*version).or_default());
        };
        match event {
            Controlled::Paused { name, version, paused } => {
                switches(name, version, &|it| it.paused = *paused);
            }
            Controlled::Reset { name, version, resets } => {
                switches(name, version, &|it| it.resets = *resets);
            }
            Controlled::Activated { name, version } => {
                controls.active.insert(name.clone(), *version);
                controls.announced.remove(name);
            }
            Controlled::Announced { name, version } => {
                controls.announced.entry(name.clone()).or_default().insert(*version);
            }
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().dedup_count(0)
    }
}

impl Handle<Control> for ProjectionControls {
    fn handle(&self, state: &Controls, control: Control, _: &Context) -> Effect<Self, Controls> {
        let event = |order| match order {
            Order::Pause { name, version, paused } => (state.switches(&name, version).paused
                != paused)
                .then_some(Controlled::Paused { name, version, paused }),
            Order::Reset { name, version, resets } => (state.switches(&name, version).resets
                < resets)
                .then_some(Controlled::Reset { name, version, resets }),
            Order::Activate { name, version } => (state.active.get(&name) != Some(&version)
                || state.announced.contains_key(&name))
            .then_some(Controlled::Activated { name, version }),
            Order::Announce { name, version } => {
                let is_known = state.active.get(&name) == Some(&version)
                    || state.announced.get(&name).is_some_and(|it| it.contains(&version));
                (!is_known).then_some(Controlled::Announced { name, version })
            }
        };
        let events: Vec<_> = control.orders.into_iter().filter_map(event).collect();
        if events.is_empty() {
            return Effect::reply(state.clone());
        }
        Self::persist_all(events).reply(Controls::clone)
    }
}

/// Carries out orders, of which there may be none. Returns the current controls, which this node's
/// workers then obey.
pub(super) async fn control(
    shared: &Arc<NodeContext>,
    orders: Vec<Order>,
) -> Result<Controls, AskError> {
    let id = EntityId::new(ProjectionControls::KIND, "all")?;
    let tries = (true, deadline(COMMAND_TIMEOUT));
    let controls = dispatch::ask(shared, &id, &Control { orders }, tries).await?;
    shared.observed.readers.adopt(controls.clone());
    Ok(controls)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{golden, schema::golden_command};

    #[test]
    fn encodings_are_stable() {
        let name = || "p".to_owned();
        let paused = Controlled::Paused { name: name(), version: 2, paused: true };
        let reset = Controlled::Reset { name: name(), version: 2, resets: 3 };
        let activated = Controlled::Activated { name: name(), version: 2 };
        let announced = Controlled::Announced { name: name(), version: 3 };
        let mut state = Controls::default();
        for event in [&paused, &reset, &activated, &announced] {
            ProjectionControls::apply(&mut state, event);
        }
        golden::<Controlled>(&[
            (&[paused], "paused", 1, "01700102"),
            (&[reset], "reset", 1, "01700302"),
            (&[activated], "activated", 1, "017002"),
            (&[announced], "announced", 1, "017003"),
        ]);
        assert_eq!(
            postcard::to_stdvec(&state).unwrap(),
            b"\x04\x01\x01p\x02\x01\x01p\x01\x02\x01\x03\x01\x01p\x01\x03"
        );
        let orders = vec![Order::Activate { name: name(), version: 2 }];
        golden_command(&[(&Control { orders }, 1, "control:0102017002")]);
    }
}

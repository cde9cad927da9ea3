//! The shapes of an entity kind's events, state, commands and replies.

use crate::{
    codec::{
        Shape,
        catalog::{Declared, ReplyHistory, Role, Subject},
        declare::{self, CommandLayout},
        event::Event,
        shape::layout::Layout,
    },
    entity::{
        event_sourced::{CommandSet, EventSourced},
        settings::EntitySettings,
    },
};

/// Returns all shapes of a kind.
pub(crate) fn of<E: EventSourced>(settings: &EntitySettings) -> Vec<Declared> {
    let state_role = match (E::Event::is_whole_state(), settings.delete_events) {
        (true, _) => Role::DurableState,
        (false, true) => Role::PrimaryState,
        (false, false) => Role::CachedState,
    };
    let state = (settings.state_version, Shape::of::<E::State>(), state_role);
    collect(E::KIND, &E::Event::layouts(), state, E::REPLY_HISTORY, &E::Commands::layouts())
}

/// Returns the shapes of a kind's events.
pub(crate) fn events<E: EventSourced>() -> Vec<Declared> {
    let role = if E::Event::is_whole_state() { Role::DurableState } else { Role::Payload };
    declare::events(E::KIND, &E::Event::layouts(), role)
}

fn collect(
    kind: &str,
    events: &[Layout],
    (version, state, role): (u16, Shape, Role),
    history: Option<ReplyHistory>,
    commands: &[CommandLayout],
) -> Vec<Declared> {
    let event_role = if role == Role::DurableState { role } else { Role::Payload };
    let mut all = declare::events(kind, events, event_role);
    let state = declare::declared(kind, Subject::State { version }, state, role);
    all.push(Declared { history, ..state });
    all.extend(commands.iter().flat_map(|command| command.declare(kind)));
    all
}

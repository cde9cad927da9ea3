//! A registered kind of entity before the node starts, and the validation of its names.

use std::{any::TypeId, sync::Arc};

use duractor_journal::id::check_kind;

use crate::{
    codec::{Schema, SchemaError, check_schemas, event::Event},
    entity::{
        erased::{BoxEntity, erase},
        event_sourced::{CommandSet, EventSourced},
        system_state::is_reserved,
    },
    runtime::error::NodeError,
};

/// How a registered kind treats its old events.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retention {
    KeepsEvents,
    DeletesEvents,
    /// It deletes events, but the newest one has the whole state.
    KeepsState,
}

/// A registered kind.
pub(crate) struct Kind {
    pub(crate) entity: BoxEntity,
    pub(crate) id: TypeId,
    /// Whether each event has the whole state.
    is_state: bool,
    check_names: fn() -> Result<(), NodeError>,
}

impl Kind {
    pub(crate) fn new<E: EventSourced>(entity: Arc<E>) -> Self {
        Self {
            entity: erase(entity),
            id: TypeId::of::<E>(),
            is_state: <E::Event as Event>::is_whole_state(),
            check_names: || check_names(E::KIND, E::Event::schemas(), &E::Commands::schemas()),
        }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.entity.kind()
    }

    pub(crate) fn retention(&self) -> Retention {
        match self.entity.settings().delete_events {
            false => Retention::KeepsEvents,
            true if self.is_state => Retention::KeepsState,
            true => Retention::DeletesEvents,
        }
    }

    /// Returns whether its events are deleted although other sites would need them.
    fn loses_history(&self) -> bool {
        self.entity.settings().multi_site
            && self.retention() != Retention::KeepsEvents
            && !self.entity.last_write_wins()
    }
}

/// Validates a node's kinds.
pub(crate) fn check_all(kinds: &[Kind]) -> Result<(), NodeError> {
    let mut names: Vec<_> = kinds.iter().map(Kind::name).collect();
    names.sort_unstable();
    if let Some(duplicate) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(NodeError::DuplicateKind { kind: duplicate[0] });
    }
    kinds.iter().try_for_each(|kind| (kind.check_names)())?;
    match kinds.iter().find(|kind| kind.loses_history()) {
        Some(kind) => Err(NodeError::MultiSiteDeletesEvents { kind: kind.name() }),
        None => Ok(()),
    }
}

/// Validates the names of a kind, its events and its commands.
fn check_names(
    kind: &'static str,
    events: &[Schema],
    commands: &[Schema],
) -> Result<(), NodeError> {
    check_kind(kind)?;
    let schemas = |what, error| NodeError::Schemas { kind, what, error };
    let check = |what, known: &[Schema]| {
        let taken = known.iter().find(|schema| is_reserved(schema.name));
        let taken = taken.map_or(Ok(()), |taken| Err(SchemaError::Reserved { name: taken.name }));
        taken.and_then(|()| check_schemas(known)).map_err(|error| schemas(what, error))
    };
    check("events", events)?;
    check("commands", commands)
}

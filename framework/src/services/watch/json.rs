//! Watched events as JSON.

use std::collections::BTreeMap;

use super::stream::Watch;
use crate::{
    codec::{CodecError, Schema, Shape, event::Event},
    services::query::{
        change::{Action, Change},
        error::QueryError,
    },
};

/// An event that is rendered through its shape. See [`Watch::json`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JsonEvent {
    /// The event's stored name.
    pub name: &'static str,
    /// The newest version of its schema.
    pub version: u16,
    /// Its fields, as [`Shape::to_json`] renders them.
    pub fields: serde_json::Value,
}

/// The shapes of an event type, by name and version.
type Shapes = BTreeMap<(&'static str, u16), Shape>;

impl<V: Event> Watch<Change<V>> {
    /// Renders the events as JSON, after upcasting them. An event with a hand-written encoding has
    /// no shape, and yields [`QueryError::Undecodable`].
    pub fn json(self) -> Watch<Change<JsonEvent>> {
        let mut shapes = Shapes::new();
        for layout in V::layouts() {
            shapes.extend(layout.shapes().map(|(version, shape)| ((layout.name, version), shape)));
        }
        self.convert(move |change| {
            let Change { entity, seq, position, timestamp, tags, metadata, is_replay, action } =
                change;
            let action = match action {
                Action::Event(event) => match render(&shapes, &event) {
                    Ok(event) => Action::Event(event),
                    Err(error) => return Err(QueryError::Undecodable { entity, seq, error }),
                },
                Action::Deleted => Action::Deleted,
                Action::Erased => Action::Erased,
            };
            Ok(Change { entity, seq, position, timestamp, tags, metadata, is_replay, action })
        })
    }
}

fn render(shapes: &Shapes, event: &impl Event) -> Result<JsonEvent, CodecError> {
    let Schema { name, version, .. } = event.schema();
    let failed = |reason: String| CodecError::Encode { name: name.to_owned(), reason };
    let shape = shapes.get(&(name, version)).ok_or_else(|| failed("it has no shape".to_owned()))?;
    let fields = shape.fields_to_json(&event.encode()?).map_err(|it| failed(it.to_string()))?;
    Ok(JsonEvent { name, version, fields })
}

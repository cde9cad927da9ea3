//! The JSON form of a Rust type, for programs that know only its JSON Schema.

use std::collections::BTreeMap;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, value::RawValue};

use super::{
    command::Command,
    error::CodecError,
    event::Event,
    fields::Encoder,
    json,
    nesting::{MAX_DEPTH, with_max_depth},
    shape::{
        Shape,
        json_schema::JsonSchemas,
        layout::Layout,
        parse::Unknown,
        render::{RenderError, malformed},
    },
};

/// The JSON form of a command, an event or a value, as its shape defines it. A single unnamed
/// field has no array around it.
///
/// The constructors return `None` if the type has a hand-written encoding or cannot be traced.
#[derive(Debug, Clone)]
pub struct JsonForm {
    shape: Shape,
    /// The versions of a command that only lack some of its fields, newest first.
    earlier: Vec<Earlier>,
}

#[derive(Debug, Clone)]
struct Earlier {
    version: u16,
    shape: Shape,
    lacks: Vec<&'static str>,
}

/// The reason why JSON is not a command or value.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JsonFormError {
    /// The text is not JSON.
    #[error("invalid JSON: {0}")]
    Syntax(String),
    /// Arrays and objects are nested more deeply than this limit.
    #[error("arrays and objects are nested more than {0} levels deep")]
    TooDeep(usize),
    /// The JSON does not fit the type.
    #[error("{0}")]
    Mismatch(String),
}

impl JsonForm {
    /// Returns the form of a command's current version.
    #[must_use]
    pub fn of_command<C: Command>() -> Option<Self> {
        let layouts = C::layouts();
        let form = Self::complete(current(&layouts, C::NAME, C::VERSION)?)?;
        let layout = layouts.iter().find(|it| it.versions.contains(&C::VERSION))?;
        let shapes = layout.shapes().filter(|(version, _)| *version < C::VERSION);
        let earlier =
            |(version, shape)| Earlier { version, shape, lacks: layout.lacked_by(version) };
        let mut earlier = Vec::from_iter(shapes.map(earlier));
        earlier.reverse();
        Some(Self { earlier, ..form })
    }

    /// Returns the name and form of each event's current version.
    #[must_use]
    pub fn of_events<V: Event>() -> Option<Vec<(&'static str, Self)>> {
        let layouts = V::layouts();
        // A retired event may have no shape, but it is never rendered.
        let forms = V::schemas().iter().filter_map(|schema| {
            let shape = current(&layouts, schema.name, schema.version)?;
            Some(Self::complete(shape).map(|form| (schema.name, form)))
        });
        forms.collect::<Option<Vec<_>>>().filter(|forms| !forms.is_empty())
    }

    /// Returns the form of a reply or a state.
    #[must_use]
    pub fn of_value<T: DeserializeOwned>() -> Option<Self> {
        Self::complete(Shape::of::<T>().into_payload())
    }

    fn complete(shape: Shape) -> Option<Self> {
        shape.is_complete().then_some(Self { shape, earlier: Vec::new() })
    }

    /// Parses the command that this is the form of. JSON that was written before fields were added
    /// with `since` gets their defaults.
    ///
    /// # Errors
    ///
    /// Fails unless `json` is such a command, with at most `max_depth` levels.
    pub fn parse_command<C: Command>(
        &self,
        json: &[u8],
        max_depth: usize,
    ) -> Result<C, JsonFormError> {
        self.parse_with(json, max_depth, Unknown::Refused)
    }

    pub(crate) fn parse_with<C: Command>(
        &self,
        json: &[u8],
        max_depth: usize,
        unknown: Unknown,
    ) -> Result<C, JsonFormError> {
        if json::depth(json) > max_depth {
            return Err(JsonFormError::TooDeep(max_depth));
        }
        let json: &RawValue =
            serde_json::from_slice(json).map_err(|it| JsonFormError::Syntax(it.to_string()))?;
        let (version, payload) = match self.shape.message_from_json(json.get(), unknown) {
            Ok(payload) => (C::VERSION, payload),
            Err(error) => self
                .parse_earlier(json.get(), unknown)
                .ok_or_else(|| JsonFormError::Mismatch(error.to_string()))?,
        };
        with_max_depth(MAX_DEPTH, || C::decode(version, &payload)).map_err(rejected)
    }

    /// Returns the newest version that fits the JSON and drops none of its fields, with its payload.
    fn parse_earlier(&self, json: &str, unknown: Unknown) -> Option<(u16, Vec<u8>)> {
        let given: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
        let keeps_all = |it: &&Earlier| !it.lacks.iter().any(|name| given.contains_key(*name));
        let mut earlier = self.earlier.iter().filter(keeps_all);
        earlier.find_map(|it| Some((it.version, it.shape.message_from_json(json, unknown).ok()?)))
    }

    /// Renders the event that this is the form of.
    ///
    /// # Errors
    ///
    /// Fails if the event cannot be encoded.
    pub fn render_event<V: Event>(&self, event: &V) -> Result<Value, RenderError> {
        self.render(&event.encode().map_err(malformed)?)
    }

    /// Renders the value that this is the form of.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be encoded.
    pub fn render_value<T>(&self, value: &T) -> Result<Value, RenderError>
    where
        T: Serialize + DeserializeOwned + 'static,
    {
        let payload = Encoder::command("value", &|out| out.checked_field("value", value));
        self.render(&payload.map_err(malformed)?)
    }

    fn render(&self, payload: &[u8]) -> Result<Value, RenderError> {
        Ok(match self.shape.fields_to_json(payload)? {
            Value::Array(mut fields) if fields.len() == 1 => fields.remove(0),
            Value::Array(fields) if fields.is_empty() => Value::Object(Default::default()),
            fields => fields,
        })
    }
}

impl JsonSchemas {
    /// Returns the schema of a form, and adds the named types in it.
    pub fn describe(&mut self, form: &JsonForm) -> Value {
        self.payload(&form.shape)
    }
}

fn current(layouts: &[Layout], name: &str, version: u16) -> Option<Shape> {
    let is_current = |layout: &&Layout| layout.name == name && layout.versions.contains(&version);
    let mut shapes = layouts.iter().find(is_current)?.shapes();
    shapes.find_map(|(known, shape)| (known == version).then_some(shape))
}

/// Converts the error of a type that validates its input.
fn rejected(error: CodecError) -> JsonFormError {
    JsonFormError::Mismatch(match error {
        CodecError::Malformed { reason, .. } => reason,
        error => error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, crate::Command)]
    #[command(reply = (), version = 3)]
    struct Pay {
        cents: u64,
        #[command(since = 2, default = "EUR".into())]
        currency: String,
        #[command(since = 3, default = 1)]
        rates: u8,
    }

    #[test]
    fn json_of_an_earlier_version_gets_the_defaults_but_no_given_field_is_dropped() {
        let form = JsonForm::of_command::<Pay>().expect("a shape");
        let parse = |json: &str| {
            let pay = form.parse_with::<Pay>(json.as_bytes(), 8, Unknown::Ignored);
            pay.map(|it| format!("{} {} {}", it.cents, it.currency, it.rates)).ok()
        };
        assert_eq!(parse(r#"{"cents":4}"#).as_deref(), Some("4 EUR 1"));
        assert_eq!(parse(r#"{"cents":4,"currency":"USD"}"#).as_deref(), Some("4 USD 1"));
        for json in ["{}", r#"{"cents":4,"currency":[]}"#, r#"{"cents":4,"rates":2}"#] {
            assert_eq!(parse(json), None, "{json}");
        }
    }
}

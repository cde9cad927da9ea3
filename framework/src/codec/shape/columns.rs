//! A shape as the columns of a table.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::model::{Shape, Type};

/// The name of the only column of a value that is not a struct.
const VALUE: &str = "value";

/// The type of a table's column. Any column can also hold `null`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ColumnType {
    /// An integer. One that needs more than 64 bits is a string.
    Integer,
    /// A floating-point number.
    Real,
    /// A string, which includes the names of unit variants.
    Text,
    /// `true` or `false`.
    Boolean,
    /// Milliseconds since the Unix epoch.
    Time,
    /// Any JSON value.
    Json,
}

impl Shape {
    /// Returns the shape of a payload's value, which is its only field if that has no name.
    pub(crate) fn unwrapped(&self) -> Self {
        Self { root: self.only_field().unwrap_or(&self.root).clone(), ..self.clone() }
    }

    /// Turns a rendered payload into a value of the [`unwrapped`](Self::unwrapped) shape.
    pub(crate) fn unwrap_value(&self, mut payload: Value) -> Value {
        if self.only_field().is_some() { payload[0].take() } else { payload }
    }

    /// Returns a column for each field of a struct, or one for any other value.
    pub(crate) fn columns(&self) -> Vec<(&str, ColumnType)> {
        match self.without_option(&self.root) {
            Type::Struct(all) => all.iter().map(|it| (&*it.name, self.column(&it.ty))).collect(),
            Type::Unit => Vec::new(),
            Type::Tuple(items) if items.is_empty() => Vec::new(),
            other => vec![(VALUE, self.column(other))],
        }
    }

    /// Divides a rendered value among the [`columns`](Self::columns).
    pub(crate) fn cells(&self, value: Value) -> Map<String, Value> {
        match (self.without_option(&self.root), value) {
            (Type::Struct(_), Value::Object(fields)) => fields,
            (Type::Struct(all), _) => all.iter().map(|it| (it.name.clone(), Value::Null)).collect(),
            (_, value) => Map::from_iter([(VALUE.to_owned(), value)]),
        }
    }

    fn without_option<'a>(&'a self, ty: &'a Type) -> &'a Type {
        match self.resolve(ty) {
            Type::Option(inner) => self.resolve(inner),
            other => other,
        }
    }

    fn column(&self, ty: &Type) -> ColumnType {
        use Type::{I8, I16, I32, I64, I128, U8, U16, U32, U64, U128};
        match self.without_option(ty) {
            U8 | U16 | U32 | U64 | U128 | I8 | I16 | I32 | I64 | I128 => ColumnType::Integer,
            Type::F32 | Type::F64 => ColumnType::Real,
            Type::Bool => ColumnType::Boolean,
            Type::Char | Type::String | Type::Uuid => ColumnType::Text,
            Type::Enum(all) if all.iter().all(|it| it.ty == Type::Empty) => ColumnType::Text,
            _ => ColumnType::Json,
        }
    }
}

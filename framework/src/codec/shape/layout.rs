//! The description of an event's or command's own fields, which the derives generate.

use std::ops::RangeInclusive;

use serde::de::DeserializeOwned;

use super::{
    model::{Member, Shape, Type},
    probe::{Entry, entry},
    trace::Tracer,
};

/// One field.
pub struct Field {
    name: &'static str,
    since: u16,
    entry: Entry,
}

impl Field {
    /// Describes a field that was added in version `since`.
    #[must_use]
    pub fn of<T: DeserializeOwned>(name: &'static str, since: u16) -> Self {
        Self { name, since, entry: entry::<T> }
    }
}

/// How the fields are declared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// By position.
    Tuple,
    /// By name, in the order in which they are stored.
    Named,
    /// By name, in another order than they are stored in.
    Sorted,
}

/// The fields of a payload, in the order in which they are stored.
pub struct Fields(pub Style, pub Vec<Field>);

/// The versions of one name that are decoded as the same Rust type.
pub struct Layout {
    /// The stored name.
    pub name: &'static str,
    /// The versions.
    pub versions: RangeInclusive<u16>,
    /// The fields, unless the decoder is hand-written.
    pub fields: Option<Fields>,
}

impl Layout {
    /// Returns the names of the fields that were added after a version.
    pub(crate) fn lacked_by(&self, version: u16) -> Vec<&'static str> {
        let fields = self.fields.iter().flat_map(|Fields(_, fields)| fields);
        fields.filter(|field| field.since > version).map(|field| field.name).collect()
    }

    /// Returns the shape of each version.
    pub(crate) fn shapes(&self) -> impl Iterator<Item = (u16, Shape)> {
        let versions = self.versions.clone();
        versions.filter_map(|version| Some((version, self.fields.as_ref()?.shape(version))))
    }
}

impl Fields {
    fn shape(&self, version: u16) -> Shape {
        let Self(style, fields) = self;
        let mut tracer = Tracer::default();
        let fields = fields.iter().filter(|field| field.since <= version);
        let fields = fields.map(|field| Member::new(field.name, tracer.trace(field.entry)));
        let root = match style {
            Style::Tuple => Type::Tuple(fields.map(|field| field.ty).collect()),
            Style::Named | Style::Sorted => Type::Struct(fields.collect()),
        };
        tracer.finish(root, *style == Style::Sorted)
    }
}

//! The declarations of a read model's tables, indexes and totals.

use std::{
    any::{Any, TypeId},
    fmt,
    sync::Arc,
};

use duractor::Shape;

use super::{
    error::{ReadError, Result},
    key,
    layout::{self, Derived, Space},
    query::{Decoder, Found, Key, Query, Row, Source, Sum},
};

/// A secondary index of the rows of type `R`, with keys of type `K`. Declare it as a constant, and
/// add it to the sink with [`index`](super::EmbeddedSink::index).
///
/// Its function must depend only on the row. Several rows may have the same key.
pub struct Index<R, K> {
    name: &'static str,
    keys: Keys<R, K>,
}

enum Keys<R, K> {
    One(fn(&R) -> K),
    Many(fn(&R) -> Vec<K>),
}

impl<R: Row, K: Key> Index<R, K> {
    /// Declares an index with one key for each row. The name must be unique within a sink.
    #[must_use]
    pub const fn new(name: &'static str, key: fn(&R) -> K) -> Self {
        Self { name, keys: Keys::One(key) }
    }

    /// Declares an index with any number of keys for each row. A query returns a row once for each
    /// distinct key that matches.
    #[must_use]
    pub const fn many(name: &'static str, keys: fn(&R) -> Vec<K>) -> Self {
        Self { name, keys: Keys::Many(keys) }
    }

    /// Returns a query for all rows in the index.
    pub fn query(&self) -> Query<Found<R>, K::Components> {
        Query::new(self.source(), Decoder::row())
    }

    fn source(&self) -> Source {
        Source { name: self.name, id: TypeId::of::<Self>() }
    }
}

impl<R, K> fmt::Debug for Index<R, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Index").field(&self.name).finish()
    }
}

/// The count and the sum of the rows of type `R` for each key of type `K`, across entities. Declare
/// it as a constant, and add it to the sink with [`total`](super::EmbeddedSink::total).
///
/// A total follows its rows, so it stays correct when they are changed, deleted, erased or reset.
pub struct Total<R, K> {
    name: &'static str,
    amount: fn(&R) -> Option<(K, i64)>,
}

impl<R: Row, K: Key> Total<R, K> {
    /// Declares a total. `amount` returns a row's key and amount, or `None` to leave the row out,
    /// and must depend only on the row. The name must be unique within a sink.
    #[must_use]
    pub const fn new(name: &'static str, amount: fn(&R) -> Option<(K, i64)>) -> Self {
        Self { name, amount }
    }

    /// Returns a query for the sums of all keys that have rows.
    pub fn query(&self) -> Query<Sum<K>, K::Components> {
        Query::new(self.source(), Decoder::sum())
    }

    fn source(&self) -> Source {
        Source { name: self.name, id: TypeId::of::<Self>() }
    }
}

impl<R, K> fmt::Debug for Total<R, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Total").field(&self.name).finish()
    }
}

type Derive = dyn Fn(&dyn Any, &mut Vec<Derived>) -> Result<()> + Send + Sync;

#[derive(Clone)]
enum Role {
    Table { decode: fn(&[u8]) -> postcard::Result<Box<dyn Any>>, shape: fn() -> Shape },
    Derived { table: Space, derive: Arc<Derive> },
}

/// The declarations of one version. Their order determines their spaces.
#[derive(Clone, Default)]
pub(super) struct Schema {
    spaces: Vec<(Source, Role)>,
    /// Changes if a type or a name does.
    pub(super) description: String,
    /// A name that was declared twice.
    pub(super) duplicate: Option<&'static str>,
}

impl Schema {
    pub(super) fn add_table<R: Row>(&mut self) -> Space {
        self.find(Source::table::<R>()).map(|(space, _)| space).unwrap_or_else(|_| {
            self.description += &format!("table {}\n", Shape::of::<R>());
            let decode = |bytes: &[u8]| match postcard::take_from_bytes::<R>(bytes)? {
                (row, []) => Ok(Box::new(row) as Box<dyn Any>),
                _ => Err(postcard::Error::DeserializeBadEncoding),
            };
            self.spaces.push((Source::table::<R>(), Role::Table { decode, shape: Shape::of::<R> }));
            self.spaces.len() as Space
        })
    }

    pub(super) fn add_index<R: Row, K: Key>(&mut self, index: Index<R, K>) {
        self.add_derived::<R, K>("index", index.source(), move |row, space, out| {
            let mut add = |key: &K| {
                key::encode(key).map(|key| out.push(Derived { space, key, amount: None }))
            };
            match index.keys {
                Keys::One(key) => add(&key(row)),
                Keys::Many(keys) => keys(row).iter().try_for_each(add),
            }
        });
    }

    pub(super) fn add_total<R: Row, K: Key>(&mut self, total: Total<R, K>) {
        self.add_derived::<R, K>("total", total.source(), move |row, space, out| {
            if let Some((key, amount)) = (total.amount)(row) {
                let amount = Some((amount, layout::encode(&key)?));
                out.push(Derived { space, key: key::encode(&key)?, amount });
            }
            Ok(())
        });
    }

    fn add_derived<R: Row, K: Key>(
        &mut self,
        what: &str,
        source: Source,
        derive: impl Fn(&R, Space, &mut Vec<Derived>) -> Result<()> + Send + Sync + 'static,
    ) {
        if self.spaces.iter().any(|(known, _)| known.name == source.name) {
            self.duplicate = Some(source.name);
        }
        let table = self.add_table::<R>();
        let space = self.spaces.len() as Space + 1;
        let derive = Arc::new(move |row: &dyn Any, out: &mut Vec<Derived>| {
            row.downcast_ref().map_or(Ok(()), |row| derive(row, space, out))
        });
        self.description += &format!("{what} {:?} of {table}: {}\n", source.name, Shape::of::<K>());
        self.spaces.push((source, Role::Derived { table, derive }));
    }

    /// Returns the space of a declaration, and the space of its rows.
    pub(super) fn find(&self, source: Source) -> Result<(Space, Space)> {
        let found = self.spaces.iter().zip(1..).find(|((known, _), _)| *known == source);
        match found.ok_or(ReadError::Undeclared { name: source.name })? {
            ((_, Role::Table { .. }), space) => Ok((space, space)),
            ((_, Role::Derived { table, .. }), space) => Ok((space, *table)),
        }
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = Space> {
        let is_table = |role: &Role| matches!(role, Role::Table { .. });
        self.spaces.iter().zip(1..).filter(move |((_, role), _)| is_table(role)).map(|(_, at)| at)
    }

    /// Returns the space, the type name and the shape of each table's rows.
    pub(super) fn row_types(&self) -> impl Iterator<Item = (Space, &'static str, Shape)> {
        self.spaces.iter().zip(1..).filter_map(|((source, role), space)| match role {
            Role::Table { shape, .. } => Some((space, source.name, shape())),
            Role::Derived { .. } => None,
        })
    }

    /// Returns the index entries and amounts of an encoded row. Decoding it here ensures that every
    /// stored row can be read.
    pub(super) fn derive(&self, space: Space, row: &[u8]) -> Result<Vec<Derived>> {
        let Some((source, Role::Table { decode, .. })) = self.spaces.get(usize::from(space) - 1)
        else {
            return Err(layout::malformed());
        };
        let row = decode(row).map_err(|error| {
            ReadError::invalid(format!(
                "a {} cannot be decoded again ({error}); rows cannot use serde's flatten, \
                 untagged, tag or skip_serializing_if",
                source.name
            ))
        })?;
        let mut derived = Vec::new();
        for (_, role) in &self.spaces {
            match role {
                Role::Derived { table, derive } if *table == space => derive(&*row, &mut derived)?,
                _ => {}
            }
        }
        derived.sort_unstable();
        derived.dedup();
        Ok(derived)
    }
}

//! Queries and their results.

use std::{
    any::{TypeId, type_name},
    borrow::Borrow,
    fmt,
    marker::PhantomData,
    ops::{Bound, RangeBounds},
    str::FromStr,
};

use data_encoding::HEXLOWER_PERMISSIVE;
use duractor::{EntityId, Timestamp};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    error::{ReadError, Result},
    key,
    layout::{self, StoredSum},
};

const DEFAULT_LIMIT: usize = 100;
/// The longest text of a [`PageCursor`] that is parsed. It has two digits for each byte of a key.
const MAX_CURSOR_BYTES: usize = 4 << 20;

/// A type that can be stored as a row. Rows are encoded with postcard, so they cannot use
/// `flatten`, `untagged`, `tag` or `skip_serializing_if`.
pub trait Row: Serialize + DeserializeOwned + Send + 'static {}

impl<T: Serialize + DeserializeOwned + Send + 'static> Row for T {}

/// The key of an index or a total: a tuple of up to six components, or one string, integer, `bool`
/// or timestamp. Write a single component of another type as `(T,)`.
///
/// Components sort by their serialized form, which for a derived `Serialize` is the order of a
/// derived `Ord`. A `chrono::DateTime` sorts by its instant.
pub trait Key: Row {
    /// The components as a tuple.
    type Components;
}

/// The components of a key that a [`Query`] has not constrained yet.
pub trait Components {
    /// The first component.
    type First: Serialize;
    /// The tuple of the other components.
    type Rest;
}

macro_rules! single_keys {
    ($($type:ty),*) => {$(
        impl Key for $type {
            type Components = (Self,);
        }
    )*};
}

single_keys!(String, bool, u8, u16, u32, u64, u128, i8, i16, i32, i64, i128, Timestamp);

macro_rules! tuple_keys {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<$first: Row, $($rest: Row),*> Key for ($first, $($rest,)*) {
            type Components = Self;
        }
        impl<$first: Row, $($rest: Row),*> Components for ($first, $($rest,)*) {
            type First = $first;
            type Rest = ($($rest,)*);
        }
        tuple_keys!($($rest)*);
    };
}

tuple_keys!(A B C D E F);

/// A row, and the entity that owns it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Found<R> {
    /// The entity whose events wrote the row.
    pub entity: EntityId,
    /// The row.
    pub row: R,
}

/// The value of a [`Total`](super::Total) for one key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sum<K> {
    /// The key.
    pub key: K,
    /// The number of rows with this key, which is at least 1.
    pub count: u64,
    /// The sum of their amounts.
    pub sum: i128,
}

/// A page of a query's results.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The results, in the query's order.
    pub items: Vec<T>,
    /// The argument of [`Query::after`] for the next page, or `None` if this is the last.
    pub next: Option<PageCursor>,
}

/// The place at which a page ended. It is valid on every node, and its text is safe in a URL.
///
/// It contains the key of the page's last item, unencrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PageCursor(Vec<u8>);

impl fmt::Display for PageCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER_PERMISSIVE.encode_write(&self.0, f)
    }
}

impl FromStr for PageCursor {
    type Err = ReadError;

    fn from_str(text: &str) -> Result<Self> {
        if text.len() > MAX_CURSOR_BYTES {
            return Err(ReadError::InvalidCursor);
        }
        HEXLOWER_PERMISSIVE.decode(text.as_bytes()).map(Self).map_err(|_| ReadError::InvalidCursor)
    }
}

impl From<PageCursor> for String {
    fn from(cursor: PageCursor) -> Self {
        cursor.to_string()
    }
}

impl TryFrom<String> for PageCursor {
    type Error = ReadError;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

/// The identity of a table, an index or a total.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) name: &'static str,
    pub(super) id: TypeId,
}

impl Source {
    pub(super) fn table<R: Row>() -> Self {
        Self { name: type_name::<R>(), id: TypeId::of::<R>() }
    }
}

/// Converts stored values to results.
pub(super) enum Decoder<T> {
    Row(fn(EntityId, &[u8]) -> Result<T>),
    Sum(fn(StoredSum<'_>) -> Result<T>),
}

impl<R: Row> Decoder<Found<R>> {
    pub(super) fn row() -> Self {
        Self::Row(|entity, stored| Ok(Found { entity, row: layout::decode_row(stored)? }))
    }
}

impl<K: Key> Decoder<Sum<K>> {
    pub(super) fn sum() -> Self {
        Self::Sum(|StoredSum { count, sum, label }| {
            Ok(Sum { key: layout::decode(label)?, count, sum })
        })
    }
}

/// Returns a query for all rows of a type. Its key is the entity's kind and the entity's key, and
/// the parts of an entity follow its main row.
pub fn all_rows<R: Row>() -> Query<Found<R>, (String, String)> {
    Query::new(Source::table::<R>(), Decoder::row())
}

/// A query with results of type `T`, in the order of their keys. Rows with equal keys are ordered
/// by entity. `K` has the components of the key that are not constrained yet.
#[must_use = "a query does nothing until it is passed to `find` or `count`"]
pub struct Query<T, K = ()> {
    pub(super) plan: Plan,
    pub(super) decoder: Decoder<T>,
    key: PhantomData<fn() -> K>,
}

/// The part of a query that does not depend on its types.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) source: Source,
    pub(super) is_reversed: bool,
    pub(super) limit: usize,
    /// The components that must be equal.
    prefix: Vec<u8>,
    /// The bounds of the next component.
    range: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    cursor: Option<PageCursor>,
    error: Option<ReadError>,
}

impl<T, K> fmt::Debug for Query<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Query").field(&self.plan).finish()
    }
}

impl<T, K: Components> Query<T, K> {
    /// Requires the next component of the key to equal `value`.
    pub fn equal<Q>(mut self, value: &Q) -> Query<T, K::Rest>
    where
        K::First: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        let bytes = self.plan.encode(value);
        self.plan.prefix.extend(bytes);
        self.cast()
    }

    /// Requires the next component of the key to be in `range`.
    pub fn range(mut self, range: impl RangeBounds<K::First>) -> Query<T> {
        let start = range.start_bound().map(|value| self.plan.encode(value));
        let end = range.end_bound().map(|value| self.plan.encode(value));
        self.plan.range = (start, end);
        self.cast()
    }

    /// Requires the next component of the key, a string, to start with `prefix`.
    pub fn starts_with(mut self, prefix: &str) -> Query<T>
    where
        K: Components<First = String>,
    {
        let mut bytes = Vec::new();
        key::push_open(&mut bytes, prefix.as_bytes());
        self.plan.prefix.extend(bytes);
        self.cast()
    }
}

impl<T, K> Query<T, K> {
    pub(super) fn new(source: Source, decoder: Decoder<T>) -> Self {
        let plan = Plan {
            source,
            is_reversed: false,
            limit: DEFAULT_LIMIT,
            prefix: Vec::new(),
            range: (Bound::Unbounded, Bound::Unbounded),
            cursor: None,
            error: None,
        };
        Self { plan, decoder, key: PhantomData }
    }

    /// Returns the results in descending order.
    pub fn reverse(mut self) -> Self {
        self.plan.is_reversed = true;
        self
    }

    /// Sets the size of a page, which is at least 1. Defaults to 100.
    pub fn limit(mut self, limit: usize) -> Self {
        self.plan.limit = limit.max(1);
        self
    }

    /// Continues after an earlier [page](Page::next) of the same query. `None` selects the first.
    pub fn after(mut self, cursor: impl Into<Option<PageCursor>>) -> Self {
        self.plan.cursor = cursor.into();
        self
    }

    fn cast<L>(self) -> Query<T, L> {
        Query { plan: self.plan, decoder: self.decoder, key: PhantomData }
    }
}

impl Plan {
    fn encode<Q: Serialize + ?Sized>(&mut self, value: &Q) -> Vec<u8> {
        key::encode(value).unwrap_or_else(|error| {
            self.error = Some(error);
            Vec::new()
        })
    }

    /// Returns the first key to scan and the first one not to, in the space that begins with
    /// `start`.
    pub(super) fn bounds(&self, start: &[u8]) -> Result<(Vec<u8>, Vec<u8>)> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        let at = |rest: &[u8]| [start, &self.prefix, rest].concat();
        let low = match &self.range.0 {
            Bound::Unbounded => at(&[]),
            Bound::Included(value) => at(value),
            Bound::Excluded(value) => key::after(at(value)),
        };
        let high = match &self.range.1 {
            Bound::Unbounded => key::after(at(&[])),
            Bound::Included(value) => key::after(at(value)),
            Bound::Excluded(value) => at(value),
        };
        let Some(PageCursor(cursor)) = &self.cursor else { return Ok((low, high)) };
        let (check, last) = cursor.split_first_chunk().ok_or(ReadError::InvalidCursor)?;
        if *check != self.check(last) {
            return Err(ReadError::InvalidCursor);
        }
        Ok(match self.is_reversed {
            false => (low.max(key::after(at(last))), high),
            true => (low, high.min(at(last))),
        })
    }

    /// Returns the cursor after a key, which lacks the space, the tenant and the shard.
    pub(super) fn cursor_after(&self, key: &[u8]) -> PageCursor {
        let last = key.get(self.prefix.len()..).unwrap_or_default();
        PageCursor([&self.check(last)[..], last].concat())
    }

    /// Returns the checksum that ties a cursor to this query.
    fn check(&self, last: &[u8]) -> [u8; 8] {
        let mut bytes = vec![self.is_reversed.into()];
        for part in [self.source.name.as_bytes(), &self.prefix, last] {
            key::push(&mut bytes, part);
        }
        xxh3_64(&bytes).to_be_bytes()
    }
}

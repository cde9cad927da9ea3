//! Events: how they are stored, and how their schemas can evolve.
//!
//! An event is a fact that an entity has persisted. It stays in the journal, often for years, and
//! every later release of the application must be able to read it.
//!
//! # What is stored
//!
//! Each event is stored as its **name**, its schema **version** and its **fields**.
//!
//! ```
//! use duractor::{Event, Schema};
//!
//! #[derive(Event)]
//! enum OrderEvent {
//!     #[event(name = "order-placed")]
//!     Placed { customer: String, total_cents: u64 },
//!     Paid(u64),
//!     Cancelled,
//! }
//!
//! let event = OrderEvent::Placed { customer: "ada".into(), total_cents: 999 };
//! assert_eq!(event.schema(), Schema { name: "order-placed", version: 1 });
//! // `customer` (its length, then the text), then `total_cents` (as a varint): nothing else.
//! assert_eq!(event.encode()?, &b"\x03ada\xe7\x07"[..]);
//! # Ok::<(), duractor::codec::CodecError>(())
//! ```
//!
//! Each enum variant is a separate event, and a struct is a single event. The name defaults to the
//! identifier and can be set with `name = "..."`. The version defaults to 1 and can be set with
//! `version = n`. The enum's name, its module and the order of its variants are not stored. Named
//! fields are stored sorted by name, so their order in the source does not matter either.
//!
//! An unreadable event is never skipped or guessed at. An unknown name, an unknown version, missing
//! bytes or trailing bytes quarantine the entity, with an error that identifies the event. No data
//! is lost: a release that knows the event can read it again.
//!
//! # What may change freely
//!
//! | Change | What to do |
//! |---|---|
//! | reorder variants | nothing |
//! | reorder named fields | nothing |
//! | add a variant | nothing |
//! | rename or move the enum or struct | nothing, except that a renamed struct needs `name = "OldName"` |
//! | rename a variant | add `#[event(name = "OldName")]` to the variant |
//! | rename a named field | add `#[event(rename = "old_name")]` to the field |
//! | give a tuple variant named fields | nothing, if the names sort in the order of the positions |
//! | change a field to a type with the same encoding | nothing: `u16 → u32 → u64`, `i16 → i32 → i64`, `T → Box<T>`, `Vec<T> → VecDeque<T>`, `T →` a newtype of `T` |
//!
//! ```
//! use duractor::Event;
//!
//! #[derive(Event)]
//! enum Before {
//!     Placed { total: u32, customer: String },
//!     Paid(u64),
//! }
//!
//! #[derive(Event)]
//! enum After {
//!     Cancelled,
//!     #[event(name = "Paid")]
//!     Settled(u64),
//!     Placed {
//!         customer: String,
//!         #[event(rename = "total")]
//!         total_cents: u64,
//!     },
//! }
//!
//! let old = Before::Placed { total: 5, customer: "ada".into() };
//! let new = After::Placed { customer: "ada".into(), total_cents: 5 };
//! assert_eq!(old.schema(), new.schema());
//! assert_eq!(old.encode()?, new.encode()?);
//! # Ok::<(), duractor::codec::CodecError>(())
//! ```
//!
//! # What needs a new version
//!
//! Any other change to the bytes or to **their meaning** needs a new version: adding or removing a
//! field, changing a field's type, reordering unnamed fields, or changing a unit (`total` in euros
//! instead of cents has the same encoding but a different meaning). This includes such changes
//! *inside a field's type*.
//!
//! **Only the event's own fields are stored by name.** Serde encodes nested types in source order,
//! so adding, removing or **reordering** their fields or variants changes the bytes. Adding a
//! variant at the end of a nested enum needs no new version, but older releases cannot read events
//! that use it. To rename a nested field or variant, add `#[serde(alias = "old_name")]` to it.
//!
//! The cluster records the [shape](crate::Shape) of every event version, and a node refuses to start
//! if a change would misread stored events. [`SchemaFile`](crate::SchemaFile) finds such changes in
//! your tests. Neither can see a change of meaning alone, such as a new unit.
//!
//! If you only add fields, increment the event's `version` and mark each new field with `since`.
//! Its value in older versions is the `default` expression, or `Default::default()` if there is
//! none.
//!
//! ```
//! use duractor::Event;
//!
//! #[derive(Event, Debug, PartialEq)]
//! #[event(version = 2)]
//! struct Paid {
//!     cents: u64,
//!     #[event(since = 2, default = "EUR".into())]
//!     currency: String,
//! }
//!
//! assert_eq!(Paid::decode("Paid", 1, &[9])?, [Paid { cents: 9, currency: "EUR".into() }]);
//! # Ok::<(), duractor::codec::CodecError>(())
//! ```
//!
//! To change an event in any other way:
//!
//! 1. Copy its fields into a struct with `#[derive(Payload)]`, named after the old version.
//! 2. Change the event, increment its `version`, and list the struct in `upcast`.
//! 3. Implement [`Upcast`] to convert the old fields into the event.
//!
//! ```
//! use duractor::{Event, Payload, Upcast};
//!
//! #[derive(Event, Debug, PartialEq)]
//! enum OrderEvent {
//!     #[event(version = 2, upcast(1 = PlacedV1))]
//!     Placed { customer: String, total_cents: u64 },
//! }
//!
//! /// Version 1 had whole euros.
//! #[derive(Payload)]
//! struct PlacedV1 {
//!     customer: String,
//!     euros: u32,
//! }
//!
//! impl Upcast for PlacedV1 {
//!     type Next = OrderEvent;
//!     fn upcast(self) -> impl IntoIterator<Item = OrderEvent> {
//!         let total_cents = u64::from(self.euros) * 100;
//!         [OrderEvent::Placed { customer: self.customer, total_cents }]
//!     }
//! }
//!
//! assert_eq!(
//!     OrderEvent::decode("Placed", 1, b"\x03ada\x09")?,
//!     [OrderEvent::Placed { customer: "ada".into(), total_cents: 900 }]
//! );
//! # Ok::<(), duractor::codec::CodecError>(())
//! ```
//!
//! For version 3, add `PlacedV2`. Upcasts form a chain in which only the last link produces the
//! event: version 1 becomes version 2, which becomes the event. An existing `Upcast` therefore
//! never needs rewriting, apart from naming its new target. A missing version is a compile error.
//!
//! ```
//! # use duractor::{Event, Payload, Upcast};
//! # #[derive(Event)]
//! # enum OrderEvent {
//! #[event(version = 3, upcast(1 = PlacedV1, 2 = PlacedV2))]
//! # Placed { total_cents: u64, currency: String },
//! # }
//! # #[derive(Payload)] struct PlacedV1 { euros: u32 }
//! # #[derive(Payload)] struct PlacedV2 { total_cents: u64 }
//! # impl Upcast for PlacedV1 {
//! #     type Next = PlacedV2; // was: OrderEvent
//! #     fn upcast(self) -> impl IntoIterator<Item = PlacedV2> { Some(PlacedV2 { total_cents: u64::from(self.euros) * 100 }) }
//! # }
//! # impl Upcast for PlacedV2 {
//! #     type Next = OrderEvent;
//! #     fn upcast(self) -> impl IntoIterator<Item = OrderEvent> { Some(OrderEvent::Placed { total_cents: self.total_cents, currency: "EUR".into() }) }
//! # }
//! # assert_eq!(OrderEvent::decode("Placed", 1, &[9]).unwrap().len(), 1);
//! ```
//!
//! An upcast can yield any number of events: several if an event was split, or none if it is
//! obsolete. The stored event keeps its single sequence number. An upcast must be pure, and must
//! not fail or panic. If old data can be inconsistent, decide how to interpret it.
//!
//! # Retiring an event
//!
//! An event that is no longer written is still stored, so simply removing its variant would
//! quarantine every entity that has one. Retire its name on the enum instead. You can then remove
//! the variant, and `apply` no longer needs to handle it:
//!
//! ```
//! use duractor::{Event, Payload, Upcast};
//!
//! #[derive(Event, Debug, PartialEq)]
//! #[event(retired(name = "PaidInTwo", 1 = PaidInTwo))] // split into two payments
//! #[event(retired(name = "Viewed", 1 = Viewed))] // obsolete
//! enum OrderEvent {
//!     Paid { cents: u64 },
//! }
//!
//! #[derive(Payload)]
//! struct PaidInTwo(u64, u64);
//!
//! impl Upcast for PaidInTwo {
//!     type Next = OrderEvent;
//!     fn upcast(self) -> impl IntoIterator<Item = OrderEvent> {
//!         [OrderEvent::Paid { cents: self.0 }, OrderEvent::Paid { cents: self.1 }]
//!     }
//! }
//!
//! #[derive(Payload)]
//! struct Viewed {}
//!
//! impl Upcast for Viewed {
//!     type Next = OrderEvent;
//!     fn upcast(self) -> impl IntoIterator<Item = OrderEvent> {
//!         []
//!     }
//! }
//!
//! assert_eq!(OrderEvent::decode("PaidInTwo", 1, &[3, 4])?.len(), 2);
//! assert_eq!(OrderEvent::decode("Viewed", 1, &[])?, []);
//! # Ok::<(), duractor::codec::CodecError>(())
//! ```
//!
//! A retired name stays reserved: using it for another event is a compile error.
//!
//! You can remove the types of versions before `n` once no journal holds them, which means that
//! their events were deleted below snapshots in every environment and in every backup that might be
//! restored. Add `oldest = n` next to `version` or inside `retired`. If such an event does appear,
//! it is rejected like any unknown version.
//!
//! # Upgrading a cluster
//!
//! An event is stored in the oldest version that holds its whole value, so an added field changes
//! nothing until it differs from its default. An older release then reads past the field if it is
//! marked `ignorable`. Any other event or version that a release does not know quarantines its
//! entity until a newer release runs it.
//!
//! # Golden bytes
//!
//! A [`golden`](crate::golden()) test lists the stored bytes of each event in each version, with the
//! value that they decode to. Use it to test upcasts and hand-written encodings.

use bytes::Bytes;

use crate::codec::{CodecError, Schema, escape::as_version, shape::layout::Layout, unknown};

/// The events of one entity kind: an enum, or a struct if there is only one event.
///
/// See the [module documentation](self) for how events are stored and how they can change.
///
/// # Derive attributes
///
/// On a variant or a struct, as `#[event(...)]`:
///
/// | Attribute | Meaning |
/// |---|---|
/// | `name = "order-placed"` | The stable name, 1 to 255 bytes. Defaults to the identifier. |
/// | `version = 2` | The version of the fields. Defaults to 1. |
/// | `upcast(1 = PlacedV1)` | The type that each older version is decoded as: a [`Payload`](crate::Payload) that implements [`Upcast`]. |
/// | `oldest = 2` | The oldest version that may still be stored. Defaults to 1. |
///
/// On the enum or struct:
///
/// | Attribute | Meaning |
/// |---|---|
/// | `retired(name = "...", 1 = OldType)` | Keeps decoding a name whose variant was removed. Use it once per name. |
///
/// On a named field:
///
/// | Attribute | Meaning |
/// |---|---|
/// | `rename = "..."` | The stable name of a field that was renamed. |
/// | `since = 2` | The version that added the field. |
/// | `ignorable` | With `since`: a release that does not know the field may read the event without it. |
/// | `default = ...` | With `since`: an expression for the field's value in older versions. It must be pure, like an [`Upcast`]. Defaults to `Default::default()`. |
///
/// # Field types
///
/// Field types must implement serde's `Serialize` and `Deserialize`; the event itself does not have
/// to. Serde attributes on the event and its own fields (`skip`, `default`, `with`, `rename`) are
/// ignored, with a warning: every field is stored, using its type's encoding. If the attributes are
/// meant for another format, silence the warning with `#[allow(unused_must_use)]` on the type.
///
/// ```compile_fail
/// #![deny(unused_must_use)]
/// #[derive(duractor::Event, serde::Serialize)]
/// struct Moved {
///     #[serde(rename = "from")] // Write `#[event(rename = "from")]`.
///     source: String,
/// }
/// ```
///
/// An event that would not be read back, or would come back as another variant or in another field,
/// is rejected before anything is written. Wrap types that need a self-describing format, such as
/// `serde_json::Value`, in [`Json`](crate::Json). If a type loses information, such as a skipped
/// field, `apply` receives the stored value.
///
/// Events cannot be generic, because the name must determine the stored type.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an event",
    label = "add `#[derive(duractor::Event)]` to this type"
)]
pub trait Event: Sized + Send + Sync + 'static {
    /// Returns every known name with its newest version: first the variants, then the retired
    /// names.
    fn schemas() -> &'static [Schema];

    /// Returns the name and version under which this event is stored.
    fn schema(&self) -> Schema;

    /// Encodes the fields at the version returned by [`schema`](Self::schema).
    ///
    /// # Errors
    ///
    /// Returns [`CodecError::Encode`] if a field cannot be serialized.
    fn encode(&self) -> Result<Bytes, CodecError>;

    /// Encodes the event in the oldest version that holds its whole value, and returns that version.
    #[doc(hidden)]
    fn encode_oldest(&self) -> Result<(u16, Bytes), CodecError> {
        Ok((self.schema().version, self.encode()?))
    }

    /// Decodes a stored event. An old version is upcast, which can yield any number of events.
    ///
    /// # Errors
    ///
    /// - [`CodecError::UnknownName`] or [`CodecError::UnknownVersion`] if this type does not know
    ///   the name or version.
    /// - [`CodecError::Malformed`] if the bytes do not match that version exactly.
    fn decode(name: &str, version: u16, payload: &[u8]) -> Result<Vec<Self>, CodecError>;

    /// Returns whether each event holds the whole state, which makes earlier events irrelevant.
    #[doc(hidden)]
    fn is_whole_state() -> bool {
        false
    }

    /// Describes every known version of every name. Hand-written implementations have no shape and
    /// are not checked.
    #[doc(hidden)]
    fn layouts() -> Vec<Layout> {
        Vec::new()
    }
}

/// A conversion from an old version of an event to the next one. The target is the next version's
/// payload or, for the newest old version, the event itself.
///
/// The conversion must be pure: it runs in every recovery, and the same bytes must always produce
/// the same events.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be upcast to the next version",
    label = "implement `duractor::Upcast` for this type"
)]
pub trait Upcast: Sized {
    /// The next version's payload, or the event type.
    type Next;

    /// Converts this version. Usually yields one item, but yields several if the event was split
    /// and none if it is dropped.
    fn upcast(self) -> impl IntoIterator<Item = Self::Next>;
}

/// Runs one step of an upcast chain. The bounds check at compile time that consecutive types match.
#[doc(hidden)]
pub fn upcast<A: Upcast<Next = B>, B>(old: Vec<A>) -> Vec<B> {
    old.into_iter().flat_map(Upcast::upcast).collect()
}

/// Decodes a version that the type does not know, if all that it adds is ignorable.
#[doc(hidden)]
pub fn decode_newer<V: Event>(
    name: &str,
    version: u16,
    payload: &[u8],
) -> Result<Vec<V>, CodecError> {
    let known = V::schemas().iter().find(|it| it.name == name && it.version < version);
    match known.and_then(|it| Some((it.version, as_version(payload, it.version)?))) {
        Some((version, payload)) => V::decode(name, version, &payload),
        None => Err(unknown(V::schemas(), name, version)),
    }
}

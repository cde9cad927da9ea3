//! Commands: requests to an entity, each with a reply type.

use std::{fmt::Debug, marker::PhantomData, panic::catch_unwind};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::codec::{
    CodecError, Decoder, Encoder, Schema,
    digest::{Canonical, Failed},
    escape::Encoding,
    shape::{layout::Layout, narrow::cached},
};

/// A command: a struct that an entity handles, together with the type of its reply.
///
/// # Examples
///
/// ```
/// use duractor::Command;
///
/// #[derive(Command)]
/// #[command(reply = i64)]
/// struct Add {
///     by: i64,
/// }
/// assert_eq!((Add::NAME, Add::VERSION), ("Add", 1));
///
/// let bytes = Add { by: 2 }.encode()?;
/// assert_eq!(Add::decode(1, &bytes)?.by, 2);
/// # Ok::<(), duractor::codec::CodecError>(())
/// ```
///
/// # Derive attributes
///
/// On the struct, as `#[command(...)]`:
///
/// | Attribute | Meaning |
/// |---|---|
/// | `reply = Type` | The reply type, or `()` for a plain acknowledgement. Required. A failure that the caller should see is also a reply: `reply = Result<Receipt, Rejected>`. |
/// | `name = "add"` | The stable name, 1 to 255 bytes. Defaults to the identifier. |
/// | `version = 2` | The version of the fields. Defaults to 1. |
/// | `reply_version = 2` | The version that introduced the current reply type. Defaults to 1. |
/// | `reply_upcast(1 = SumV1)` | The reply type of an earlier `reply_version`. The next listed type, or the current one, must implement `From<SumV1>`. |
/// | `upcast(1 = AddV1)` | The type that an older version is decoded as: a struct with `#[derive(Payload)]`. The next version, or the command itself, must implement `From<AddV1>`. |
/// | `oldest = 2` | The oldest version that can still arrive, or that is still stored in a delivery or a reminder. Defaults to 1. |
///
/// On a named field:
///
/// | Attribute | Meaning |
/// |---|---|
/// | `#[command(rename = "old")]` | The stable name of a field that was renamed. |
/// | `#[command(since = 2)]` | The version that added the field. Add `default = ...` to give an expression for its value in older versions; otherwise that is `Default::default()`. |
///
/// # Field and reply types
///
/// Any type that implements serde's `Serialize` and `Deserialize` works from every node. A value
/// that postcard cannot represent, such as a `serde_json::Value` or a `Decimal`, is sent as JSON.
///
/// A command or a reply that JSON would not [preserve](crate::codec::json) either is refused before
/// the command takes effect. A handler always gets the decoded command, also on the caller's own
/// node, so a field that serde skips has its default.
///
/// # Changing a command
///
/// During a rolling upgrade, nodes of two releases exchange commands. Deliveries and reminders also
/// store their commands until they are due, which can be many releases later. The rules for an
/// [`event`](crate::codec::event) therefore apply: field order does not matter, and any other
/// change needs a new version. A node that receives an unknown version rejects the command with a
/// typed error, and the command has no effect.
///
/// ```
/// use duractor::{Command, Payload};
///
/// #[derive(Command)]
/// #[command(reply = i64, version = 3, upcast(1 = AddV1))]
/// struct Add {
///     cents: i64,
///     #[command(since = 3)]
///     note: Option<String>,
/// }
///
/// /// Version 1 was in euros.
/// #[derive(Payload)]
/// struct AddV1 {
///     euros: i64,
/// }
///
/// impl From<AddV1> for Add {
///     fn from(old: AddV1) -> Add {
///         Add { cents: old.euros * 100, note: None }
///     }
/// }
/// # assert_eq!(Add::decode(2, &[4]).unwrap().cents, 2);
/// # assert_eq!(Add::decode(1, &[4]).unwrap().cents, 200);
/// ```
///
/// # Changing a reply
///
/// Replies are stored too: with a request id, when a sender wants the outcome of its delivery, and
/// in workflows. If the reply type changes, raise `version`, set `reply_version` to the same number,
/// and name the former type in `reply_upcast`. Otherwise leave `reply_version` unchanged.
///
/// The former type needs only `Deserialize`, and is checked against the recorded
/// [shape](crate::Shape). Rust allows no `From` between two `Result`s or `Option`s, so wrap such a
/// type in a struct with one unnamed field, which has the same shape.
///
/// ```
/// use duractor::Command;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Command)]
/// #[command(reply = Result<Receipt, String>)]
/// #[command(version = 2, reply_version = 2, reply_upcast(1 = ChargedV1))]
/// struct Charge {
///     cents: u64,
/// }
///
/// #[derive(Serialize, Deserialize)]
/// struct Receipt {
///     number: u64,
///     url: Option<String>,
/// }
///
/// /// Version 1 had only the number.
/// #[derive(Deserialize)]
/// struct ChargedV1(Result<u64, String>);
///
/// impl From<ChargedV1> for Result<Receipt, String> {
///     fn from(old: ChargedV1) -> Self {
///         old.0.map(|number| Receipt { number, url: None })
///     }
/// }
/// ```
///
/// If a release raises `reply_version` without an upcast, a node refuses to start while a workflow
/// holds such a reply, or has it as its output. In a cluster, it is enough that a run in the node's
/// replicas once held one, because the other nodes can still store more.
/// [`accept_shape`](crate::NodeBuilder::accept_shape) overrides this. Keep an upcast as long as such
/// runs exist, because its removal is not detected.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a command",
    label = "add `#[derive(duractor::Command)]` and `#[command(reply = ...)]` to this struct"
)]
pub trait Command: Sized + Send + 'static {
    /// The entity's reply. It is stored in the journal if the command has a request id.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// The stable name, unique among the commands of an entity kind.
    const NAME: &'static str;
    /// The version of the fields, starting at 1.
    const VERSION: u16;
    /// The version that introduced the current reply type. At most [`VERSION`](Self::VERSION).
    const REPLY_VERSION: u16 = 1;

    /// Encodes the fields at [`VERSION`](Self::VERSION).
    ///
    /// # Errors
    ///
    /// Returns [`CodecError::Encode`] if a field cannot be serialized.
    fn encode(&self) -> Result<Bytes, CodecError>;

    /// Encodes the command in the oldest version that holds its whole value, and returns that version.
    #[doc(hidden)]
    fn encode_oldest(&self) -> Result<(u16, Bytes), CodecError> {
        Ok((Self::VERSION, self.encode()?))
    }

    /// Decodes a command from the payload of any known version.
    ///
    /// # Errors
    ///
    /// - [`CodecError::UnknownVersion`] if `version` is newer than the current version or older
    ///   than the oldest supported one.
    /// - [`CodecError::Malformed`] if the bytes do not match that version.
    fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError>;

    /// Returns the name and version.
    #[must_use]
    fn schema() -> Schema {
        Schema { name: Self::NAME, version: Self::VERSION }
    }

    /// Writes the fields in the form in which workflows compare them. A hand-written implementation
    /// is compared by its encoding.
    #[doc(hidden)]
    fn canonical(&self, out: &mut Canonical) -> Result<(), Failed> {
        out.value(&self.encode().map_err(serde::ser::Error::custom)?)
    }

    /// Writes the fields in the form in which a repeated request id compares them.
    #[doc(hidden)]
    fn request_fields(&self, out: &mut Canonical) -> Result<(), Failed> {
        self.canonical(out)
    }

    /// Describes every known version. Hand-written implementations have no shape and are not
    /// checked.
    #[doc(hidden)]
    fn layouts() -> Vec<Layout> {
        Vec::new()
    }

    /// Lists the reply types of earlier reply versions.
    #[doc(hidden)]
    fn reply_upcasts(_: &mut impl ReplyUpcasts<Self::Reply>) {}

    /// Returns whether a reply can have a part that is encoded as JSON, which may not preserve it.
    #[doc(hidden)]
    fn has_json_reply() -> bool {
        false
    }

    /// Returns the reply if its type implements `Debug`, so that its variants can be compared.
    #[doc(hidden)]
    fn debug_reply(_: &Self::Reply) -> &dyn Debug {
        &()
    }
}

/// Returns a command as another node would receive it, with its version and payload.
pub(crate) fn transmitted<C: Command>(command: &C) -> Result<(C, u16, Bytes), CodecError> {
    let (version, payload) = command.encode_oldest()?;
    match C::decode(version, &payload) {
        Ok(received) => Ok((received, version, payload)),
        Err(error) => {
            let reason = format!("the encoded command cannot be decoded: {error}");
            Err(CodecError::Encode { name: C::NAME.to_owned(), reason })
        }
    }
}

/// An operation on each earlier type of the reply `R`.
#[doc(hidden)]
pub trait ReplyUpcasts<R> {
    fn add<Old: DeserializeOwned>(&mut self, version: u16, upcast: impl Fn(Old) -> R);
}

/// An encoded reply, and its value once a type for its version has been found.
struct StoredReply<'a, R> {
    version: u16,
    input: Decoder<'a>,
    reply: Option<Result<R, CodecError>>,
}

impl<R> ReplyUpcasts<R> for StoredReply<'_, R> {
    fn add<Old: DeserializeOwned>(&mut self, version: u16, upcast: impl Fn(Old) -> R) {
        if version == self.version {
            self.reply = Some(self.input.field::<Old>("reply").map(upcast));
        }
    }
}

/// Encodes a reply, tagged with the command's name and [`REPLY_VERSION`](Command::REPLY_VERSION).
///
/// The tag prevents the bytes from being decoded as another type if a request id is reused for a
/// different command.
///
/// # Errors
///
/// Returns [`CodecError::Encode`] if the reply cannot be serialized, or if neither postcard nor JSON
/// would preserve it.
pub fn encode_reply<C: Command>(reply: &C::Reply) -> Result<Bytes, CodecError> {
    let (bytes, unreadable) = encode_local_reply::<C>(reply)?;
    unreadable.map_or(Ok(bytes), Err)
}

/// Like [`encode_reply`], for a reply whose caller receives the value itself. If no encoding
/// preserves the reply, returns bytes that never decode, together with the reason.
pub(crate) fn encode_local_reply<C: Command>(
    reply: &C::Reply,
) -> Result<(Bytes, Option<CodecError>), CodecError> {
    Encoder::reply(C::NAME, C::REPLY_VERSION, &|out| {
        out.compared_field("reply", reply, C::debug_reply)
    })
}

/// Returns an encoded reply in the oldest version that holds its whole value.
pub(crate) fn oldest_reply<C: Command>(encoded: Bytes) -> Bytes {
    if C::REPLY_VERSION == 1 || encoded.len() > MAX_DOWNCAST_BYTES {
        return encoded;
    }
    let mut search = Downcast::<C> { encoded: &encoded, found: None, command: PhantomData };
    C::reply_upcasts(&mut search);
    search.found.unwrap_or(encoded)
}

/// The size of the largest reply that is converted, which takes a detour through JSON.
const MAX_DOWNCAST_BYTES: usize = 64 << 10;

/// A search for the first earlier type whose upcast gives the same reply.
struct Downcast<'a, C> {
    encoded: &'a Bytes,
    found: Option<Bytes>,
    command: PhantomData<C>,
}

impl<C: Command> ReplyUpcasts<C::Reply> for Downcast<'_, C> {
    fn add<Old: DeserializeOwned>(&mut self, version: u16, _: impl Fn(Old) -> C::Reply) {
        let convert = || {
            let (_, reply) = postcard::take_from_bytes::<(&str, u16)>(self.encoded).ok()?;
            let old = cached::<Old>().narrow(&cached::<C::Reply>(), reply)?;
            let old = [postcard::to_stdvec(&(C::NAME, version)).ok()?, old].concat();
            // The upcast has never seen a made-up value, and may panic on it.
            let again = catch_unwind(|| encode_reply::<C>(&decode_reply::<C>(&old)?));
            (again.ok()?.ok()? == self.encoded).then(|| old.into())
        };
        self.found = self.found.take().or_else(convert);
    }
}

/// Tags an encoded reply as that of another command, which has the same reply type and versions.
pub(crate) fn retag_reply(reply: &[u8], command: &str) -> Option<Bytes> {
    let (_, untagged) = postcard::take_from_bytes::<&str>(reply).ok()?;
    Some([&postcard::to_stdvec(command).ok()?, untagged].concat().into())
}

/// Returns whether stored bytes stand for a reply to this command that no encoding preserved.
pub(crate) fn is_unpreserved_reply(command: &str, bytes: &[u8]) -> bool {
    postcard::take_from_bytes::<(&str, u16)>(bytes).is_ok_and(|((name, _), reply)| {
        name == command && Encoding::of(reply).0 == Encoding::Unreadable
    })
}

/// Decodes a reply encoded by [`encode_reply`], and upcasts it if it has an earlier version.
///
/// # Errors
///
/// - [`CodecError::OtherReply`] if the reply belongs to another command or has a different reply
///   type without an upcast.
/// - [`CodecError::Malformed`] if the bytes cannot be decoded.
pub fn decode_reply<C: Command>(bytes: &[u8]) -> Result<C::Reply, CodecError> {
    let mut input = Decoder::new(C::NAME, C::VERSION, bytes);
    let name: String = input.field("name")?;
    let version: u16 = input.field("version")?;
    let mut found = StoredReply { version, input: input.nested(), reply: None };
    if name == C::NAME {
        // Older stored replies are tagged with the command's version rather than the reply version.
        match (C::REPLY_VERSION..=C::VERSION).contains(&version) {
            true => found.reply = Some(found.input.field("reply")),
            false => C::reply_upcasts(&mut found),
        }
    }
    let Some(reply) = found.reply.transpose()? else {
        return Err(CodecError::OtherReply {
            expected: C::schema().to_string(),
            found: format!("{name:?} version {version}"),
        });
    };
    found.input.finish()?;
    Ok(reply)
}

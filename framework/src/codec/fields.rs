//! Encoding and decoding of the fields of one payload, and of states.

use std::{
    any::TypeId,
    fmt::Debug,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    binary::{self, Buffer, TOO_DEEP, Written},
    error::CodecError,
    escape::{Encoding, Ignorable, is_marked},
    json,
    nesting::{MAX_DEPTH, MAX_STORED_DEPTH, read_depth},
    reader,
    shape::verify::{Inspect, Mismatch, TracedType, verify},
};

/// The remedy for a type that postcard cannot represent.
pub(crate) const USE_JSON: &str = "store it as JSON with the type `duractor::Json<T>`, or with \
                        `#[serde(with = \"duractor::codec::json\")]` on a field of a nested type";

/// What is needed to check the encoding of a type, without the type itself.
struct Reading {
    ty: TracedType,
    read: Read,
}

/// Decodes a value of at most this many levels, inspects it, and returns the remaining bytes.
type Read = for<'a> fn(&'a [u8], usize, Inspect<'_>) -> postcard::Result<&'a [u8]>;

impl Reading {
    const fn of<T: Serialize + DeserializeOwned + 'static>() -> Self {
        let read: Read = |bytes, depth, inspect| {
            let (value, rest) = reader::take::<T>(bytes, depth)?;
            inspect(&value);
            Ok(rest)
        };
        Self { ty: TracedType::of::<T>(), read }
    }

    /// Returns `None` for a common type, which always decodes to the value that was encoded. An
    /// optimized build decides that at compile time, because this is inlined.
    #[inline]
    fn if_needed(&self) -> Option<&Self> {
        macro_rules! any_of {
            ($($plain:ty),*) => { $(self.ty.id == TypeId::of::<$plain>())||* };
        }
        let is_plain =
            any_of!((), bool, u8, u16, u32, u64, usize, i32, i64, f64, String, Vec<u8>, Bytes);
        (!is_plain).then_some(self)
    }
}

/// The reason why a value was not encoded.
enum Failure {
    /// The value is nested too deeply for any encoding.
    TooDeep,
    /// Serialization failed.
    Unwritable(String),
    /// The bytes would not decode, or would decode to another value.
    Unreadable(String),
}

impl Failure {
    fn reason(&self) -> String {
        match self {
            Self::TooDeep => binary::describe(&TOO_DEEP),
            Self::Unwritable(reason) | Self::Unreadable(reason) => reason.clone(),
        }
    }
}

/// Appends a value. Checks that it has at most `depth` levels, and that no part of it would be read
/// back as another variant or field.
fn write(
    out: &mut postcard::Serializer<Buffer>,
    value: &dyn Written,
    reading: Option<&Reading>,
    depth: usize,
) -> Result<(), Failure> {
    let start = out.output.as_slice().len();
    let written = binary::append(out, value, depth);
    if written == Err(TOO_DEEP) {
        return Err(Failure::TooDeep);
    }
    let Some(reading) = reading else {
        return written.map_err(|error| Failure::Unwritable(error.to_string()));
    };
    let bytes = &out.output.as_slice()[start..];
    let read_back = |inspect: Inspect<'_>| drop((reading.read)(bytes, depth, inspect));
    let verified = verify(value, reading.ty, depth, written.is_err(), &read_back);
    judge(written, verified)
}

fn judge(written: postcard::Result<()>, verified: Result<(), Mismatch>) -> Result<(), Failure> {
    let reason = match verified {
        Ok(()) => Ok(()),
        Err(Mismatch::TooDeep) => return Err(Failure::TooDeep),
        Err(Mismatch::NotSelfDescribing(reason)) => Err(format!("{reason}; {USE_JSON}")),
        Err(Mismatch::Other(reason)) => Err(reason),
    };
    match (written, reason) {
        (Ok(()), reason) => reason.map_err(Failure::Unreadable),
        // Postcard discards the text of errors, so prefer the one from the check.
        (Err(_), Err(reason)) => Err(Failure::Unwritable(reason)),
        (Err(error), Ok(())) => Err(Failure::Unwritable(error.to_string())),
    }
}

/// Writes the fields of a payload to an [`Encoder`].
pub(super) type WriteFields<'a> = &'a dyn Fn(&mut Encoder) -> Result<(), CodecError>;

/// An encoder for the fields of one payload, which are written in call order.
#[doc(hidden)]
pub struct Encoder {
    name: &'static str,
    out: postcard::Serializer<Buffer>,
    mode: Mode,
    /// Why the last field failed.
    failure: Option<Failure>,
    /// See [`Ignorable::fields`].
    ignorable: Vec<(u16, usize, usize)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Postcard. The runtime decodes each event before it writes it.
    Event,
    /// Postcard, decoding each field to check it.
    Message,
    Json,
}

impl Encoder {
    /// Creates an encoder for an event.
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        let out = postcard::Serializer { output: Buffer::new() };
        Self { name, out, mode: Mode::Event, failure: None, ignorable: Vec::new() }
    }

    /// Encodes a command: with postcard if that preserves it, and otherwise as JSON.
    pub fn command(name: &'static str, fields: WriteFields<'_>) -> Result<Bytes, CodecError> {
        let (payload, unreadable) = Self::new(name).message(fields)?;
        unreadable.map_or(Ok(payload), Err)
    }

    /// Encodes a reply after its name and version, like [`message`](Self::message). A panic in the
    /// type's serde code is an error, because the reply to a read is encoded outside any handler.
    pub(super) fn reply(
        name: &'static str,
        version: u16,
        fields: WriteFields<'_>,
    ) -> Result<(Bytes, Option<CodecError>), CodecError> {
        let failed = |reason| CodecError::Encode { name: name.to_owned(), reason };
        let mut out = Self::new(name);
        (name, version).serialize(&mut out.out).map_err(|error| failed(error.to_string()))?;
        catch_unwind(AssertUnwindSafe(|| out.message(fields))).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
            Err(failed(format!("the reply's serde code panicked: {text}")))
        })
    }

    /// Appends a command or reply to the fields written so far.
    ///
    /// A value that serializes but that neither encoding preserves yields a payload that never
    /// decodes, together with the error.
    fn message(
        mut self,
        fields: WriteFields<'_>,
    ) -> Result<(Bytes, Option<CodecError>), CodecError> {
        let start = self.out.output.as_slice().len();
        self.mode = Mode::Message;
        let error = match fields(&mut self).and_then(|()| self.check_unescaped(start)) {
            Ok(()) => return Ok((self.out.output.into_bytes(), None)),
            Err(error) => error,
        };
        let failure = self.failure.take();
        if matches!(failure, Some(Failure::TooDeep)) {
            return Err(error);
        }
        self.restart(start, Encoding::Json);
        self.mode = Mode::Json;
        let Err(error) = fields(&mut self) else { return Ok((self.out.output.into_bytes(), None)) };
        if matches!(failure, Some(Failure::Unwritable(_))) {
            return Err(error);
        }
        self.restart(start, Encoding::Unreadable);
        self.out.output.extend(error.to_string().as_bytes());
        Ok((self.out.output.into_bytes(), Some(error)))
    }

    fn restart(&mut self, start: usize, encoding: Encoding) {
        self.out.output.truncate(start);
        self.out.output.extend(&encoding.prefix());
    }

    pub fn checked_field<T>(&mut self, field: &'static str, value: &T) -> Result<(), CodecError>
    where
        T: Serialize + DeserializeOwned + 'static,
    {
        self.compared_field(field, value, |_| &())
    }

    /// Like [`checked_field`](Self::checked_field), and also compares the
    /// [variants](super::variants) of a field that falls back to JSON.
    pub fn compared_field<T>(
        &mut self,
        field: &'static str,
        value: &T,
        debug: fn(&T) -> &dyn Debug,
    ) -> Result<(), CodecError>
    where
        T: Serialize + DeserializeOwned + 'static,
    {
        let reading = &const { Reading::of::<T>() };
        self.erased_field(field, value, reading.if_needed(), &|| json::to_text(value, debug))
    }

    fn erased_field(
        &mut self,
        field: &str,
        value: &dyn Written,
        reading: Option<&Reading>,
        to_json: &dyn Fn() -> Result<String, String>,
    ) -> Result<(), CodecError> {
        let start = self.out.output.as_slice().len();
        let written = match self.mode {
            Mode::Json => self.text(to_json()),
            Mode::Event | Mode::Message => write(&mut self.out, value, reading, MAX_DEPTH),
        };
        let written = written.and_then(|()| match reading {
            Some(reading) if self.mode == Mode::Message => {
                let bytes = &self.out.output.as_slice()[start..];
                all_read((reading.read)(bytes, MAX_DEPTH, &mut |_| ()))
            }
            _ => Ok(()),
        });
        written.map_err(|failure| self.failed(field, failure))
    }

    fn text(&mut self, text: Result<String, String>) -> Result<(), Failure> {
        let text = text.map_err(Failure::Unwritable)?;
        write(&mut self.out, &text, None, MAX_DEPTH)
    }

    #[cold]
    fn failed(&mut self, field: &str, failure: Failure) -> CodecError {
        let reason = format!("field `{field}`: {}", failure.reason());
        self.failure = Some(failure);
        CodecError::Encode { name: self.name.to_owned(), reason }
    }

    fn check_unescaped(&self, start: usize) -> Result<(), CodecError> {
        if !is_marked(&self.out.output.as_slice()[start..]) {
            return Ok(());
        }
        let reason = "the payload starts with a reserved 18-byte marker".to_owned();
        Err(CodecError::Encode { name: self.name.to_owned(), reason })
    }

    #[must_use]
    pub fn position(&self) -> usize {
        self.out.output.as_slice().len()
    }

    /// Notes that the field which began at a position is left out for versions before `since`.
    pub fn mark_ignorable(&mut self, since: u16, start: usize) {
        self.ignorable.push((since, start, self.position() - start));
    }

    /// Finishes an event that may be read as any version from `least` on.
    pub fn finish_for(mut self, least: u16) -> Result<Bytes, CodecError> {
        let (name, fields) = (self.name, std::mem::take(&mut self.ignorable));
        let payload = self.checked_finish()?;
        if fields.is_empty() {
            return Ok(payload);
        }
        match (Ignorable { least, fields }).prefix() {
            Ok(prefix) => Ok([&prefix, &payload[..]].concat().into()),
            Err(error) => {
                Err(CodecError::Encode { name: name.to_owned(), reason: error.to_string() })
            }
        }
    }

    pub fn checked_finish(self) -> Result<Bytes, CodecError> {
        self.check_unescaped(0)?;
        Ok(self.out.output.into_bytes())
    }
}

fn all_read(rest: postcard::Result<&[u8]>) -> Result<(), Failure> {
    match rest {
        Ok([]) => Ok(()),
        Ok(_) => Err(Failure::Unreadable("decoding would leave trailing bytes".to_owned())),
        Err(TOO_DEEP) => Err(Failure::TooDeep),
        Err(error) => Err(Failure::Unreadable(error.to_string())),
    }
}

/// A decoder for the fields of one payload, which are read in call order.
#[doc(hidden)]
pub struct Decoder<'a> {
    name: &'a str,
    version: u16,
    encoding: Encoding,
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    #[must_use]
    pub fn new(name: &'a str, version: u16, payload: &'a [u8]) -> Self {
        let (encoding, rest) = Encoding::of(payload);
        Self { name, version, encoding, rest }
    }

    pub fn field<T: DeserializeOwned>(&mut self, field: &'static str) -> Result<T, CodecError> {
        let read = match self.json() {
            Ok(None) => read_state(self.rest).map(|(value, rest)| {
                self.rest = rest;
                value
            }),
            Ok(Some(text)) => json::from_text(&text),
            Err(reason) => Err(reason),
        };
        match read {
            Ok(value) => Ok(value),
            Err(reason) => Err(self.malformed_field(field, &reason)),
        }
    }

    /// Takes the text of the next field, if the fields are encoded as JSON.
    #[inline]
    fn json(&mut self) -> Result<Option<String>, String> {
        match self.encoding {
            Encoding::Postcard => Ok(None),
            Encoding::Json => {
                let text;
                (text, self.rest) = read_state(self.rest)?;
                Ok(Some(text))
            }
            Encoding::Unreadable => Err(String::from_utf8_lossy(self.rest).into_owned()),
        }
    }

    /// Returns a decoder for the bytes that remain, which are a payload of their own.
    pub(super) fn nested(self) -> Self {
        Self::new(self.name, self.version, self.rest)
    }

    /// Checks that all bytes were consumed. Trailing bytes mean that the payload had different
    /// fields.
    pub fn finish(self) -> Result<(), CodecError> {
        match self.rest.len() {
            0 => Ok(()),
            rest => Err(self.malformed(format!("{rest} trailing bytes after the last field"))),
        }
    }

    fn malformed_field(&self, field: &str, reason: &str) -> CodecError {
        self.malformed(format!("field `{field}`: {reason}"))
    }

    fn malformed(&self, reason: String) -> CodecError {
        CodecError::Malformed { name: self.name.to_owned(), version: self.version, reason }
    }
}

/// Encodes a state. Fails if a part of it would be read back as another variant or field.
///
/// The state may have as many levels as a stored one, so that an old state can be read through its
/// encoding. Before storing the bytes, decode them in
/// [`with_max_depth`](super::nesting::with_max_depth).
pub(crate) fn write_state<S>(state: &S) -> Result<Bytes, String>
where
    S: Serialize + DeserializeOwned + 'static,
{
    let mut out = postcard::Serializer { output: Buffer::new() };
    write(&mut out, state, Reading::of::<S>().if_needed(), MAX_STORED_DEPTH)
        .map_err(|it| it.reason())?;
    Ok(out.output.into_bytes())
}

/// Decodes a state written by [`write_state`], and returns it with the remaining bytes.
pub(crate) fn read_state<S: DeserializeOwned>(bytes: &[u8]) -> Result<(S, &[u8]), String> {
    reader::take(bytes, read_depth()).map_err(|error| binary::describe(&error))
}

#[cfg(test)]
mod tests {
    use std::mem::ManuallyDrop;

    use super::*;

    /// A recursive type. The second field stops the compiler from turning the recursion into a
    /// loop.
    #[derive(Serialize, serde::Deserialize)]
    struct Nest {
        inner: Option<Box<Nest>>,
        last: u8,
    }

    /// Snapshotting a state that is nested too deeply fails without aborting the process.
    #[test]
    fn deeply_nested_state_is_rejected() {
        let mut nest = Nest { inner: None, last: 0 };
        for _ in 0..1 << 17 {
            nest = Nest { inner: Some(Box::new(nest)), last: 0 };
        }
        // Dropping the value would overflow the stack too.
        let nest = ManuallyDrop::new(nest);
        let written = write_state(&*nest).unwrap_err();
        assert!(written.contains("nested too deeply"), "{written}");
        let read = read_state::<Nest>(&vec![1; 1 << 20]).map(drop).unwrap_err();
        assert!(read.contains("nested too deeply"), "{read}");
        let flat = Nest { inner: None, last: 7 };
        let bytes = write_state(&flat).unwrap();
        assert_eq!(*bytes, [0, 7]);
        assert_eq!(read_state::<Nest>(&bytes).unwrap().0.last, 7);
    }

    /// An optimized build writes this type in a loop, so only the check after writing reaches the
    /// limit. That check must reject the value instead of falling back to JSON.
    #[test]
    fn deeply_nested_command_is_never_flattened() {
        #[derive(serde::Deserialize)]
        struct Chain(Option<Box<Chain>>);

        // Acts like the derived code after optimization, whatever this test's level.
        impl Serialize for Chain {
            fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                match std::any::type_name::<S>().contains("verify") {
                    true => out.serialize_newtype_struct("Chain", &self.0),
                    false => out.serialize_none(),
                }
            }
        }

        let chain = (0..1 << 17).fold(Chain(None), |chain, _| Chain(Some(Box::new(chain))));
        let chain = ManuallyDrop::new(chain);
        let encoded = Encoder::command("deep", &|out| out.checked_field("chain", &*chain));
        assert!(encoded.unwrap_err().to_string().contains("nested too deeply"));
    }
}

//! Postcard outputs that limit their stack usage.

use bytes::Bytes;
use postcard::ser_flavors::Flavor;
use serde::Serialize;

use super::{
    nesting::{self, Stack},
    shape::verify::{Walked, is_deeper_than},
};

/// The error for excessive nesting. Postcard has no variant for it and reports every buffer failure
/// as this one, which is unambiguous because buffers here never fill up.
pub(super) const TOO_DEEP: postcard::Error = postcard::Error::SerializeBufferFull;

/// Describes an error.
pub(super) fn describe(error: &postcard::Error) -> String {
    if *error == TOO_DEEP { nesting::TOO_DEEP.to_owned() } else { error.to_string() }
}

/// A serializable value with its type erased. Only its implementation is compiled for each type.
pub(super) trait Written: Walked {
    fn write(&self, out: &mut postcard::Serializer<Buffer>) -> postcard::Result<()>;
}

impl<T: Serialize> Written for T {
    fn write(&self, out: &mut postcard::Serializer<Buffer>) -> postcard::Result<()> {
        self.serialize(out)
    }
}

/// Appends a value. Its `depth` is checked only if it needs a larger stack, which bounds that stack.
pub(super) fn append(
    out: &mut postcard::Serializer<Buffer>,
    value: &dyn Written,
    depth: usize,
) -> postcard::Result<()> {
    let start = out.output.as_slice().len();
    let mut written = Ok(());
    nesting::retry(&mut |stack| {
        out.output.truncate(start);
        out.output.stack = stack;
        written = value.write(out);
        !matches!(written, Err(TOO_DEEP)) || is_deeper_than(value, depth)
    });
    out.output.stack = Stack::own();
    written
}

#[inline]
fn check(stack: Stack) -> postcard::Result<()> {
    if stack.is_exhausted() { Err(TOO_DEEP) } else { Ok(()) }
}

/// The inline buffer size. Most payloads fit, so encoding makes one allocation of the exact size.
const INLINE_BYTES: usize = 256;

/// A postcard output that starts on the stack and spills to the heap.
pub(super) struct Buffer {
    inline: [u8; INLINE_BYTES],
    len: usize,
    heap: Vec<u8>,
    stack: Stack,
}

impl Buffer {
    pub(super) fn new() -> Self {
        Self { inline: [0; INLINE_BYTES], len: 0, heap: Vec::new(), stack: Stack::own() }
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        if self.heap.is_empty() { &self.inline[..self.len] } else { &self.heap }
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
        self.heap.truncate(len);
    }

    pub(super) fn extend(&mut self, data: &[u8]) {
        let end = self.len + data.len();
        if self.heap.is_empty() && end <= INLINE_BYTES {
            self.inline[self.len..end].copy_from_slice(data);
            self.len = end;
            return;
        }
        if self.heap.is_empty() {
            self.heap.reserve(end.max(2 * INLINE_BYTES));
            self.heap.extend_from_slice(&self.inline[..self.len]);
        }
        self.heap.extend_from_slice(data);
    }

    pub(super) fn into_bytes(self) -> Bytes {
        if self.heap.is_empty() {
            Bytes::copy_from_slice(&self.inline[..self.len])
        } else {
            // Shrink to the exact size, because an event stays in memory until it is committed.
            Bytes::from(self.heap.into_boxed_slice())
        }
    }
}

impl Flavor for Buffer {
    type Output = Bytes;

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        check(self.stack)?;
        self.extend(data);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Bytes> {
        Ok(self.into_bytes())
    }
}

/// Returns whether a value's encoding has more than `limit` bytes. It stops at the limit, and
/// allocates nothing. It also stops, and returns `false`, where a value is nested deeply.
pub(crate) fn is_longer_than<T: Serialize>(value: &T, limit: usize) -> bool {
    let mut out = postcard::Serializer { output: Counter { len: 0, limit, stack: Stack::own() } };
    // Encoding the value reports any other error.
    let _ = value.serialize(&mut out);
    out.output.len > limit
}

/// A postcard output that only counts.
struct Counter {
    len: usize,
    limit: usize,
    stack: Stack,
}

impl Flavor for Counter {
    type Output = ();

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        self.len += data.len();
        if self.len > self.limit {
            return Err(postcard::Error::SerializeBufferFull);
        }
        check(self.stack)
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

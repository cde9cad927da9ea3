//! Labels: the hashes under which the event index lists a batch.
//!
//! A batch has a label for its kind, its key within its tenant, its tenant if that is named, each of
//! its tags, and each event name. Different texts may share a label, so readers check every record.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::codec::Reader;
use crate::{id::TENANT_SEPARATOR, request::fingerprint};

/// A 30-bit hash, followed by two bits that say what was hashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Label(pub u32);

impl Label {
    fn new(class: u32, seed: u64, text: &[u8]) -> Self {
        Self((xxh3_64_with_seed(text, seed) as u32) << 2 | class)
    }

    pub(crate) fn kind(kind: &[u8]) -> Self {
        Self::new(0, 0, kind)
    }

    pub(crate) fn key(local_key: &[u8]) -> Self {
        Self::new(1, 0, local_key)
    }

    pub(crate) fn tag(tag: &[u8]) -> Self {
        Self::new(2, 0, tag)
    }

    pub(crate) fn tenant(tenant: &[u8]) -> Self {
        Self::new(3, 0, tenant)
    }

    pub(crate) fn name(name: &[u8]) -> Self {
        Self::new(3, 1, name)
    }
}

/// The parts of a batch's payload that a filter examines, read without allocating.
pub(crate) struct Outline<'a> {
    pub kind: &'a [u8],
    pub key: &'a [u8],
    pub count: u32,
    pub timestamp: u64,
    /// The stored request id.
    request: Option<&'a [u8]>,
    events: Reader<'a>,
}

impl<'a> Outline<'a> {
    /// Reads the start of a batch's payload, or returns `None` if it is malformed.
    pub(crate) fn read(payload: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(payload);
        let (kind, key) = (reader.bytes()?, reader.bytes()?);
        reader.varint()?;
        let count = u32::try_from(reader.varint()?).ok()?;
        let timestamp = reader.varint()?;
        let mut request = None;
        if reader.byte()? == 1 {
            request = Some(reader.bytes()?);
            reader.bytes()?;
        }
        Some(Self { kind, key, count, timestamp, request, events: reader })
    }

    /// Returns the fingerprint of the batch's request id, if it has one.
    pub(crate) fn request_fingerprint(&self) -> Option<u64> {
        Some(fingerprint(self.kind, self.key, str::from_utf8(self.request?).ok()?))
    }

    /// Passes each tag of the next event to `tag`, and returns the event's name.
    pub(crate) fn next_event(&mut self, tag: impl FnMut(&'a [u8])) -> Option<&'a [u8]> {
        self.events.skip_event(tag)
    }

    /// Replaces `out` with the batch's distinct labels, each with the number of events that have
    /// it. Returns `None` if an event is malformed.
    pub(crate) fn labels(mut self, out: &mut Vec<(Label, u32)>) -> Option<()> {
        out.clear();
        // The previous event's name, and the number of consecutive events that have it.
        let mut name = &[][..];
        let mut run = 0;
        for _ in 0..self.count {
            let start = out.len();
            let next = self.next_event(|tag| out.push((Label::tag(tag), 1)))?;
            out[start..].sort_unstable();
            // An event counts once, even if it repeats a tag.
            for n in start + 1..out.len() {
                out[n].1 = u32::from(out[n].0 != out[n - 1].0);
            }
            if run > 0 && next != name {
                out.push((Label::name(name), std::mem::take(&mut run)));
            }
            (name, run) = (next, run + 1);
        }
        out.push((Label::name(name), run));
        out.sort_unstable();
        out.dedup_by(|next, kept| {
            if next.0 == kept.0 {
                kept.1 += next.1;
            }
            next.0 == kept.0
        });
        let mut key = self.key;
        if let Some(end) = key.iter().position(|byte| *byte == TENANT_SEPARATOR as u8) {
            out.push((Label::tenant(&key[..end]), self.count));
            key = &key[end + 1..];
        }
        out.extend([(Label::kind(self.kind), self.count), (Label::key(key), self.count)]);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        EntityId, NewEvent,
        log::{
            format::{codec::encode_batch, frame::HEADER_BYTES},
            tests::new_batch,
        },
    };

    #[test]
    fn each_label_counts_an_event_once() {
        let event = |name, tags: &[&str]| NewEvent {
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            ..NewEvent::new(name, 1, &b"payload"[..])
        };
        let entity = EntityId::in_tenant("acme", "order", "17").expect("valid");
        let events = vec![
            event("placed", &["eu", "big", "eu"]),
            event("paid", &["eu"]),
            event("placed", &[]),
        ];
        let frame = encode_batch(&new_batch(entity, 0, events));
        let mut found = Vec::new();
        Outline::read(&frame[HEADER_BYTES..]).and_then(|it| it.labels(&mut found)).expect("valid");
        let mut expected = [
            (Label::tag(b"eu"), 2),
            (Label::tag(b"big"), 1),
            (Label::name(b"placed"), 2),
            (Label::name(b"paid"), 1),
            (Label::tenant(b"acme"), 3),
            (Label::kind(b"order"), 3),
            (Label::key(b"17"), 3),
        ];
        found.sort_unstable();
        expected.sort_unstable();
        assert_eq!(found, expected);
    }
}

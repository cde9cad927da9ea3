//! The contents of data objects: a sequence of items in the postcard format.

use std::{collections::BTreeMap, sync::Arc};

use aws_lc_rs::aead::{Aad, Nonce};
use bytes::Bytes;
use duractor::erasure::Erasure;
pub(crate) use duractor::site::internal::Deletion;
use duractor_journal::{
    EntityId, EventRecord, NewEvent, Position, Request, RequestId, Seq, ShardId, Term, Timestamp,
};
use duractor_snapshot::Snapshot;
use serde::{Deserialize, Serialize};

use super::{
    envelope::{MAX_BODY_BYTES, MAX_EXPANSION, decompress},
    erasures::{Erasures, leaf_of},
};
use crate::error::{BackupError, Result};

/// Stands for the name of an object in errors about the changes of another site.
const PLAIN: &str = "from another site";

/// This type is stored, so its variants and fields must stay in this order.
#[derive(Serialize, Deserialize)]
enum Item {
    Event {
        entity: EntityId,
        seq: Seq,
        position: Position,
        timestamp: Timestamp,
        request: Option<(RequestId, Bytes)>,
        #[serde(with = "StoredEvent")]
        event: NewEvent,
    },
    Deletion {
        entity: EntityId,
        to: Seq,
        snapshot: Option<(Seq, Timestamp, u16, Bytes)>,
    },
    /// All items of one entity, encrypted with its key for this object.
    Sealed {
        leaf: u64,
        items: Bytes,
    },
}

/// The stored form of a [`NewEvent`]. Its fields must stay in this order.
#[derive(Serialize, Deserialize)]
#[serde(remote = "NewEvent")]
struct StoredEvent {
    name: Arc<str>,
    schema_version: u16,
    tags: Vec<String>,
    metadata: BTreeMap<String, String>,
    payload: Bytes,
}

/// The decoded contents of an object. Each entity's events are in order.
#[derive(Default)]
pub(crate) struct Data {
    pub(crate) events: Vec<EventRecord>,
    pub(crate) deletions: Vec<Deletion>,
}

/// Each key encrypts one message.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

fn put(out: &mut Vec<u8>, item: &Item, name: &str) -> Result<()> {
    postcard::to_io(item, out).map(drop).map_err(|error| BackupError::damaged(name, error))
}

impl Data {
    /// Encodes the object `name`. `private` returns an entity's digest if its kind has per-entity
    /// keys. Also returns whether any such key was used.
    pub(crate) fn encode(
        self,
        name: &str,
        keys: &Erasures,
        mut private: impl FnMut(&EntityId) -> Option<Erasure>,
    ) -> Result<(Vec<u8>, bool)> {
        let mut out = Vec::new();
        let mut sealed = BTreeMap::<u64, Vec<u8>>::new();
        let events = self.events.into_iter().map(|record| {
            let EventRecord { entity, seq, position, timestamp, request, event, .. } = record;
            let request = request.map(|Request { id, reply }| (id, reply));
            Item::Event { entity, seq, position, timestamp, request, event }
        });
        let deletions = self.deletions.into_iter().map(|Deletion { entity, to, snapshot }| {
            let snapshot = snapshot.map(|it| (it.seq, it.timestamp, it.schema_version, it.state));
            Item::Deletion { entity, to, snapshot }
        });
        for item in events.chain(deletions) {
            let (Item::Event { entity, .. } | Item::Deletion { entity, .. }) = &item else {
                continue;
            };
            match private(entity) {
                Some(digest) => put(sealed.entry(leaf_of(&digest)).or_default(), &item, name)?,
                None => put(&mut out, &item, name)?,
            }
        }
        let keys_used = !sealed.is_empty();
        for (leaf, items) in sealed {
            let Some(key) = keys.key(leaf, name) else { continue };
            let mut items = lz4_flex::compress_prepend_size(&items);
            let encrypted = key.seal_in_place_append_tag(nonce(), Aad::empty(), &mut items);
            encrypted.map_err(|error| BackupError::damaged(name, error))?;
            put(&mut out, &Item::Sealed { leaf, items: items.into() }, name)?;
        }
        Ok((out, keys_used))
    }

    /// Encodes the items without entity keys. The results for several values can be concatenated.
    pub(crate) fn into_plain(self) -> Result<Bytes> {
        Ok(self.encode(PLAIN, &Erasures::new([0; 32]), |_| None)?.0.into())
    }

    pub(crate) fn from_plain(body: &[u8]) -> Result<Self> {
        let mut data = Self::default();
        data.extend(PLAIN, body, None).map(|()| data)
    }

    /// Decodes the object `name`, without the items whose key was destroyed.
    pub(crate) fn decode(name: &str, body: &[u8], keys: &Erasures) -> Result<Self> {
        let mut data = Self::default();
        data.extend(name, body, Some(keys)).map(|()| data)
    }

    fn extend(&mut self, object: &str, mut rest: &[u8], keys: Option<&Erasures>) -> Result<()> {
        let damaged = |reason: &dyn ToString| BackupError::damaged(object, reason.to_string());
        // All sealed items share one limit.
        let mut room = MAX_BODY_BYTES;
        while !rest.is_empty() {
            let item;
            (item, rest) = postcard::take_from_bytes(rest).map_err(|error| damaged(&error))?;
            match item {
                Item::Event { entity, seq, position, timestamp, request, event } => {
                    self.events.push(EventRecord {
                        entity,
                        seq,
                        position,
                        epoch: Term(0),
                        timestamp,
                        request: request.map(|(id, reply)| Request { id, reply }),
                        event,
                    })
                }
                Item::Deletion { entity, to, snapshot } => {
                    let snapshot = snapshot.map(|(seq, timestamp, schema_version, state)| {
                        Snapshot { entity: entity.clone(), seq, timestamp, schema_version, state }
                    });
                    self.deletions.push(Deletion { entity, to, snapshot });
                }
                Item::Sealed { leaf, items } => {
                    let keys = keys.ok_or_else(|| damaged(&"an item is encrypted twice"))?;
                    let Some(key) = keys.key(leaf, object) else { continue };
                    let mut items = Vec::from(items);
                    let items = key.open_in_place(nonce(), Aad::empty(), &mut items);
                    let items = items.map_err(|_| damaged(&"an entity's key does not fit"))?;
                    let items = decompress(object, items, room)?;
                    room -= items.len();
                    self.extend(object, &items, None)?;
                }
            }
        }
        Ok(())
    }
}

/// Decodes arbitrary bytes as items, also inside a sealed item, and panics if a property is broken.
pub fn fuzz(input: &[u8]) {
    let keys = Erasures::new([0; 32]);
    let seal = |mut items: Vec<u8>| {
        keys.key(0, "a")?.seal_in_place_append_tag(nonce(), Aad::empty(), &mut items).ok()?;
        postcard::to_stdvec(&Item::Sealed { leaf: 0, items: items.into() }).ok()
    };
    let compressed = lz4_flex::compress_prepend_size(input);
    for body in [Some(input.to_vec()), seal(input.to_vec()), seal(compressed)].iter().flatten() {
        let plain = |body: &[u8]| Data::decode("a", body, &keys).and_then(Data::into_plain).ok();
        let Some(items) = plain(body) else { continue };
        assert!(items.len() <= body.len() * MAX_EXPANSION, "{} bytes were decoded", items.len());
        assert_eq!(plain(&items).as_ref(), Some(&items));
        let private = |_: &EntityId| Some(Erasure { shard: ShardId(0), digest: [1; 32] });
        let sealed = Data::from_plain(&items).and_then(|data| data.encode("a", &keys, private));
        assert_eq!(sealed.ok().and_then(|(body, _)| plain(&body)), Some(items));
    }
}

//! Which entities of a kind there are. Nobody keeps a list of them: who asks goes from shard to shard, and
//! the node that runs a shard's entities goes through those that its journal has, some at a time.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{EntityId, ShardId};
use serde::{Deserialize, Serialize};

use crate::{
    Command,
    codec::command::encode_reply,
    entity::{error::AskError, system_state::is_reserved},
    runtime::{node_context::Shared, wakeups::agenda_of},
    sharding::router::Arrived,
};

/// So many entities of whatever kind are looked at for one question: where few are of the wanted one, it is
/// answered all the same before the caller gives up.
const LOOK: usize = 1024;

/// How long one question waits for its answer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// The next entities of a kind in a shard, at most so many. It is asked of the shard's agenda, as no other
/// entity is known to be there.
#[derive(Command)]
#[command(reply = Found, name = "duractor.keys")]
pub(crate) struct Keys {
    kind: String,
    after: Option<EntityId>,
    max: u64,
}

/// What was found. Nodes of different releases talk to each other: its fields stay.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Found {
    keys: Vec<String>,
    /// The last entity that was looked at, after which the next question goes on. None at the end.
    next: Option<EntityId>,
}

/// A caller's way through the shards.
pub(crate) struct Search {
    kind: &'static str,
    shards: u16,
    /// Where it has come to.
    shard: ShardId,
    after: Option<EntityId>,
    max: usize,
    pub(crate) keys: Vec<String>,
}

impl Search {
    /// Looks for the next `max` entities of a kind after this key, or the first ones.
    ///
    /// # Errors
    /// [`AskError::InvalidId`].
    pub(crate) fn begin(
        kind: &'static str,
        after: Option<&str>,
        max: usize,
        shards: u16,
    ) -> Result<Self, AskError> {
        let after = after.map(|key| EntityId::new(kind, key)).transpose();
        let after = after.map_err(AskError::InvalidId)?;
        let shard = after.as_ref().map_or(ShardId(0), |after| after.shard(shards));
        Ok(Self { kind, shards, shard, after, max, keys: Vec::new() })
    }

    /// The next question, and whom to ask. None where it is done.
    pub(crate) fn question(&self) -> Result<Option<(EntityId, Keys)>, AskError> {
        let missing = self.max.saturating_sub(self.keys.len());
        if missing == 0 || self.shard.0 >= self.shards {
            return Ok(None);
        }
        let agenda = agenda_of(self.shard, self.shards).map_err(AskError::InvalidId)?;
        let (kind, after) = (self.kind.to_owned(), self.after.clone());
        Ok(Some((agenda, Keys { kind, after, max: missing as u64 })))
    }

    /// Takes the answer.
    pub(crate) fn answered(&mut self, found: Found) {
        self.keys.extend(found.keys);
        self.after = found.next;
        if self.after.is_none() {
            self.shard.0 += 1;
        }
    }
}

impl Found {
    /// Picks those of a kind from the next [`LOOK`] entities of a shard: fewer are the last ones.
    fn among(entities: Vec<EntityId>, kind: &str, max: u64) -> Self {
        let is_end = entities.len() < LOOK;
        let mut found = Self::default();
        for entity in entities {
            if found.keys.len() as u64 >= max {
                return found;
            }
            if entity.kind() == kind {
                found.keys.push(entity.key().to_owned());
            }
            found.next = Some(entity);
        }
        if is_end {
            found.next = None;
        }
        found
    }
}

/// Answers a question, where this node runs the shard's entities.
pub(crate) fn arrived(shared: Arc<Shared>, arrived: Arrived) {
    tokio::spawn(async move {
        let Arrived { entity, version, payload, reply, .. } = arrived;
        let shard = entity.shard(shared.journal.shards());
        reply.send(answer(&shared, shard, version, &payload).await);
    });
}

async fn answer(
    shared: &Shared,
    shard: ShardId,
    version: u16,
    payload: &[u8],
) -> Result<Bytes, AskError> {
    let Keys { kind, after, max } = Keys::decode(version, payload).map_err(AskError::Codec)?;
    // Clients may ask this, and the framework's own entities are not for them.
    if is_reserved(&kind) {
        return Err(AskError::UnknownCommand { kind, command: Keys::NAME.to_owned() });
    }
    shared.confirm(shard).await?;
    let entities = shared.journal.entities(shard, after.as_ref(), LOOK).await;
    let found = Found::among(entities.map_err(AskError::Journal)?, &kind, max);
    encode_reply::<Keys>(&found).map_err(AskError::Codec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden_command;

    fn id(kind: &str, key: &str) -> EntityId {
        EntityId::new(kind, key).expect("valid")
    }

    /// Nodes of different releases talk to each other: these bytes never change.
    #[test]
    fn questions_and_answers_keep_their_bytes() {
        let keys = Keys { kind: "k".into(), after: Some(id("k", "1")), max: 300 };
        golden_command(&[(&keys, 1, "duractor.keys:01016b0131016bac02")]);
        let found = Found { keys: vec!["1".into()], next: Some(id("k", "1")) };
        let found = encode_reply::<Keys>(&found).expect("encodes");
        let bytes = b"\x0dduractor.keys\x01\x01\x011\x01\x01k\x011";
        assert_eq!(&found[..], bytes);
    }

    #[test]
    fn a_search_goes_on_after_what_was_looked_at() {
        let mut looked = vec![id("other", "1"); LOOK];
        (looked[3], looked[5]) = (id("k", "a"), id("k", "b"));
        let last = looked[LOOK - 1].clone();
        let found = |max| Found::among(looked.clone(), "k", max);
        assert_eq!(found(1), Found { keys: vec!["a".into()], next: Some(id("k", "a")) });
        assert_eq!(found(9), Found { keys: vec!["a".into(), "b".into()], next: Some(last) });
        let end = Found::among(looked[..9].to_vec(), "k", 9);
        assert_eq!(end, Found { keys: vec!["a".into(), "b".into()], next: None });

        let mut search = Search::begin("k", None, 5, 2).expect("valid");
        for (shard, missing, found) in [(0, 5, found(9)), (0, 3, end), (1, 1, found(1))] {
            let (agenda, keys) = search.question().expect("valid").expect("not done");
            assert_eq!((agenda.shard(2), keys.max), (ShardId(shard), missing));
            search.answered(found);
        }
        assert!(search.question().expect("valid").is_none(), "there are enough");
    }
}

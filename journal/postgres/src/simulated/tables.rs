//! The rows of the simulated database, which correspond to those of the SQL schema.

use std::collections::BTreeMap;

use duractor_journal::{EntityId, Member, NodeId, Position, Seq, ShardId, Term, encryption::KeyId};
use tokio::time::Instant;

use crate::database::{
    Cluster, DataKeyId, EventRow, Failure, History, Plaintext, Progress, SnapshotRow, SplitRow,
};

#[derive(Clone)]
pub(super) struct Node {
    pub(super) member: Member,
    pub(super) session: i64,
    pub(super) address: String,
    pub(super) is_preferred: bool,
    pub(super) expires_at: Instant,
    pub(super) master: Option<KeyId>,
}

#[derive(Clone, Default)]
pub(super) struct Shard {
    pub(super) owner: Option<Member>,
    pub(super) session: Option<i64>,
    pub(super) lease_until: Option<Instant>,
    pub(super) term: Term,
    pub(super) epoch: Term,
    pub(super) progress: Progress,
    pub(super) inherited: u64,
    /// The newest deletion or split, and the newest deletion that has had events removed.
    pub(super) last_deletion: Position,
    pub(super) compacted: Position,
}

impl Shard {
    pub(super) fn is_leased(&self) -> bool {
        self.lease_until > Some(Instant::now())
    }

    /// Begins a new term.
    pub(super) fn give_to(&mut self, node: &Node) {
        self.owner = Some(node.member);
        self.session = Some(node.session);
        self.lease_until = Some(node.expires_at);
        self.epoch.0 += 1;
        self.term = self.epoch;
    }

    pub(super) fn free(&mut self) {
        self.session = None;
        self.lease_until = None;
    }
}

#[derive(Clone, Default)]
pub(super) struct Entity {
    /// `None` if the entity is erased.
    pub(super) id: Option<EntityId>,
    pub(super) deleted_to: Seq,
    pub(super) deleted_position: Position,
}

#[derive(Clone)]
pub(super) struct Deletion {
    pub(super) shard: ShardId,
    pub(super) position: Position,
    /// `None` if the deletion is urgent.
    pub(super) due_at: Option<Instant>,
}

#[derive(Clone, Default)]
pub(super) struct Tables {
    pub(super) cluster: Option<Cluster>,
    pub(super) history: History,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    pub(super) shards: Vec<Shard>,
    pub(super) events: BTreeMap<(ShardId, Position), EventRow>,
    /// The index of the events by entity.
    pub(super) streams: BTreeMap<(EntityId, Seq), (ShardId, Position)>,
    /// The fingerprints of the indexed requests.
    pub(super) requests: BTreeMap<(EntityId, Seq), u64>,
    /// The entities by root and digest.
    pub(super) entities: BTreeMap<(ShardId, Vec<u8>), Entity>,
    /// An erasure has the highest sequence number.
    pub(super) deletions: BTreeMap<(EntityId, Seq), Deletion>,
    pub(super) snapshots: BTreeMap<(EntityId, Seq), SnapshotRow>,
    pub(super) splits: Vec<SplitRow>,
    pub(super) data_keys: Vec<(DataKeyId, Vec<u8>)>,
    pub(super) plaintext: Option<Plaintext>,
}

impl Tables {
    pub(super) fn live(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.expires_at > Instant::now())
    }

    pub(super) fn use_key(&self, key: DataKeyId) -> Result<(), Failure> {
        let newest = self.data_keys.last().map(|(id, _)| *id).unwrap_or_default();
        if key == newest { Ok(()) } else { Err(Failure::OutdatedKey) }
    }

    pub(super) fn shard(&self, shard: ShardId) -> &Shard {
        &self.shards[usize::from(shard.0)]
    }

    pub(super) fn shard_mut(&mut self, shard: ShardId) -> &mut Shard {
        &mut self.shards[usize::from(shard.0)]
    }

    pub(super) fn insert_event(&mut self, shard: ShardId, event: EventRow) {
        let key = (shard, event.position);
        let in_stream = self.streams.insert((event.entity.clone(), event.seq), key);
        let in_shard = self.events.insert(key, event);
        assert!(in_stream.is_none() && in_shard.is_none(), "a unique index is violated");
    }
}

/// Returns an entity's rows from a sequence number on.
pub(super) fn rows_of<'a, T>(
    table: &'a BTreeMap<(EntityId, Seq), T>,
    entity: &EntityId,
    from: Seq,
) -> impl DoubleEndedIterator<Item = (Seq, &'a T)> + use<'a, T> {
    let rows = table.range((entity.clone(), from)..=(entity.clone(), Seq::MAX));
    rows.map(|((_, seq), row)| (*seq, row))
}

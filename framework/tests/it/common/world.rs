//! A node on in-memory stores, and helpers to use it and to inject faults.

use super::*;

/// The stores, which outlive a node.
pub struct World {
    pub journal: Arc<MemoryJournal>,
    pub snapshots: Arc<MemorySnapshots>,
}

impl World {
    pub fn new() -> Self {
        Self::with(4, Limits::default())
    }

    pub fn with(shards: u16, limits: Limits) -> Self {
        Self { journal: MemoryJournal::new(shards, limits), snapshots: Arc::default() }
    }

    pub fn builder(&self) -> NodeBuilder {
        let journal: Arc<dyn Journal> = self.journal.clone();
        let snapshots: Arc<dyn SnapshotStore> = self.snapshots.clone();
        Node::builder("not used").journal(journal).snapshots(snapshots)
    }

    pub async fn start(&self) -> Node {
        self.start_with(EntitySettings::default()).await
    }

    pub async fn start_with(&self, settings: EntitySettings) -> Node {
        self.builder().register(Account { settings }).start().await.unwrap()
    }

    /// Kills a node and starts another on the same stores.
    pub async fn restart(&self, node: &Node) -> Node {
        self.restart_with(node, EntitySettings::default()).await
    }

    pub async fn restart_with(&self, node: &Node, settings: EntitySettings) -> Node {
        node.kill().await;
        self.start_with(settings).await
    }

    /// Appends an event while no node is running.
    pub async fn write(&self, kind: &str, key: &str, event: NewEvent) {
        let entity = EntityId::new(kind, key).unwrap();
        let epoch = self.journal.claim(entity.shard(self.journal.shards())).await.unwrap();
        let last_seq = self.journal.head(&entity).await.unwrap().last_seq;
        self.journal.append(batch(&entity, epoch, last_seq, event)).await.unwrap();
    }

    /// Deletes an entity's events up to `to` while no node is running.
    pub async fn delete_to(&self, entity: &EntityId, to: u64) {
        let epoch = self.journal.claim(entity.shard(self.journal.shards())).await.unwrap();
        self.journal.delete_to(entity, Seq(to), epoch).await.unwrap();
    }
}

pub fn account(node: &Node, key: &str) -> EntityRef<Account> {
    node.entity(key).unwrap()
}

pub fn request(id: &str) -> RequestId {
    RequestId::new(id).unwrap()
}

/// Shuts a node down and checks that no command was lost.
///
/// Shutdown closes the journal and the snapshot store, so tests that restart a node use `kill`
/// instead.
pub async fn finish(node: Node) {
    node.shutdown().await;
    let counts = node.command_stats();
    assert_eq!(counts.open(), 0, "every accepted command must be accounted for: {counts:?}");
    let ended = counts.replied + counts.rejected + counts.dead_lettered;
    assert_eq!(counts.accepted, ended, "{counts:?}");
}

pub fn seq(n: u64) -> Seq {
    Seq(n)
}

/// Starts a node in a new world. Also returns its account `one`.
pub async fn one_account() -> (World, Node, EntityRef<Account>) {
    one_account_with(EntitySettings::default()).await
}

pub async fn one_account_with(settings: EntitySettings) -> (World, Node, EntityRef<Account>) {
    let world = World::new();
    let node = world.start_with(settings).await;
    let one = account(&node, "one");
    (world, node, one)
}

pub async fn total(node: &Node, key: &str) -> i64 {
    account(node, key).ask(Get {}).await.unwrap()
}

/// Returns how many entities of a kind are in memory.
pub fn active<E: EventSourced>(node: &Node) -> usize {
    node.active_entity_count::<E>().unwrap()
}

pub async fn finish_all(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        finish(node).await;
    }
}

pub fn batch(entity: &EntityId, epoch: Term, expected_seq: Seq, event: NewEvent) -> AppendBatch {
    let entity = entity.clone();
    let events = vec![event];
    AppendBatch { entity, epoch, expected_seq, timestamp: Timestamp(0), request: None, events }
}

pub fn disk_full() -> JournalError {
    JournalError::DiskFull { message: "planted".into() }
}

pub fn corruption() -> JournalError {
    JournalError::Corrupt(Corruption { file: "planted".into(), offset: 0, what: "planted".into() })
}

//! Queries on a journal that wraps another, with only the required methods and `inner`.

use super::*;
use crate::common::group::replica_methods;

struct Minimal(Arc<MemoryJournal>);

impl Minimal {
    fn memory(&self) -> &MemoryJournal {
        &self.0
    }
}

impl Journal for Minimal {
    replica_methods!();

    fn inner(&self) -> Option<&dyn Journal> {
        Some(self.memory())
    }

    fn claim(&self, shard: ShardId) -> BoxFuture<'static, Result<Term, JournalError>> {
        self.0.claim(shard)
    }

    fn submit_with(&self, batch: AppendBatch, ack: Ack, done: AppendDone) {
        self.0.submit_with(batch, ack, done);
    }

    fn submit_all(&self, batches: Vec<AppendBatch>, done: AtomicAppendCallback) {
        self.0.submit_all(batches, done);
    }

    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks {
        self.0.replay(entity, range)
    }

    fn head(&self, entity: &EntityId) -> BoxFuture<'static, Result<Head, JournalError>> {
        self.0.head(entity)
    }
}

#[tokio::test(start_paused = true)]
async fn query_over_one_event_ends() {
    let world = World::new();
    let builder = world.builder().journal(Arc::new(Minimal(world.journal.clone())));
    let node = builder.register(Player::default()).start().await.unwrap();
    score(&node, "a", &[1]).await;
    assert_eq!(scores(all(&mut node.events_of(players())).await), "a: [1]");
}

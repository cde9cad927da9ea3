//! The case for erasure. A node refuses to erase entities in a journal that has no purger.

use super::*;
use crate::erasure::{Erasure, record};

/// Once its erasure commits, an entity cannot be read, listed or written. Other entities are
/// unaffected. A purge, maintenance and reopening change none of this.
pub async fn an_erased_entity_is_gone<P: Provider>(provider: &P) {
    let mut kit = Kit::open(provider).await;
    if kit.journal().purger().is_none() {
        return;
    }
    let shard = ShardId(1);
    let ids = kit.entities_in_shard(shard, 2);
    let (erased, kept) = (&ids[0], &ids[1]);
    kit.append_rounds(&ids, 1, 2).await;
    let erasure = Erasure::of(erased, kit.journal().shards());
    record(&**kit.journal(), erasure, kit.term(erased), Timestamp(1)).await.expect("an erasure");
    for round in 0..3 {
        let journal = kit.journal();
        assert_eq!(kit.head(erased).await, Head::ERASED);
        assert_eq!(kit.read(erased, ReplayRange::ALL).await, []);
        assert!(!journal.entities(shard, None, 9).await.expect("a list").contains(erased));
        assert_eq!(kit.tail(shard, Position::ZERO).take(1).await[0].entity, *kept);
        for expected in [0, 2] {
            expect_unwritten(journal.append(kit.numbered(erased, expected, 1)).await);
        }
        kit.assert_numbered(kept, 1, 2).await;
        let purger = journal.purger().expect("a purger");
        assert_eq!(purger.registered(shard).await.expect("the register's head"), Seq(1));
        purger.purge(Vec::new()).await.expect("a purge");
        match round {
            1 if P::PERSISTS => kit.reopen().await,
            _ => kit.maintain().await,
        }
    }
}

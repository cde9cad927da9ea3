//! Cases for the methods that backups need. A backup fails if the journal does not implement them.

use super::*;

const SHARD: ShardId = ShardId(1);

/// Opens a journal, or returns `None` if it implements neither `hold` nor `changes`.
async fn open<P: Provider>(provider: &P) -> Option<Kit<'_, P>> {
    let kit = Kit::open(provider).await;
    let is_missing = |error| matches!(error, JournalError::Unavailable { .. });
    let changes = kit.journal().changes(SHARD, Position::ZERO, Position::ZERO, 1).await;
    let is_skipped =
        changes.is_err_and(is_missing) && kit.journal().hold(SHARD).is_err_and(is_missing);
    (!is_skipped).then_some(kit)
}

async fn cut<P: Provider>(kit: &Kit<'_, P>) -> Position {
    kit.journal().hold(SHARD).expect("a hold").release().await.expect("a position")
}

/// A hold's position is after the writes that were committed before it, and before those that were
/// submitted during it. These wait until it ends, while other shards continue.
pub async fn a_hold_separates_earlier_from_later_writes<P: Provider>(provider: &P) {
    let Some(kit) = open(provider).await else { return };
    let id = &kit.entities_in_shard(SHARD, 1)[0];
    let earlier = kit.append(id, 0, 2).await.position;
    let hold = kit.journal().hold(SHARD).expect("a hold");
    let mut held = kit.journal().append(kit.numbered(id, 2, 1));
    kit.append_rounds(&kit.entities_in_shard(ShardId(0), 1), 3, 1).await;
    assert!((&mut held).now_or_never().is_none(), "a write was committed during a hold");
    let cut = hold.release().await.expect("a position");
    let later = held.await.expect("an append").position;
    assert!(earlier <= cut && cut < later, "{cut} is not between {earlier} and {later}");
}

/// `changes` returns exactly the events and deletions of its range, for any size of its parts, and
/// `deleted_since` lists the deletions.
pub async fn changes_have_every_event_and_deletion<P: Provider>(provider: &P) {
    let Some(kit) = open(provider).await else { return };
    let ids = kit.entities_in_shard(SHARD, 2);
    let (kept, deleted) = (&ids[0], &ids[1]);
    kit.append_rounds(&ids, 1, 2).await;
    let since = cut(&kit).await;
    kit.append(kept, 2, 2).await;
    kit.delete(deleted, Seq(1)).await;
    kit.append(kept, 4, 1).await;
    let through = cut(&kit).await;
    let expected = kit.read(kept, ReplayRange::from(Seq(3))).await;
    let deletions = [(deleted.clone(), Seq(1))];
    kit.append(kept, 5, 1).await;
    for max_bytes in [1, 1 << 20, 1] {
        let (mut after, mut all) = (since, crate::Changes::default());
        while after < through {
            let part = kit.journal().changes(SHARD, after, through, max_bytes).await;
            let part = part.expect("readable changes");
            assert!(after < part.through, "the changes after {after} do not advance");
            after = part.through;
            all.records.extend(part.records);
            all.deleted.extend(part.deleted);
            all.compacted |= part.compacted;
        }
        assert_eq!(all.records, expected);
        assert!(all.compacted || all.deleted == deletions, "deletions: {:?}", all.deleted);
        let listed = kit.journal().deleted_since(SHARD, since, None, 9).await;
        assert_eq!(listed.expect("a list"), deletions);
        if max_bytes > 1 {
            kit.maintain().await;
        }
    }
}

//! Cases for the methods that backups need. A backup fails if the journal does not implement them.

use super::*;

const SHARD: ShardId = ShardId(1);

/// Opens a journal, or returns `None` if it has no archive.
async fn open<P: Provider>(provider: &P) -> Option<Kit<'_, P>> {
    Some(Kit::open(provider).await).filter(|kit| kit.journal().parts().archive.is_some())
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

/// `changes` returns exactly the events and deletions of its range, as they were written, for any
/// size of its parts.
pub async fn changes_have_every_event_and_deletion<P: Provider>(provider: &P) {
    let Some(kit) = open(provider).await else { return };
    let ids = kit.entities_in_shard(SHARD, 2);
    let (kept, deleted) = (&ids[0], &ids[1]);
    kit.append_rounds(&ids, 1, 2).await;
    let since = cut(&kit).await;
    let id = RequestId::new("request").expect("a valid id").bind(&"7".repeat(32));
    let request = Some(Request { id, reply: Bytes::from_static(b"reply") });
    let batch = AppendBatch { request, ..kit.batch(kept, 2, vec![rich_event(1), rich_event(2)]) };
    kit.journal().append(batch).await.expect("an append");
    kit.append_rounds(&kit.entities_in_shard(ShardId(0), 1), 2, 1).await;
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
            assert!(part.through <= through, "the changes go beyond {through}");
            after = part.through;
            all.records.extend(part.records);
            all.deleted.extend(part.deleted);
            all.compacted |= part.compacted;
        }
        assert_eq!(all.records, expected);
        let stored =
            |records: &[EventRecord]| Some(records[1].request.as_ref()?.id.stored().to_owned());
        assert_eq!(stored(&all.records), stored(&expected), "the digest of a request");
        assert!(all.compacted || all.deleted == deletions, "deletions: {:?}", all.deleted);
        if max_bytes > 1 {
            kit.maintain().await;
        }
    }
}

/// `deleted_since` lists every entity of the shard that had events deleted or skipped after a
/// position, with its current deletion point, in the order of `entities` and in pages.
pub async fn deletions_since_a_position_are_listed_in_pages<P: Provider>(provider: &P) {
    let Some(mut kit) = open(provider).await else { return };
    let mut ids = kit.entities_in_shard(SHARD, 4);
    ids.sort_by_key(EntityId::hash64);
    ids.extend(kit.entities_in_shard(ShardId(0), 1));
    kit.append_rounds(&ids, 1, 3).await;
    kit.delete(&ids[0], Seq(1)).await;
    let since = cut(&kit).await;
    for (n, to) in [(0, 2), (2, 3), (4, 1)] {
        kit.delete(&ids[n], Seq(to)).await;
    }
    kit.journal().skip_to(&ids[3], Seq(8), kit.term(&ids[3])).await.expect("skipped");
    let expected = [(0, 2), (2, 3), (3, 8)].map(|(n, to)| (ids[n].clone(), Seq(to)));
    for round in 0..3 {
        let mut after = None;
        for expected in expected.chunks(2).chain([&[][..]]) {
            let page = kit.journal().deleted_since(SHARD, since, after, 2).await;
            assert_eq!(page.expect("a list"), expected, "after {after:?}");
            after = expected.last().map(|(entity, _)| entity);
        }
        match round {
            1 if P::PERSISTS => kit.reopen().await,
            _ => kit.maintain().await,
        }
    }
}

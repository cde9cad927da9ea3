//! Cases for importing records.

use super::*;

/// Returns a numbered record. Three consecutive ones share a timestamp, and the last of them has a
/// request.
fn record(entity: &EntityId, seq: u64) -> EventRecord {
    let id = RequestId::new(&format!("r{seq}")).expect("a valid id");
    EventRecord {
        entity: entity.clone(),
        seq: Seq(seq),
        position: Position::ZERO,
        epoch: Term(0),
        timestamp: Timestamp(seq.div_ceil(3)),
        request: seq.is_multiple_of(3).then(|| Request { id, reply: Bytes::from_static(b"ok") }),
        event: numbered_event(entity, seq),
    }
}

/// An import keeps sequence numbers, timestamps and requests, and skips the events that exist.
pub async fn imports_keep_records_and_can_be_repeated<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let ids = kit.entities_in_shard(ShardId(1), 2);
    let upto = |last| ids.iter().flat_map(|id| (1..=last).map(|seq| record(id, seq))).collect();
    for (last, written, skipped) in [(4, 8, 0), (4, 0, 8), (20, 32, 8), (20, 0, 40)] {
        let imported = kit.journal().import(upto(last), kit.term(&ids[0])).await.expect("imported");
        assert_eq!((imported.written, imported.skipped), (written, skipped), "up to {last}");
    }
    for id in &ids {
        kit.assert_numbered(id, 1, 20).await;
        for found in kit.read(id, ReplayRange::ALL).await {
            let original = record(id, found.seq.0);
            assert_eq!((found.timestamp, found.request), (original.timestamp, original.request));
        }
    }
}

/// The events before a gap in an import count as deleted.
pub async fn gaps_in_an_import_are_deleted_events<P: Provider>(provider: &P) {
    let mut kit = Kit::open(provider).await;
    let (id, empty) = (entity("gaps"), entity("empty"));
    kit.journal().skip_to(&empty, Seq(1), kit.term(&empty)).await.expect("skipped");
    let records = [1, 2, 10, 11, 5_000_000_000, 5_000_000_001].map(|seq| record(&id, seq));
    kit.journal().import(records.into(), kit.term(&id)).await.expect("imported");
    let stale = kit.term(&empty);
    kit.claim(kit.shard(&empty)).await;
    let skipped = kit.journal().skip_to(&empty, Seq(9), stale).await;
    assert_error!(skipped, Err(JournalError::StaleEpoch { .. }));
    for to in [7, 3] {
        kit.journal().skip_to(&empty, Seq(to), kit.term(&empty)).await.expect("skipped");
    }
    for step in 0..3 {
        kit.assert_numbered(&id, 5_000_000_000, 5_000_000_001).await;
        assert_eq!(kit.head(&empty).await, Head { last_seq: Seq(7), deleted_to: Seq(7) });
        assert_eq!(kit.read(&empty, ReplayRange::ALL).await, []);
        match step {
            0 if P::PERSISTS => kit.reopen().await,
            _ => kit.maintain().await,
        }
    }
    kit.append(&empty, 7, 1).await;
    kit.assert_numbered(&empty, 8, 8).await;
}

//! Cases for ordering, atomicity, expected sequence numbers and epochs.

use super::*;

/// Sequence numbers start at 1 and continue across batches. An append returns the sequence number
/// and position of its last event.
pub async fn events_are_numbered_without_gaps<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let id = entity("a");
    let mut appended = Vec::new();
    for (expected, n) in [(0, 1), (1, 3), (4, 2)] {
        appended.push(kit.append(&id, expected, n).await);
    }
    kit.assert_numbered(&id, 1, 6).await;
    let records = kit.read(&id, ReplayRange::ALL).await;
    for (appended, last) in appended.iter().zip([1, 4, 6]) {
        assert_eq!(appended.last_seq, Seq(last));
        assert_eq!(appended.position, records[last as usize - 1].position);
    }
    assert!(records[0].position > Position::ZERO, "position zero must be unused");
}

/// If a batch is rejected because of its last event, none of its events is written.
pub async fn a_batch_is_written_whole_or_not_at_all<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let id = entity("a");
    kit.append(&id, 0, 2).await;
    let mut tail = kit.tail(kit.shard(&id), Position::ZERO);
    tail.take(2).await;
    let mut batch = kit.numbered(&id, 2, 3);
    batch.events.push(sized_event(kit.journal().limits().max_payload_bytes + 1));
    expect_unwritten(kit.journal().append(batch).await);
    kit.assert_numbered(&id, 1, 2).await;
    kit.assert_drained(&mut tail, kit.shard(&id), "refused").await;
    kit.append(&id, 2, 5).await;
    kit.assert_numbered(&id, 1, 7).await;
}

/// While batches of four are being written, every replay and head ends on a batch boundary.
pub async fn readers_never_see_part_of_a_batch<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let id = entity("a");
    let writes = (0..60).map(|n| kit.journal().append(kit.numbered(&id, 4 * n, 4)));
    let writes = tokio::spawn(join_all(writes.collect::<Vec<_>>()));
    while !writes.is_finished() {
        let head = kit.head(&id).await.last_seq.0;
        let read = kit.read(&id, ReplayRange::ALL).await.len() as u64;
        assert_eq!((head % 4, read % 4), (0, 0), "a partial batch is visible");
        assert!(head <= read, "a later read saw fewer events");
        tokio::task::yield_now().await;
    }
    for result in writes.await.expect("the writers run") {
        result.expect("an append in order");
    }
    kit.assert_numbered(&id, 1, 240).await;
}

/// An expected sequence number that is too low, too high, or nonzero for an entity without events
/// is rejected. The error reports the actual number, and nothing is written.
pub async fn wrong_expected_seq_is_rejected<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let (id, unknown) = (entity("a"), entity("unknown"));
    kit.append(&id, 0, 3).await;
    for (id, wrong, right) in [(&id, 0, 3), (&id, 2, 3), (&id, 4, 3), (&unknown, 1, 0)] {
        let error = expect_unwritten(kit.journal().append(kit.numbered(id, wrong, 2)).await);
        let JournalError::WrongExpectedSeq { entity, expected, actual } = error else {
            panic!("unexpected error: {error:?}");
        };
        assert_eq!((&entity, expected, actual), (id, Seq(wrong), Seq(right)));
        assert_eq!(kit.head(id).await.last_seq, Seq(right));
    }
    let beyond = AppendBatch { expected_seq: Seq::MAX, ..kit.numbered(&id, 3, 2) };
    let error = expect_rejected(kit.journal().append(beyond).await);
    assert!(matches!(error, JournalError::WrongExpectedSeq { .. }), "{error}");
    kit.assert_numbered(&id, 1, 3).await;
    assert_eq!(kit.head(&unknown).await, Head::default());
    assert!(kit.read(&unknown, ReplayRange::ALL).await.is_empty());
    kit.append(&id, 3, 1).await;
    kit.append(&unknown, 0, 1).await;
    kit.assert_numbered(&id, 1, 4).await;
}

/// An entity's next batch is accepted before the previous one is acknowledged.
pub async fn batches_of_one_entity_are_pipelined<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let id = entity("a");
    let pending: Vec<_> =
        (0..200).map(|n| kit.journal().append(kit.numbered(&id, 2 * n, 2))).collect();
    let mut before = Position::ZERO;
    for (n, result) in join_all(pending).await.into_iter().enumerate() {
        let appended = result.unwrap_or_else(|error| panic!("batch {n}: {error}"));
        assert_eq!(appended.last_seq, Seq(2 * n as u64 + 2));
        assert!(appended.position > before, "positions must increase");
        before = appended.position;
    }
    kit.assert_numbered(&id, 1, 400).await;
}

/// Appends take effect in call order, whether or not their futures are polled.
pub async fn an_append_is_taken_up_by_the_call<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let id = entity("a");
    let dropped = kit.journal().append(kit.numbered(&id, 0, 1));
    let late = kit.journal().append(kit.numbered(&id, 1, 1));
    let early = kit.journal().append(kit.numbered(&id, 2, 1));
    drop(dropped);
    assert_eq!(early.await.expect("the last append").last_seq, Seq(3));
    assert_eq!(late.await.expect("the append before it").last_seq, Seq(2));
    kit.assert_numbered(&id, 1, 3).await;
}

/// Each completion callback of a shard is called once, in position order, which is also call order.
pub async fn completions_come_in_commit_order<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let ids = kit.entities_in_shard(ShardId(0), 5);
    let completed = Arc::new(Mutex::new(Vec::new()));
    let (all_completed, wait) = tokio::sync::oneshot::channel();
    let mut all_completed = Some(all_completed);
    for n in 0..100 {
        let id = &ids[n % ids.len()];
        let batch = kit.numbered(id, (n / ids.len()) as u64, 1);
        let completed = completed.clone();
        let finished = if n == 99 { all_completed.take() } else { None };
        let done = move |result: Result<crate::Appended, JournalError>| {
            let position = result.map(|appended| appended.position);
            completed.lock().push((n, position));
            // Only the last completion has the sender.
            finished.map(|finished| finished.send(()));
        };
        kit.journal().submit(batch, Box::new(done));
    }
    wait.await.expect("the last completion is called");
    let completed = std::mem::take(&mut *completed.lock());
    let mut before = Position::ZERO;
    assert_eq!(completed.len(), 100, "each completion is called once");
    for (index, (n, position)) in completed.into_iter().enumerate() {
        let position = position.unwrap_or_else(|error| panic!("batch {n}: {error}"));
        assert_eq!(index, n, "completions out of order");
        assert!(position > before, "positions out of order");
        before = position;
    }
}

/// Batches that were pipelined after a rejected batch also fail, and earlier ones are written.
pub async fn rejected_batch_fails_later_batches<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let (id, other) = (entity("a"), entity("b"));
    let too_large = sized_event(kit.journal().limits().max_payload_bytes + 1);
    let append = |batch| kit.journal().append(batch);
    let before = append(kit.numbered(&id, 0, 2));
    let rejected_batch = append(kit.batch(&id, 2, vec![numbered_event(&id, 3), too_large]));
    let after = append(kit.numbered(&id, 4, 1));
    let long_after = append(kit.numbered(&id, 5, 1));
    let unrelated = append(kit.numbered(&other, 0, 1));
    before.await.expect("the batch before");
    assert_error!(expect_rejected(rejected_batch.await), JournalError::TooLarge { .. });
    for late in [after, long_after] {
        assert_error!(
            expect_rejected(late.await),
            JournalError::WrongExpectedSeq { .. } | JournalError::TooLarge { .. }
        );
    }
    unrelated.await.expect("another entity's batch");
    kit.assert_numbered(&id, 1, 2).await;
    kit.append(&id, 2, 1).await;
    kit.assert_numbered(&id, 1, 3).await;
}

/// Once a claim has returned, writers that use the previous term are rejected, in that shard only.
pub async fn a_stale_epoch_cannot_append<P: Provider>(provider: &P) {
    let mut kit = Kit::open(provider).await;
    let id = entity("a");
    let shard = kit.shard(&id);
    kit.append(&id, 0, 2).await;
    let stale_batch = kit.numbered(&id, 2, 1);
    let stale_new = kit.numbered(&kit.entities_in_shard(shard, 1)[0], 0, 1);
    let (old, new) = (kit.term(&id), kit.claim(shard).await);
    for batch in [stale_batch, stale_new] {
        let error = expect_unwritten(kit.journal().append(batch).await);
        assert_error!(error, JournalError::StaleEpoch { shard: at, stale, current }
            if (at, stale, current) == (shard, old, new));
    }
    kit.assert_numbered(&id, 1, 2).await;
    kit.append(&id, 2, 1).await;
    kit.assert_numbered(&id, 1, 3).await;
    let epochs: Vec<Term> =
        kit.read(&id, ReplayRange::ALL).await.iter().map(|record| record.epoch).collect();
    assert_eq!(epochs, [old, old, new], "a record keeps the epoch under which it was written");
}

/// Once a claim has returned, no write from an earlier epoch commits, even if it was in flight.
pub async fn a_claim_settles_what_came_before<P: Provider>(provider: &P) {
    let mut kit = Kit::open(provider).await;
    let id = entity("a");
    let pending: Vec<_> = (0..60).map(|n| kit.journal().append(kit.numbered(&id, n, 1))).collect();
    kit.claim(kit.shard(&id)).await;
    let settled = kit.head(&id).await.last_seq;
    let results = join_all(pending).await;
    let written = results.iter().filter(|result| result.is_ok()).count();
    assert_eq!(written as u64, settled.0, "a batch was written after the claim returned");
    assert!(results[..written].iter().all(Result::is_ok), "the written batches have a gap");
    kit.append(&id, settled.0, 1).await;
    kit.assert_numbered(&id, 1, settled.0 + 1).await;
}

/// A writer with a stale epoch cannot delete events.
pub async fn a_stale_epoch_cannot_delete<P: Provider>(provider: &P) {
    let mut kit = Kit::open(provider).await;
    let id = entity("a");
    kit.append(&id, 0, 3).await;
    let old = kit.term(&id);
    kit.claim(kit.shard(&id)).await;
    let error = expect_rejected(kit.journal().delete_to(&id, Seq(2), old).await);
    assert_error!(error, JournalError::StaleEpoch { .. });
    kit.assert_numbered(&id, 1, 3).await;
    kit.delete(&id, Seq(1)).await;
    kit.assert_numbered(&id, 2, 3).await;
}

/// Each claim of a shard returns a higher term than all earlier ones, even for concurrent claims.
pub async fn claims_give_growing_terms<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let claim = || kit.journal().claim(ShardId(0));
    let mut before = kit.term(&kit.entities_in_shard(ShardId(0), 1)[0]);
    assert!(before > Term(0), "a claim must not return term 0");
    for _ in 0..3 {
        let term = claim().await.expect("a claim");
        assert!(term > before, "{term} after {before}");
        before = term;
    }
    let mut terms: Vec<Term> =
        join_all((0..8).map(|_| claim())).await.into_iter().map(|t| t.expect("a claim")).collect();
    terms.sort_unstable();
    terms.dedup();
    assert_eq!(terms.len(), 8, "two claims returned the same term: {terms:?}");
    assert!(terms[0] > before);
}

/// Claiming one shard does not affect the writers of other shards.
pub async fn shards_are_claimed_apart<P: Provider>(provider: &P) {
    let mut kit = Kit::open(provider).await;
    let id = &kit.entities_in_shard(ShardId(1), 1)[0];
    kit.append(id, 0, 1).await;
    for _ in 0..3 {
        kit.claim(ShardId(0)).await;
    }
    kit.append(id, 1, 1).await;
    kit.delete(id, Seq(1)).await;
    kit.assert_numbered(id, 2, 2).await;
}

/// Shards are numbered from 0, so an id equal to or above the shard count is rejected.
pub async fn unknown_shard_is_rejected<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    for beyond in [kit.journal().shards(), u16::MAX] {
        let error = expect_rejected(kit.journal().claim(ShardId(beyond)).await);
        assert_error!(error, JournalError::UnknownShard { shard: ShardId(s), .. } if s == beyond);
        let mut tail = kit.journal().tail(ShardId(beyond), Position::ZERO);
        let first = futures_util::StreamExt::next(&mut tail).await.expect("an error");
        assert_error!(expect_rejected(first), JournalError::UnknownShard { .. });
        let error = expect_rejected(kit.journal().entities(ShardId(beyond), None, 1).await);
        assert_error!(error, JournalError::UnknownShard { .. });
    }
}

/// Writers of different entities do not interfere with each other.
pub async fn concurrent_appenders_on_many_entities<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let ids: Vec<_> = (0..32).map(|n| entity(&format!("many {n}"))).collect();
    let writers = ids.iter().map(|id| {
        let journal = kit.journal().clone();
        let batches: Vec<_> = (0..20).map(|n| kit.numbered(id, 2 * n, 2)).collect();
        tokio::spawn(async move {
            for batch in batches {
                journal.append(batch).await.expect("an append by the entity's only writer");
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("the writer runs");
    }
    for id in &ids {
        kit.assert_numbered(id, 1, 40).await;
    }
}

/// Among concurrent writers of one entity, exactly one wins each sequence number. All of them
/// eventually succeed, and each event is written once.
pub async fn concurrent_appenders_on_one_entity<P: Provider>(provider: &P) {
    const WRITERS: usize = 8;
    const EACH: usize = 15;
    let kit = Kit::open(provider).await;
    let id = entity("contended");
    let writers = (0..WRITERS).map(|writer| {
        let journal = kit.journal().clone();
        let mut batch = kit.batch(&id, 0, Vec::new());
        tokio::spawn(async move {
            for n in 0..EACH {
                batch.events = vec![NewEvent::new("contended", 1, format!("{writer} {n}"))];
                loop {
                    match journal.append(batch.clone()).await {
                        Ok(appended) => break batch.expected_seq = appended.last_seq,
                        Err(JournalError::WrongExpectedSeq { actual, .. }) => {
                            batch.expected_seq = actual;
                        }
                        Err(error) => panic!("writer {writer}: {error}"),
                    }
                }
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("the writer runs");
    }
    let records = kit.read(&id, ReplayRange::ALL).await;
    assert!(records.iter().map(|record| record.seq.0).eq(1..=(WRITERS * EACH) as u64));
    for writer in 0..WRITERS {
        let mark = format!("{writer} ");
        let own: Vec<_> =
            records.iter().filter(|r| r.event.payload.starts_with(mark.as_bytes())).collect();
        assert_eq!(own.len(), EACH, "events of writer {writer}");
        for (n, record) in own.iter().enumerate() {
            assert_eq!(record.event.payload, format!("{writer} {n}"), "out of order");
        }
    }
}

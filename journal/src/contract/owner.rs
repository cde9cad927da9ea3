//! Cases for ownership, confirmed reads and acknowledgement levels, as one node sees them.

use tokio::sync::oneshot;

use super::*;
use crate::journal::{Ack, AppendDone, Ownership};

/// Waits until the journal reports that this node owns a shard, and returns the leadership's term.
async fn leadership(journal: &dyn Journal, shard: ShardId) -> Term {
    let mut changes = journal.ownerships();
    loop {
        match changes.next().await.expect("a live stream") {
            (changed, Ownership::Mine { term }) if changed == shard => return term,
            _ => {}
        }
    }
}

/// A journal that accepts a shard's writes reports nothing that keeps its entities from running.
pub async fn the_owner_may_read_and_write<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let journal = kit.journal();
    for shard in (0..journal.shards()).map(ShardId) {
        let id = &kit.entities_in_shard(shard, 1)[0];
        assert_eq!(journal.shard_map().of(id), shard);
        leadership(&**journal, shard).await;
        kit.append(id, 0, 1).await;
        let barrier = journal.barrier(shard).await.expect("a barrier");
        journal.confirm(shard, kit.term(id)).await.expect("the epoch is current");
        journal.monotonic_read(id).await.expect("a monotonic read");
        journal.on_all_voters(shard).await.expect("the voters have the event");
        assert!(journal.has_replica(shard), "no replica of {shard}");
        assert!(journal.has_lease(shard), "no lease for {shard}");
        assert!(journal.shortage(shard).is_none(), "an idle journal applies backpressure");
        let later = kit.append(id, 1, 1).await.position;
        assert!(barrier < later, "the barrier {barrier} covers a later record");
    }
    assert!(journal.stopped().now_or_never().is_none(), "a running journal has stopped");
}

/// If a shard's owner can change, an earlier epoch is not confirmed, so its owner serves no reads.
pub async fn a_stale_epoch_is_not_confirmed<P: Provider>(provider: &P) {
    let mut kit = Kit::open(provider).await;
    let shard = ShardId(1);
    let stale = kit.claim(shard).await;
    kit.claim(shard).await;
    let confirmed = kit.journal().confirm(shard, stale).await;
    if confirmed.is_ok() && leadership(&**kit.journal(), shard).await == Term(0) {
        return;
    }
    assert_error!(confirmed, Err(JournalError::StaleEpoch { .. }));
    assert!(!kit.journal().is_confirmed(shard, stale), "a stale epoch counts as confirmed");
}

/// With early elections, an earlier epoch has no grace and a new owner's overlap runs out.
pub async fn the_previous_owner_gives_way<P: Provider>(provider: &P) {
    let mut kit = Kit::open(provider).await;
    kit.journal().enable_early_elections();
    let shard = ShardId(1);
    let stale = kit.claim(shard).await;
    kit.claim(shard).await;
    assert_eq!(kit.journal().grace(shard, stale), Duration::ZERO, "the grace of an ended epoch");
    tokio::time::sleep(kit.journal().overlap(shard)).await;
    assert_eq!(kit.journal().overlap(shard), Duration::ZERO, "the overlap does not run out");
}

/// Batches are committed in call order at every acknowledgement level, and by `submit_early`.
pub async fn every_ack_level_commits<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let id = entity("a");
    let mut results = Vec::new();
    for (ack, seq) in [Some(Ack::Leader), None, Some(Ack::All)].into_iter().zip(0..) {
        let (sender, result) = oneshot::channel();
        let done: AppendDone = Box::new(move |result| drop(sender.send(result)));
        let batch = kit.numbered(&id, seq, 1);
        match ack {
            Some(ack) => kit.journal().submit_with(batch, ack, done),
            None => kit.journal().submit_early(batch, Box::new(|| ()), done),
        }
        results.push(result);
    }
    for (result, seq) in results.into_iter().zip(1..) {
        assert_eq!(result.await.expect("a result").expect("an append").last_seq, Seq(seq));
    }
    kit.assert_numbered(&id, 1, 3).await;
}

//! The case for the search for requests.

use super::*;
use crate::{Request, RequestId, RequestSearch};

/// A search finds each of an entity's requests with its reply, whether or not the id is bound. It
/// finds none of another entity, outside its ranges, or among deleted events. Maintenance and
/// reopening change none of this.
pub async fn requests_are_found<P: Provider>(provider: &P) {
    let mut kit = Kit::open(provider).await;
    let entities = kit.entities_in_shard(ShardId(1), 2);
    let id = |n: u64| RequestId::new(&format!("{n:0width$}", width = n as usize)).expect("valid");
    let request = |n: u64| {
        let id = if n.is_multiple_of(3) { id(n) } else { id(n).bind(&format!("{n:032}")) };
        Request { id, reply: vec![n as u8].into() }
    };
    for (entity, count) in entities.iter().zip([100, 120]) {
        for n in 1..=count {
            let (request, timestamp) = (Some(request(n)), Timestamp(n));
            let batch = AppendBatch { request, timestamp, ..kit.numbered(entity, 2 * n - 2, 2) };
            kit.journal().append(batch).await.expect("an append");
        }
    }
    let entity = &entities[0];
    kit.delete(entity, Seq(10)).await;
    for round in 0..3 {
        // A later search may begin before the earlier ones.
        for (from, to, since, expected) in
            [(60, 80, 0, 30..=40), (2, 200, 90, 90..=100), (2, 200, 0, 6..=100)]
        {
            let fingerprints = (1..=120).map(|n| id(n).fingerprint(entity)).collect();
            let (from, to, since) = (Seq(from), Seq(to), Timestamp(since));
            let search = RequestSearch { entity: entity.clone(), fingerprints, from, to, since };
            let mut found = kit.journal().find_requests(search).await.expect("a search");
            found.sort_by_key(|record| record.seq);
            let stored = |it: Request| (it.id.stored().to_owned(), it.reply);
            let found =
                Vec::from_iter(found.into_iter().map(|it| (it.seq, it.request.map(stored))));
            let expected = expected.map(|n| (Seq(2 * n), Some(stored(request(n)))));
            assert_eq!(found, Vec::from_iter(expected));
        }
        match round {
            1 if P::PERSISTS => kit.reopen().await,
            _ => kit.maintain().await,
        }
    }
}

//! Cases for filtered reads and backlogs, which must agree with the tail.

use xxhash_rust::xxh3::xxh3_64;

use super::*;

const SHARD: ShardId = ShardId(1);
const KINDS: [&str; 3] = ["order", "payment", "rare"];
const TAGS: [&str; 4] = ["eu", "big", "vip", "absent"];
const NAMES: [&str; 3] = ["noted", "closed", "duractor.deleted"];

/// A reproducible sequence of choices.
struct Choices(u64);

impl Choices {
    fn below(&mut self, limit: usize) -> usize {
        self.0 += 1;
        (xxh3_64(&self.0.to_le_bytes()) % limit as u64) as usize
    }

    /// Returns a number below `limit`, of which small ones are the most likely.
    fn skewed(&mut self, limit: usize) -> usize {
        self.below(limit).min(self.below(limit)).min(self.below(limit))
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn some(&mut self, texts: &[&str]) -> Vec<String> {
        (0..self.skewed(4)).map(|_| texts[self.below(texts.len())].to_owned()).collect()
    }

    fn event(&mut self) -> NewEvent {
        let tags = self.some(&TAGS[..3]);
        NewEvent { tags, ..NewEvent::new(NAMES[self.skewed(NAMES.len())], 1, &b"payload"[..]) }
    }

    fn filter(&mut self, ids: &[EntityId], now: u64) -> Filter {
        let id = &ids[self.below(ids.len())];
        let since = self.below(now as usize) as u64;
        Filter {
            kinds: self.some(&KINDS),
            tags: self.some(&TAGS),
            entity: self.one_in(8).then(|| id.clone()),
            key: self.one_in(8).then(|| id.local_key().to_owned()),
            key_prefix: if self.one_in(8) { "1".to_owned() } else { String::new() },
            tenant: match self.below(8) {
                0 => TenantFilter::Default,
                1 => TenantFilter::Named("acme".to_owned()),
                _ => TenantFilter::All,
            },
            since: self.one_in(3).then_some(Timestamp(since)),
            until: self.one_in(3).then(|| Timestamp(since + self.below(60) as u64)),
            always: if self.one_in(3) { self.some(&NAMES[1..]) } else { Vec::new() },
        }
    }
}

/// Returns entities of the shard, of several kinds and tenants.
fn entities<P: Provider>(kit: &Kit<'_, P>, choices: &mut Choices) -> Vec<EntityId> {
    let entity = |n: u32| {
        let (kind, key) = (KINDS[choices.skewed(KINDS.len())], n.to_string());
        let id = match choices.one_in(3) {
            true => EntityId::in_tenant("acme", kind, &key),
            false => EntityId::new(kind, &key),
        };
        id.expect("a valid id")
    };
    (0..).map(entity).filter(|id| kit.shard(id) == SHARD).take(20).collect()
}

/// Reads the pages that follow `after` until they reach `end`.
async fn read(pages: &mut Pages, mut after: Position, end: Position) -> Vec<EventRecord> {
    let mut records = Vec::new();
    while after < end {
        let page = pages.next().await.expect("a live stream").expect("a readable page");
        assert!(page.through > after, "a page through {} follows {after}", page.through);
        let is_within = |it: &EventRecord| after < it.position && it.position <= page.through;
        assert!(page.records.iter().all(is_within), "a record is outside of its page");
        after = page.through;
        records.extend(page.records);
    }
    records
}

async fn end<P: Provider>(kit: &Kit<'_, P>) -> Position {
    kit.journal().end(SHARD).await.expect("queries need `Journal::end`")
}

/// Compares random filters with the tail, whose last record is at `last`.
async fn compare<P: Provider>(
    kit: &Kit<'_, P>,
    choices: &mut Choices,
    (ids, now): (&[EntityId], u64),
    last: Position,
) {
    let (mut tail, mut all) = (kit.tail(SHARD, Position::ZERO), Vec::new());
    while tail.position() < last {
        all.push(tail.next().await.expect("a live tail"));
    }
    let end = end(kit).await;
    assert!(end >= last, "the end {end} is before {last}");
    for _ in 0..15 {
        let filter = choices.filter(ids, now);
        let after = all.get(choices.below(2 * all.len())).map_or(Position::ZERO, |it| it.position);
        let is_wanted = |it: &&EventRecord| it.position > after && filter.matches(it);
        let expected: Vec<_> = all.iter().filter(is_wanted).cloned().collect();
        let mut pages = kit.journal().follow(SHARD, filter.clone(), after);
        let found = read(&mut pages, after, end).await;
        assert_eq!(found, expected, "{filter:?} after {after}");
        let backlog = kit.journal().backlog(SHARD, filter.clone(), after).await;
        let (events, oldest) = (expected.len() as u64, expected.first().map(|it| it.timestamp));
        assert_eq!(backlog.ok(), Some(Backlog { events, oldest }), "{filter:?} after {after}");
        let Filter { kinds, key, tenant, .. } = filter;
        let filter = Filter { kinds, key, tenant, ..Filter::default() };
        let mut listed = kit.journal().entities(SHARD, None, 99).await.expect("a list");
        listed.retain(|entity| filter.matches_entity(entity));
        let few = kit.journal().few_entities(SHARD, filter.clone()).await;
        assert!(few.as_ref().is_none_or(|few| *few == listed), "{filter:?} finds {few:?}");
    }
}

/// For any filter and start, `follow` returns the matching records of the tail, and a small backlog
/// counts them exactly. Any few entities are those of the full list. This holds with unordered timestamps, deletions, maintenance and restarts.
pub async fn follow_agrees_with_a_filtered_tail<P: Provider>(provider: &P) {
    let (mut kit, mut choices) = (Kit::open(provider).await, Choices(0));
    let ids = entities(&kit, &mut choices);
    let (mut heads, mut now) = (vec![0; ids.len()], 0);
    for round in 0..3 {
        let deleted = choices.skewed(ids.len());
        kit.delete(&ids[deleted], Seq(heads[deleted] / 2)).await;
        // Only its deletion remains of this entity.
        let emptied = (0..).filter_map(|n| EntityId::new(KINDS[0], &format!("{round}-{n}")).ok());
        let emptied = emptied.into_iter().find(|id| kit.shard(id) == SHARD).expect("an id");
        kit.append(&emptied, 0, 1).await;
        kit.delete(&emptied, Seq::MAX).await;
        let mut pending = Vec::new();
        for _ in 0..80 {
            let n = choices.skewed(ids.len());
            let events: Vec<_> = (0..=choices.skewed(6)).map(|_| choices.event()).collect();
            let batch = kit.batch(&ids[n], heads[n], events);
            heads[n] += batch.events.len() as u64;
            now += 1;
            let time = if choices.one_in(5) { choices.below(300) as u64 } else { now };
            pending.push(kit.journal().append(AppendBatch { timestamp: Timestamp(time), ..batch }));
        }
        let appended = join_all(pending).await.into_iter().map(|it| it.expect("an append"));
        let last = appended.map(|it| it.position).max().expect("a batch");
        if round == 2 && P::PERSISTS {
            kit.reopen().await;
        }
        compare(&kit, &mut choices, (&ids, now), last).await;
        if round < 2 {
            kit.maintain().await;
            compare(&kit, &mut choices, (&ids, now), last).await;
        }
    }
}

/// A reader that has caught up waits, advances past records that do not match, and returns one that
/// does.
pub async fn follow_advances_and_wakes_without_matches<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let id = &kit.entities_in_shard(SHARD, 1)[0];
    let filter = Filter { tags: vec!["vip".to_owned()], ..Filter::default() };
    let mut after = end(&kit).await;
    let mut pages = kit.journal().follow(SHARD, filter.clone(), after);
    for seq in 0..10 {
        assert!(pages.next().now_or_never().is_none(), "a page came before event {}", seq + 1);
        let mut batch = kit.numbered(id, seq, 1);
        batch.events[0].tags = if seq % 3 == 2 { filter.tags.clone() } else { Vec::new() };
        let written = kit.journal().append(batch).await.expect("an append").position;
        let end = end(&kit).await;
        let found = read(&mut pages, after, end).await;
        let expected = Vec::from_iter((seq % 3 == 2).then_some(written));
        assert_eq!(found.iter().map(|record| record.position).collect::<Vec<_>>(), expected);
        after = end;
    }
}

/// The end lies between the committed records and all later ones. A reader reaches it even if the
/// last commit is a claim, or the deletion of the last record.
pub async fn follow_reaches_the_end_without_further_writes<P: Provider>(provider: &P) {
    let mut kit = Kit::open(provider).await;
    let id = &kit.entities_in_shard(SHARD, 1)[0];
    for (seq, remaining) in [(0, 1), (1, 2), (2, 0)] {
        let before = end(&kit).await;
        let written = kit.append(id, seq, 1).await.position;
        assert!(before < written, "a record at {written} follows the end {before}");
        match seq {
            0 => assert!(written <= end(&kit).await, "the end is before {written}"),
            1 => _ = kit.claim(SHARD).await,
            _ => kit.delete(id, Seq::MAX).await,
        }
        let mut pages = kit.journal().follow(SHARD, Filter::default(), Position::ZERO);
        assert_eq!(read(&mut pages, Position::ZERO, end(&kit).await).await.len(), remaining);
    }
}

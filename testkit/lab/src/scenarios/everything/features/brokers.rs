//! A source that adds entries to the diaries, and a publisher of the entries of one kind.
//!
//! - Every history gets each record once and in order, because a restore or a promotion takes the
//!   source's position back with the diaries. The swarm's checks wait for that.
//! - The position never passes a record that is still in flight, which some are for seconds.
//! - Every entry is published, and the first copies are in order.

use duractor::{
    broker::{Message, Publisher, Record, Route, Source},
    entity,
    projection::ProjectionSpec,
};
use duractor_testkit::sim::SimBroker;

use super::super::{
    entities::{Add, Card, DIARIES, Kept, Trimmed},
    prelude::*,
};

/// The key of the records that take a while.
const SLOW: &str = "slow";

pub(crate) struct Brokers(pub(super) SimBroker, pub(super) Turnstile);

/// An entity that takes two seconds for a record, and then notes its partition and offset.
#[derive(Clone, Default)]
pub(super) struct Turnstile(Arc<Mutex<BTreeSet<(u32, u64)>>>);

#[derive(Event)]
pub(super) struct Passed;

#[entity(kind = "turnstile")]
impl Turnstile {
    fn apply(_: &mut (), _: &Passed) {}

    async fn delay() -> bool {
        wait(2_000).await;
        true
    }

    #[command]
    fn pass(&self, place: (u32, u64), #[lookup(delay)] _waited: bool) -> Effect<Self, ()> {
        self.0.lock().insert(place);
        Self::persist(Passed).no_reply()
    }
}

fn route(record: &Record) -> Result<Option<Route>, BoxError> {
    if record.key_text()? == SLOW {
        let place = (record.partition, record.offset);
        return Ok(Some(Route::to::<Turnstile, _>(SLOW, Pass { place })?));
    }
    let diary: usize = record.key_text()?.parse()?;
    let number = serde_json::from_slice(record.value.as_deref().unwrap_or_default())?;
    let (key, add) = ((diary % DIARIES).to_string(), Add(Entry::Consumed(number)));
    let route = match entities::kind_of(diary) {
        0 => Route::to::<Kept, _>(&key, add),
        1 => Route::to::<Trimmed, _>(&key, add),
        _ => Route::to::<Card, _>(&key, add),
    };
    Ok(Some(route?.tenant(&entities::tenant_of(diary))?))
}

impl Brokers {
    /// Keeps one slow record in flight, and compares the source's position with it.
    async fn check_positions(&self, swarm: &Swarm, mut client: Client<'_>) -> Checked {
        while client.pause(20).await {
            let (partition, offset) = self.0.send("in", SLOW, "");
            let has_passed = || self.1.0.lock().contains(&(partition, offset));
            while !has_passed() && !swarm.is_ending() {
                wait(250).await;
                let status = async |node: &Node| node.sources().status("in").await;
                let partitions =
                    swarm.primary().ask(status).await.into_iter().flat_map(|it| it.partitions);
                let mut own = partitions.filter(|it| it.partition == partition);
                if own.any(|it| it.position > offset) && !has_passed() {
                    return violated(format!(
                        "A: the source has passed offset {offset}, which is in flight"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns a diary's published entries without the repeated ones.
    fn published(&self, diary: usize) -> Vec<Entry> {
        let (key, mut seen) = (diary.to_string(), BTreeSet::new());
        let records = self.0.records("out").into_iter();
        let own = records.filter(|it| it.key.as_deref() == Some(key.as_bytes()));
        let first = own.filter(|it| seen.insert(it.header("ce_id").map(str::to_owned)));
        first.filter_map(|it| serde_json::from_slice(&it.value?).ok()).collect()
    }
}

impl Feature for Brokers {
    fn register(&self, world: &World, _: &Process, builder: NodeBuilder) -> NodeBuilder {
        let builder = builder.register(self.1.clone());
        if world.layout().is_scratch {
            return builder;
        }
        let publisher = Publisher::new(self.0.clone(), "out", |change| {
            let both = change.event().zip(entities::diary_of(&change.entity));
            let message =
                |(entry, diary): (_, usize)| Ok(Message::json(entry)?.key(diary.to_string()));
            both.map(message).transpose()
        });
        let publisher = ProjectionSpec::new("published", entities::query::<0>(), publisher);
        builder.source(Source::new(self.0.clone(), "in", route).readers(2)).project(publisher)
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let positions = self.check_positions(swarm, Client::new(swarm, Rng::new(rng.next_u64())));
        let records = async move {
            let mut client = Client::new(swarm, rng);
            self.0.set_fault_rate(0.05);
            while client.pause(2).await {
                let diary = client.diary(None);
                for _ in 0..=client.rng.below(3) {
                    let number = client.number();
                    self.0.send("in", &diary.to_string(), number.to_string());
                    swarm.state().records.entry(diary).or_default().push(number);
                }
                if client.rng.chance(0.1) {
                    self.0.send("in", "0", "not a number");
                }
            }
            self.0.set_fault_rate(0.0);
            Ok(())
        };
        Box::pin(async { futures_util::future::try_join(records, positions).await.map(drop) })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            let contents = swarm.contents();
            swarm.run.acted(Name::Brokers, contents.having(|it| matches!(it, Entry::Consumed(_))));
            // Copies of a deployment publish their own entries too.
            let is_alone = swarm.state().load == 0 && swarm.forks() == 0;
            let diaries = contents.diaries.iter().enumerate();
            for (diary, entries) in diaries.filter(|it| entities::kind_of(it.0) == 0) {
                let Some(entries) = entries else { continue };
                let all = async || {
                    let published = self.published(diary);
                    let missing = entries.iter().find(|entry| !published.contains(entry));
                    missing.map_or(Ok(published), |it| Err(format!("diary {diary} lacks {it:?}")))
                };
                let published = swarm.attended("the published entries", all).await?;
                if is_alone && !published.starts_with(entries) {
                    return violated(format!("A: diary {diary} was published as {published:?}"));
                }
            }
            Ok(())
        })
    }
}

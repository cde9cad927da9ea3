//! Deletions as projections see them.

use duractor::projection::Deletion;

use super::*;

/// An exactly-once read model of everything that it was told.
#[derive(Default)]
struct Model {
    told: Vec<String>,
    positions: BTreeMap<ShardId, Position>,
    has_failed: bool,
}

impl Model {
    fn advance(&mut self, shard: ShardId, after: Position, through: Position) {
        assert_eq!(self.positions.insert(shard, through).unwrap_or_default(), after);
    }
}

#[derive(Default, Clone)]
struct Unaware(Arc<Mutex<Model>>);

impl Projection for Unaware {
    const NAME: &'static str = "unaware";
    type Entity = Tally;

    async fn project(&self, chunk: Chunk<Added>, _: &Singleton) -> Result<(), BoxError> {
        let mut model = self.0.lock().unwrap();
        model.advance(chunk.shard, chunk.after, chunk.through);
        model.told.extend(chunk.events.iter().map(|it| format!("{} +{}", it.key, it.event.by)));
        Ok(())
    }

    async fn resume(&self, worker: &Singleton) -> Result<Resume, BoxError> {
        let at = self.0.lock().unwrap().positions.get(&worker.shard()).copied();
        Ok(Resume::After(at.unwrap_or_default()))
    }
}

#[derive(Default, Clone)]
struct Aware(Unaware);

impl Projection for Aware {
    const NAME: &'static str = "aware";
    type Entity = Tally;

    async fn project(&self, chunk: Chunk<Added>, worker: &Singleton) -> Result<(), BoxError> {
        self.0.project(chunk, worker).await
    }

    async fn deleted(&self, deletion: Deletion, _: &Singleton) -> Result<(), BoxError> {
        let mut model = self.0.0.lock().unwrap();
        if !std::mem::replace(&mut model.has_failed, true) {
            return Err("the read model is unavailable".into());
        }
        model.advance(deletion.shard, deletion.after, deletion.through);
        model.told.push(format!("{} deleted at {}", deletion.key, deletion.seq));
        Ok(())
    }

    async fn resume(&self, worker: &Singleton) -> Result<Resume, BoxError> {
        self.0.resume(worker).await
    }
}

#[tokio::test(start_paused = true)]
async fn projections_are_told_once_and_in_order_and_can_be_rebuilt() {
    let world = World::new();
    for is_rebuild in [false, true] {
        let (aware, unaware) = (Aware::default(), Unaware::default());
        let builder = world.builder().register(Tally::default()).projection(aware.clone());
        let node = builder.projection(unaware.clone()).start().await.unwrap();
        if !is_rebuild {
            let a = tally(&node, "a");
            a.tell(Add(1)).unwrap();
            a.tell(Close(2)).unwrap();
            a.ask(Add(3)).await.unwrap();
            assert!(a.delete().await.unwrap());
        }
        sleep(MINUTE).await;
        let told = ["a +1", "a +2", "a deleted at 3", "a +3", "a deleted at 5"];
        assert_eq!(aware.0.0.lock().unwrap().told, told);
        assert_eq!(unaware.0.lock().unwrap().told, ["a +1", "a +2", "a +3"]);
        node.kill().await;
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_entity_is_found_and_erased() {
    let world = World::new();
    let builder = world.builder().register(Tally::default());
    let node = builder.projection(Unaware::default()).start().await.unwrap();
    let acme = node.tenant(Tenant::new("acme").unwrap());
    acme.entity::<Tally>("other").unwrap().ask(Close(1)).await.unwrap();
    tally(&node, "open").ask(Add(1)).await.unwrap();
    tally(&node, "closed").ask(Close(1)).await.unwrap();
    assert_eq!(keys::<Tally>(&node).await, ["open"]);

    let mut found = node.stored_keys(Tally::KIND, None, 1).await.unwrap();
    found.extend(node.stored_keys(Tally::KIND, Some(&found[0]), 9).await.unwrap());
    found.sort();
    assert_eq!(found, ["closed", "open"]);
    for key in found {
        tally(&node, &key).erase().await.unwrap();
    }
    assert_eq!(node.stored_keys(Tally::KIND, None, 9).await.unwrap(), [""; 0]);
    assert_eq!(acme.stored_keys(Tally::KIND, None, 9).await.unwrap(), ["other"]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn readers_of_a_reused_key_get_nothing_of_the_earlier_entity() {
    use duractor::query::QueryError;

    let world = World::new();
    let builder = world.builder().register(Tally::default());
    let node = builder.projection(Unaware::default()).start().await.unwrap();
    let a = tally(&node, "a");
    a.ask(Add(1)).await.unwrap();
    a.ask(Close(2)).await.unwrap();
    a.ask(Add(7)).await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(world.journal.head(a.id()).await.unwrap().deleted_to, Seq::ZERO);
    for has_snapshot in [true, false] {
        if !has_snapshot {
            world.snapshots.purge(Box::new(|_: &EntityId, _| false)).await.unwrap();
        }
        for history in [a.history(Seq(1), 9).await, a.local_history(Seq(1), 9).await] {
            assert_eq!(Vec::from_iter(history.unwrap().iter().map(|it| it.event.by)), [7]);
        }
        let watched: Vec<_> = a.watch().take(2).map_ok(|it| it.seq).try_collect().await.unwrap();
        assert_eq!(watched, [Seq(3), Seq(4)], "the deletion, and the new entity's event");
        let resumed = a.watch().after(Seq(1)).started().await;
        assert!(matches!(resumed, Err(QueryError::MissedEvents { deleted_to: Seq(2), .. })));
        a.watch().after(Seq(2)).started().await.map(drop).unwrap();
        let past = a.state_as_of(Seq(2)).await;
        assert!(matches!(past, Err(QueryError::EventsDeleted { deleted_to: Seq(2), .. })));
        assert!(a.state_as_of(Seq(3)).await.unwrap().is_deleted);
    }
    finish(node).await;
}

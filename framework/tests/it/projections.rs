//! Tests of projections: which events they receive, where they resume, and which configurations are
//! rejected.

use crate::common::*;

/// Delays that are shorter and longer, respectively, than a worker waits before persisting its
/// cursor.
const SHORT_DELAY: Duration = millis(50);
const LONG_DELAY: Duration = secs(2);

#[derive(Default)]
struct Model {
    /// The entity keys and amounts received.
    seen: Vec<(String, i64)>,
    /// The cursors, if the read model stores them itself.
    positions: Option<BTreeMap<ShardId, Position>>,
    /// Fails once on receiving this amount.
    fails_at: Option<i64>,
    /// Whether that failure is a panic.
    panics: bool,
    chunks: usize,
}

#[derive(Default, Clone)]
struct Added(Arc<Mutex<Model>>);

impl Added {
    fn with_positions() -> Self {
        let added = Self::default();
        added.model().positions = Some(BTreeMap::new());
        added
    }

    fn model(&self) -> MutexGuard<'_, Model> {
        self.0.lock().unwrap()
    }

    fn of(&self, key: &str) -> Vec<i64> {
        self.model().seen.iter().filter(|(of, _)| of == key).map(|(_, by)| *by).collect()
    }

    async fn start(&self, world: &World) -> Node {
        world.builder().register(Account::default()).projection(self.clone()).start().await.unwrap()
    }
}

impl Projection for Added {
    const NAME: &'static str = "added";
    type Entity = Account;

    async fn project(&self, chunk: Chunk<Moved>, worker: &Singleton) -> Result<(), BoxError> {
        let mut model = self.model();
        let mut seen = Vec::new();
        for one in chunk.events {
            let Moved::Added { by } = one.event else { continue };
            if model.fails_at.take_if(|at| *at == by).is_some() {
                let panics = model.panics;
                drop(model);
                assert!(!panics, "injected panic");
                return Err("the read model is unavailable".into());
            }
            seen.push((one.key, by));
        }
        if let Some(positions) = &mut model.positions {
            let stored = positions.entry(worker.shard()).or_default();
            if *stored != chunk.after {
                return Err("these events do not follow the stored position".into());
            }
            *stored = chunk.through;
        }
        model.seen.extend(seen);
        model.chunks += 1;
        Ok(())
    }

    async fn resume(&self, worker: &Singleton) -> Result<Resume, BoxError> {
        Ok(self.model().positions.as_ref().map_or(Resume::Recorded, |positions| {
            Resume::After(positions.get(&worker.shard()).copied().unwrap_or_default())
        }))
    }
}

async fn add(node: &Node, key: &str, by: i64) {
    account(node, key).ask(Add { by }).await.unwrap();
    sleep(SHORT_DELAY).await;
}

#[tokio::test(start_paused = true)]
async fn projection_receives_all_events_of_its_kind_in_order() {
    let (world, added) = (World::new(), Added::default());
    let keys = ["a", "b", "c", "d", "e"];
    let before = world.start().await;
    for key in keys {
        account(&before, key).ask(AddMany { each: vec![1, 2] }).await.unwrap().unwrap();
    }
    before.kill().await;
    world.write("other", "a", NewEvent::new("unknown", 1, "?")).await;
    let node = added.start(&world).await;
    for key in keys {
        // The delivery is a framework event in the account's stream.
        account(&node, key).ask(DeliverWhen { key: "z".into() }).await.unwrap();
        add(&node, key, 3).await;
    }
    assert_eq!(keys.map(|key| added.of(key)), keys.map(|_| vec![1, 2, 3]));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn only_events_after_persisted_cursor_are_redelivered_after_crash() {
    for (added, seen) in
        [(Added::default(), &[1, 2, 2, 3][..]), (Added::with_positions(), &[1, 2, 3])]
    {
        let world = World::new();
        let node = added.start(&world).await;
        add(&node, "a", 1).await;
        sleep(LONG_DELAY).await;
        add(&node, "a", 2).await;
        node.kill().await;
        let node = added.start(&world).await;
        add(&node, "a", 3).await;
        assert_eq!(added.of("a"), seen);
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failed_chunk_is_retried_without_earlier_events() {
    for panics in [false, true] {
        let added = Added::default();
        *added.model() = Model { fails_at: Some(2), panics, ..Model::default() };
        let node = added.start(&World::new()).await;
        for by in [1, 2, 3] {
            add(&node, "a", by).await;
        }
        sleep(LONG_DELAY).await;
        assert_eq!((added.of("a"), added.model().fails_at), (vec![1, 2, 3], None));
        finish(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn emptied_read_model_is_rebuilt() {
    let added = Added::with_positions();
    let node = added.start(&World::new()).await;
    add(&node, "a", 1).await;
    sleep(30 * LONG_DELAY).await;
    assert_eq!(added.of("a"), [1]);
    *added.model() = Model { positions: Some(BTreeMap::new()), ..Model::default() };
    sleep(6 * LONG_DELAY).await;
    assert_eq!(added.of("a"), [1]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn projection_resumes_on_next_owner() {
    let (group, added) = (Group::new(), [Added::default(), Added::default()]);
    let views = [View::new(&group, 1), View::new(&group, 2)];
    let mut nodes = Vec::new();
    for (view, added) in views.iter().zip(&added) {
        let node = view.builder().register(Account::default()).projection(added.clone());
        nodes.push(node.start().await.unwrap());
    }
    for (leader, by) in [(0, 1), (1, 2), (0, 3)] {
        group.elect(Some(&views[leader]), &[&views[0], &views[1]]);
        sleep(SHORT_DELAY).await;
        add(&nodes[leader], "a", by).await;
        sleep(LONG_DELAY).await;
    }
    assert_eq!((added[0].of("a"), added[1].of("a")), (vec![1, 3], vec![2]));
    finish_all(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn projection_skips_other_kinds_and_becomes_idle() {
    let (world, added) = (World::new(), Added::default());
    for _ in 0..550 {
        world.write("other", "a", NewEvent::new("unknown", 1, "")).await;
    }
    let node = added.start(&world).await;
    sleep(30 * LONG_DELAY).await;
    assert_eq!(added.model().chunks, 1, "the cursor's own events do not trigger another chunk");
    node.kill().await;
    let node = added.start(&world).await;
    sleep(LONG_DELAY).await;
    assert_eq!(added.model().chunks, 1, "skipped events are not read again");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn undecodable_event_is_never_skipped() {
    let (world, added) = (World::new(), Added::with_positions());
    world.write("account", "a", NewEvent::new("OfANewerRelease", 1, "")).await;
    world.write("account", "a", NewEvent::new("Added", 1, vec![2])).await;
    let node = added.start(&world).await;
    sleep(30 * LONG_DELAY).await;
    assert_eq!(added.model().chunks, 0);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn misconfigured_projection_is_rejected() {
    let node = || World::new().builder().projection(Added::default());
    let alone = node().start().await.err();
    assert!(matches!(alone, Some(NodeError::ProjectionWithoutKind { kind: "account", .. })));
    let twice = node().register(Account::default()).projection(Added::default());
    assert!(matches!(twice.start().await.err(), Some(NodeError::DuplicateSingleton { .. })));
}

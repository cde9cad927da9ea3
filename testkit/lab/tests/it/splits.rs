//! Cursors, tokens, parked events and replay marks across a shard split. Few seeds of `everything`
//! reach these cases.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duractor::{
    EntitySettings, NodeBuilder,
    projection::{Batch, ConsistencyToken, FailurePolicy, ProjectionSpec, Sink, SinkError, Worker},
    query::EventQuery,
};
use duractor_journal::ShardId;
use duractor_lab::scenarios::bank::{Purse, Shift, Shifted};
use duractor_testkit::sim::{Sim, World};
use futures_util::{TryStreamExt, future::try_join_all};
use parking_lot::Mutex;

const NAME: &str = "transfers";
const PURSES: u64 = 16;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Long enough for an election, and for the cluster to record its level and a worker's progress.
const PAUSE: Duration = Duration::from_secs(3);

#[derive(Clone, Default)]
struct Model(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The transfers that have arrived without the mark of a replay.
    live: BTreeSet<u64>,
    rejects_all: bool,
    /// The version and the shard for which the model is unavailable.
    stuck: Option<(u32, ShardId)>,
    /// Whether starting nodes register the second version.
    is_upgraded: bool,
}

impl Sink<Shifted> for Model {
    async fn apply(&self, batch: Batch<Shifted>, worker: &Worker) -> Result<(), SinkError> {
        let mut state = self.0.lock();
        if state.stuck == Some((worker.version(), worker.shard())) {
            return Err(SinkError::unavailable("the model is down"));
        }
        if state.rejects_all && !batch.changes.is_empty() {
            return Err(SinkError::rejected("the event is poison"));
        }
        let live = batch.changes.iter().filter(|change| !change.is_replay);
        state.live.extend(live.filter_map(|change| Some(change.event()?.transfer)));
        Ok(())
    }
}

fn model(world: &World) -> Model {
    world.shared("model", Model::default)
}

fn query() -> EventQuery<Shifted> {
    EventQuery::of::<Purse>()
}

/// Runs a script on a cluster that has one shard.
fn run(nodes: u32, script: impl AsyncFn(World) + Sync) {
    let app = |node: NodeBuilder, world: &World| {
        let version = 1 + u32::from(model(world).0.lock().is_upgraded);
        let spec = ProjectionSpec::new(NAME, query(), model(world)).version(version);
        node.register(Purse { settings: EntitySettings::default() })
            .project(spec.on_failure(FailurePolicy::Park { attempts: 1 }))
    };
    Sim::new(app).nodes(nodes).shards(1).run(1, script).passed();
}

async fn split(world: &World, shard: u16) {
    world.advance(PAUSE).await;
    world.cluster(1).unwrap().split(ShardId(shard), "a test").await.unwrap();
}

/// Writes one event to each purse.
async fn write(world: &World) -> Vec<ConsistencyToken> {
    let (node, mut tokens) = (world.node(1).unwrap(), Vec::new());
    for transfer in 0..PURSES {
        let purse = node.entity::<Purse>(&transfer.to_string()).unwrap();
        tokens.push(purse.ask(Shift { transfer, by: 1 }).with_token().await.unwrap().1);
    }
    tokens
}

async fn until_all_are_live(world: &World) {
    let are_live = async || model(world).0.lock().live.len() as u64 == PURSES;
    world.until("all events are live", TIMEOUT, are_live).await;
}

#[test]
fn cursor_and_token_can_reach_a_node_before_the_split() {
    run(3, async |world: World| {
        world.advance(PAUSE).await;
        world.partition(&[1, 2], &[3]);
        split(&world, 0).await;
        let tokens = write(&world).await;
        let mut events = world.node(1).unwrap().events_of(query());
        while events.try_next().await.unwrap().is_some() {}

        assert_eq!(world.cluster(3).unwrap().shard_map().count(), 1);
        let behind = world.node(3).unwrap();
        let projections = behind.projections();
        let waits = try_join_all(tokens.iter().map(|it| projections.wait_for(NAME, it, TIMEOUT)));
        let rest = behind.events_of(query()).after(events.cursor()).try_collect::<Vec<_>>();
        let heal = async {
            world.advance(PAUSE).await;
            world.heal();
        };
        let (waited, rest, ()) = futures_util::future::join3(waits, rest, heal).await;
        waited.unwrap();
        assert_eq!(rest.unwrap().len(), 0);
    });
}

#[test]
fn parked_events_are_redelivered_after_splits_without_further_writes() {
    run(1, async |world: World| {
        for shard in [0, 1, 0] {
            split(&world, shard).await;
        }
        model(&world).0.lock().rejects_all = true;
        write(&world).await;
        let node = world.node(1).unwrap();
        let projections = node.projections();
        let are_parked = async || {
            projections.dead_letters(NAME, 100).await.is_ok_and(|it| it.len() as u64 == PURSES)
        };
        world.until("all events are parked", TIMEOUT, are_parked).await;
        world.advance(PAUSE).await;

        model(&world).0.lock().rejects_all = false;
        projections.retry(NAME, None).await.unwrap();
        until_all_are_live(&world).await;
    });
}

#[test]
fn events_that_a_new_shard_has_not_handled_are_live_in_the_next_version() {
    run(1, async |world: World| {
        let node = world.node(1).unwrap();
        node.projections().pause(NAME).await.unwrap();
        world.advance(PAUSE).await;
        write(&world).await;
        model(&world).0.lock().stuck = Some((1, ShardId(1)));
        split(&world, 0).await;
        node.projections().resume(NAME).await.unwrap();
        world.advance(PAUSE).await;
        let handled = model(&world).0.lock().live.len() as u64;
        assert!((1..PURSES).contains(&handled), "only the parent has progressed: {handled}");

        model(&world).0.lock().is_upgraded = true;
        world.shut_down(1).await;
        world.restart(1);
        until_all_are_live(&world).await;
    });
}

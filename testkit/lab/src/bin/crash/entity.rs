//! The entity target: the worker writes, and the parent retries and reads.

use duractor::prelude::*;
use futures_util::future::join_all;

use crate::{cli::Worker, commands::Commands, prelude::*};

/// Commands in flight per task.
const IN_FLIGHT: usize = 4;
/// Number of already acknowledged commands to resend to each entity.
const RESENDS: usize = 5;

/// A value was added.
#[derive(Event)]
struct Added {
    value: u64,
}

struct Register {
    settings: EntitySettings,
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    values: Vec<u64>,
}

#[entity(kind = "crash")]
impl Register {
    fn apply(state: &mut State, event: &Added) {
        state.values.push(event.value);
    }

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }

    /// Adds a value as `events` events. Replies with the resulting event count.
    #[command]
    fn add(value: u64, events: u64) -> Effect<Self, u64> {
        let events = (0..events).map(|_| Added { value }).collect();
        Self::persist_all(events).reply(|state| state.values.len() as u64)
    }

    /// Replies with all values, in order.
    #[command]
    fn values(state: &State) -> Vec<u64> {
        state.values.clone()
    }
}

async fn start(dir: &Path, dir_seed: u64) -> Result<Node> {
    let journal = LogJournal::open(log_config(dir, dir_seed), Env::production()).await?;
    let mut rng = Rng::new(dir_seed);
    let mut settings = EntitySettings::default()
        // More than one data directory ever receives, so every duplicate is recognized.
        .dedup_count(1_000_000)
        .delete_events(rng.chance(0.5));
    if rng.chance(0.8) {
        settings = settings.snapshot_every(50 + rng.below(200));
    }
    Ok(Node::builder(dir).journal(journal).register(Register { settings }).start().await?)
}

fn references(node: &Node) -> Result<Arc<[EntityRef<Register>]>> {
    (0..ENTITIES).map(|number| Ok(node.entity::<Register>(&number.to_string())?)).collect()
}

/// Sends a command with a request id derived from its value.
async fn ask(entity: EntityRef<Register>, add: Add) -> Result<u64> {
    let id = RequestId::new(&add.value.to_string())?;
    Ok(entity.ask(add).request_id(id).await?)
}

/// Sends commands until the process is killed.
pub(crate) async fn work(args: &Worker) -> Result {
    let node = start(&args.dir, args.folder_seed).await?;
    let entities = references(&node)?;
    let mut rng = Rng::new(args.seed);
    let mut tasks: JoinSet<Result> = JoinSet::new();
    for task in 0..(TASKS * IN_FLIGHT) as u64 {
        let (entities, mut rng, plant) = (entities.clone(), rng.fork(), args.plant);
        let first = u64::from(args.run) << 32 | task << 24;
        tasks.spawn(async move {
            for value in first.. {
                let (number, events) = (rng.index(ENTITIES), 1 + rng.below(3));
                Line::Asking { entity: number, value, events }.print()?;
                let plant = plant.filter(|_| rng.below(PLANT_EVERY) == 0);
                let entity = &entities[number];
                if plant == Some(Plant::Lose) {
                    Line::Replied { entity: number, value, reply: 1_000_000 }.print()?;
                    continue;
                }
                if plant == Some(Plant::Duplicate) {
                    entity.ask(Add { value, events }).await?;
                }
                let reply = ask(entity.clone(), Add { value, events }).await?;
                Line::Replied { entity: number, value, reply }.print()?;
            }
            Ok(())
        });
    }
    finish(tasks).await
}

/// Starts a node in `dir`, concurrently resends every command without a reply and some of the
/// others, and compares the entities with the model.
pub(crate) async fn verify(
    dir: &Path,
    dir_seed: u64,
    rng: &mut Rng,
    commands: &mut Commands,
    findings: &mut Findings,
) -> Result {
    let node = start(dir, dir_seed).await?;
    for (number, entity) in references(&node)?.iter().enumerate() {
        let (open, closed): (BTreeMap<_, _>, BTreeMap<_, _>) =
            commands.of(number).partition(|(_, command)| command.reply.is_none());
        let closed: Vec<_> = closed.into_iter().collect();
        let some = (0..RESENDS).filter_map(|_| rng.pick(&closed).copied());
        let mut again: Vec<_> = open.into_iter().chain(some).collect();
        // Duplicate some retries, so that they also arrive while the first is in flight.
        again.extend(again.clone().iter().filter(|_| rng.chance(0.3)));
        let asks = again.iter().map(|(value, command)| {
            ask(entity.clone(), Add { value: *value, events: command.events })
        });
        let replies = join_all(asks).await;
        for ((value, _), reply) in again.iter().zip(replies) {
            commands.record_reply(number, *value, reply?, findings);
        }
        commands.compare(number, &entity.ask(Values).await?, findings);
    }
    node.shutdown().await;
    Ok(())
}

//! An ordinary week: retries that are late or altered, a step of the clocks, and a bad release.
//!
//! One request id has one outcome, and accepted work takes effect once the release is fixed.

use std::{panic::resume_unwind, sync::atomic::Ordering::Relaxed};

use super::{
    super::{
        entities::{ASK_TIMEOUT, DIARIES, IMPORTED, SECRET},
        prelude::*,
    },
    restoring::ask_archiver,
};

const TILLS: u64 = 2;
const STEP_MS: i64 = 2 * 24 * 3_600_000;
/// How long a bad release runs in any deployment, and in one whose idle time costs little.
const BAD_RELEASE: [Duration; 2] = [Duration::from_secs(150), Duration::from_secs(2 * 3600)];

#[derive(Event)]
#[event(name = "rung")]
struct Rung(u64);

commands! {
    /// Is rejected if `picky` and the till has an odd count. Replies with the new count.
    struct Ring { number: u64, picky: bool } -> Result<usize, ()>;
    /// Delivers one `Fragile` with this number to the first till, and sets a reminder with the next.
    struct Promise(u64) -> ();
    struct Fragile(u64) -> ();
    struct Numbers -> Vec<u64>;
}

/// A kind that keeps its events, or one that deletes them.
struct Till<const DELETES: bool> {
    settings: EntitySettings,
    is_broken: Arc<AtomicBool>,
}

impl<const DELETES: bool> EventSourced for Till<DELETES> {
    const KIND: &'static str = if DELETES { "trimmed-till" } else { "till" };
    type State = Vec<u64>;
    type Event = Rung;
    type Commands = (Ring, Promise, Fragile, Numbers);

    fn apply(numbers: &mut Vec<u64>, Rung(number): &Rung) {
        numbers.push(*number);
    }

    fn settings(&self) -> EntitySettings {
        self.settings.clone().delete_events(DELETES).dedup_count(2)
    }
}

impl<const DELETES: bool> Handle<Ring> for Till<DELETES> {
    fn handle(&self, all: &Vec<u64>, ring: Ring, _: &Context) -> Effect<Self, Result<usize, ()>> {
        if ring.picky && all.len() % 2 == 1 {
            return Effect::reply(Err(()));
        }
        Self::persist(Rung(ring.number)).reply(|all| Ok(all.len()))
    }
}

impl<const DELETES: bool> Handle<Promise> for Till<DELETES> {
    fn handle(&self, _: &Vec<u64>, Promise(number): Promise, _: &Context) -> Effect<Self, ()> {
        let effect = Effect::nothing().deliver::<Till<false>, _>("0", Fragile(number));
        effect.remind_after("later", Duration::from_secs(1), Fragile(number + 1)).no_reply()
    }
}

impl<const DELETES: bool> Handle<Fragile> for Till<DELETES> {
    fn handle(&self, _: &Vec<u64>, Fragile(number): Fragile, _: &Context) -> Effect<Self, ()> {
        if self.is_broken.load(Relaxed) {
            // Unlike `panic!`, this is not reported as a bug of the simulated program.
            resume_unwind(Box::new("a bad release"));
        }
        Self::persist(Rung(number)).no_reply()
    }
}

impl<const DELETES: bool> Handle<Numbers> for Till<DELETES> {
    fn handle(&self, all: &Vec<u64>, _: Numbers, _: &Context) -> Effect<Self, Vec<u64>> {
        Effect::reply(all.clone())
    }
}

/// Sends a command to the till that a number selects.
async fn ask<C: Command>(
    node: &Node,
    till: u64,
    command: C,
    id: Option<u64>,
) -> Result<C::Reply, AskError>
where
    Till<false>: Handle<C>,
    Till<true>: Handle<C>,
{
    macro_rules! ask {
        ($deletes:literal) => {{
            let ask = node.entity::<Till<$deletes>>("0")?.ask(command).timeout(ASK_TIMEOUT);
            match id.and_then(|id| RequestId::new(&id.to_string()).ok()) {
                Some(id) => ask.request_id(id).await,
                None => ask.await,
            }
        }};
    }
    if till.is_multiple_of(TILLS) { ask!(false) } else { ask!(true) }
}

/// Sends the request with this number, or another one with its id. `None` means that it is refused.
async fn ring(
    node: &Node,
    number: u64,
    is_altered: bool,
) -> Result<Option<Result<usize, ()>>, AskError> {
    let picky = mix(number).is_multiple_of(3) != is_altered;
    unless_refused(ask(node, number, Ring { number, picky }, Some(number)).await)
}

fn unless_refused<T>(result: Result<T, AskError>) -> Result<Option<T>, AskError> {
    match result {
        Err(AskError::RequestIdReused(_)) => Ok(None),
        result => result.map(Some),
    }
}

async fn numbers(world: &World) -> Checked<Vec<u64>> {
    let mut all = Vec::new();
    for till in 0..TILLS {
        all.extend(
            world.retry("read a till", async |node| ask(node, till, Numbers, None).await).await?,
        );
    }
    Ok(all)
}

#[derive(Default)]
pub(crate) struct Requests {
    is_broken: Arc<AtomicBool>,
    sent: Mutex<Vec<u64>>,
}

impl Feature for Requests {
    fn register(&self, world: &World, _: &Process, builder: NodeBuilder) -> NodeBuilder {
        let (settings, is_broken) = (world.run.plan.settings(), &self.is_broken);
        builder
            .register(Till::<false> { settings: settings.clone(), is_broken: is_broken.clone() })
            .register(Till::<true> { settings, is_broken: is_broken.clone() })
    }

    /// Sends new requests and old ones, from any earlier load or history.
    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let mut client = Client::new(swarm, rng);
            while client.pause(1).await {
                let (world, count) = (swarm.primary(), self.sent.lock().len());
                let is_late = count > 0 && client.rng.chance(0.4);
                if !is_late {
                    self.sent.lock().push(client.number());
                }
                let number =
                    self.sent.lock()[if is_late { client.rng.index(count) } else { count }];
                let is_altered = is_late && client.rng.chance(0.3);
                let send = async |node: &Node| ring(node, number, is_altered).await;
                let outcome = world.ask_on(world.any_node(&mut client.rng), send).await;
                world
                    .log_step(u64::from(outcome.is_ok()), || format!("ring {number}: {outcome:?}"));
            }
            Ok(())
        })
    }

    fn drill<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            retry_late(swarm, &mut rng).await?;
            if rng.chance(0.15) {
                self.run_bad_release(swarm, &mut rng).await?;
            }
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let world = swarm.primary();
            let mut seen = BTreeSet::new();
            if let Some(number) = numbers(&world).await?.into_iter().find(|it| !seen.insert(*it)) {
                return violated(format!("A: request {number} has taken effect twice"));
            }
            // A diary's first request has been through everything that has happened to it since.
            let diary = rng.index(swarm.diaries());
            let first = Entry::Wrote(SECRET + diary as u64);
            let has_first = swarm.contents().having(|entry| entry == first);
            if diary % DIARIES == IMPORTED
                || swarm.state().erasing.contains(&diary)
                || has_first.is_empty()
            {
                return Ok(());
            }
            for (entry, expected) in [(first, Some(())), (Entry::Wrote(0), None)] {
                let id = || RequestId::new("first").ok();
                let add = async |node: &Node| {
                    unless_refused(entities::add(node, diary, entry, id()).await)
                };
                let outcome = world.retry("a late retry", add).await?;
                if outcome != expected {
                    return violated(format!(
                        "A: a late {entry:?} to diary {diary} got {outcome:?}"
                    ));
                }
            }
            swarm.run.acted(Name::Requests, has_first);
            Ok(())
        })
    }
}

/// Repeats some requests while all clocks are two days ahead, and again after a restart.
async fn retry_late(swarm: &Swarm, rng: &mut Rng) -> Checked {
    let (world, client) = (swarm.primary(), Client::new(swarm, rng.fork()));
    let send = async |number, is_altered| {
        world.retry("a request", async |node| ring(node, number, is_altered).await).await
    };
    let mut outcomes = Vec::new();
    for number in [(); 8].map(|()| client.number()) {
        outcomes.push((number, send(number, false).await?));
    }
    let repeat = async || {
        for (number, first) in &outcomes {
            let again = [send(*number, false).await?, send(*number, true).await?];
            if again != [*first, None] {
                return violated(format!("A: request {number} got {first:?}, and then {again:?}"));
            }
        }
        Ok(())
    };
    let set_skew = |ms| world.ids().into_iter().for_each(|id| world.set_skew(id, ms));
    let steps = swarm.run.injects(Fault::ClockStep, 0.5, rng);
    if steps {
        set_skew(STEP_MS);
        // A write takes a snapshot, which would make an early expiry permanent.
        send(client.number(), false).await?;
        repeat().await?;
        wait(1_000).await;
        set_skew(0);
    }
    if rng.chance(0.3) {
        world.reboot().await?;
    }
    repeat().await?;
    if steps && world.bucket().is_some() {
        let is_true = async || {
            let status = ask_archiver(&world, async |it| it.status().await).await?;
            let limit = Timestamp(swarm.run.now().0 + 60_000);
            if status.now < limit { Ok(()) } else { Err(format!("{status:?}")) }
        };
        world.eventually("restore points with true times", is_true).await?;
    }
    Ok(())
}

impl Requests {
    async fn run_bad_release(&self, swarm: &Swarm, rng: &mut Rng) -> Checked {
        let (world, client) = (swarm.primary(), Client::new(swarm, rng.fork()));
        let polls = [Name::Sites, Name::Backups, Name::Postgres, Name::Brokers, Name::Tier];
        let is_busy = swarm.has(Name::Schedules) || polls.iter().any(|name| swarm.has(*name));
        let is_cheap = world.is_standalone() && !is_busy;
        let promised = [(); 2].map(|()| client.number());
        self.is_broken.store(true, Relaxed);
        let promise =
            async |node: &Node| ask(node, 1, Promise(promised[0]), Some(promised[0])).await;
        world.retry("a promise", promise).await?;
        sleep(BAD_RELEASE[usize::from(is_cheap)]).await;
        world.count(if is_cheap { "bad_releases_of_hours" } else { "bad_releases" });
        world.halt();
        self.is_broken.store(false, Relaxed);
        world.resume().await?;
        let is_kept = async || {
            let all = numbers(&world).await.map_err(|Violation(what)| what)?;
            let lost = promised.iter().find(|number| !all.contains(number));
            lost.map_or(Ok(()), |number| Err(format!("work {number} has not taken effect")))
        };
        world.eventually("the work of a bad release", is_kept).await
    }
}

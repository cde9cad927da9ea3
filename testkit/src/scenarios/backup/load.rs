//! The clients, and their record of when each write was requested and acknowledged.

use super::{
    entities::{self, ASK_TIMEOUT, DIARIES, ERASED, Entry, PURSES},
    world::World,
};
use crate::scenarios::{
    bank::{Book, Parts, Purse, Shift},
    deployment::Deployment,
    prelude::*,
};

const CLIENTS: usize = 3;
/// The longest pause between two writes of a client.
const PAUSE_MS: u64 = 50;
/// The diaries that stay in use. Later full backups have the only snapshots of the others.
const HOT_DIARIES: usize = 4;
const COLD_AFTER: Duration = Duration::from_millis(800);

/// A write, by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Write {
    Transfer(u64),
    Entry(u64),
    /// The writes to the draft are numbered from 1, and each follows the previous one's reply.
    Draft(u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Timing {
    pub(super) began: Timestamp,
    pub(super) acked: Option<Timestamp>,
}

#[derive(Default)]
pub(super) struct Load {
    pub(super) book: Book,
    writes: Lock<BTreeMap<Write, Timing>>,
    is_ending: AtomicBool,
    /// Where the clients go after their next pause.
    redirected: Lock<Option<Arc<World>>>,
    slows_down: bool,
}

impl Load {
    /// Creates a load whose pauses grow, so that a standby with a rate limit catches up in the end.
    pub(super) fn slowing_down() -> Self {
        Self { slows_down: true, ..Self::default() }
    }

    pub(super) fn writes(&self) -> MutexGuard<'_, BTreeMap<Write, Timing>> {
        self.writes.lock()
    }

    /// Starts the clients, which run until [`end`](Self::end) is called.
    pub(super) fn start(self: &Arc<Self>, world: &Arc<World>, rng: &mut Rng) -> JoinSet<()> {
        let mut client = || Client { load: self.clone(), world: world.clone(), rng: rng.fork() };
        let mut clients = JoinSet::new();
        for _ in 0..CLIENTS {
            clients.spawn(client().write_anything());
        }
        clients.spawn(client().write_draft());
        if world.run.plan.erases {
            clients.spawn(client().write_and_erase());
        }
        clients
    }

    pub(super) fn end(&self) {
        self.is_ending.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::Relaxed)
    }

    pub(super) fn redirect(&self, to: Arc<World>) {
        *self.redirected.lock() = Some(to);
    }
}

struct Client {
    load: Arc<Load>,
    world: Arc<World>,
    rng: Rng,
}

impl Client {
    /// Pauses, and returns whether to continue.
    async fn pause(&mut self, most_ms: u64) -> bool {
        let factor = if self.load.slows_down {
            1 + self.world.run.recorder.elapsed().as_secs() / 2
        } else {
            1
        };
        sleep(Duration::from_millis(1 + self.rng.below(factor * most_ms))).await;
        if let Some(to) = &*self.load.redirected.lock() {
            self.world = to.clone();
        }
        !self.load.is_ending()
    }

    /// Attempts a write on a random node, and returns whether it was acknowledged.
    async fn attempt<F>(&mut self, write: Write, call: impl FnOnce(Arc<Node>) -> F + Send) -> bool
    where
        F: Future<Output = Result<(), BoxError>> + Send,
    {
        let (run, node) = (&self.world.run, self.world.any_node(&mut self.rng));
        let timing = Timing { began: run.now(), acked: None };
        let timing = *self.load.writes().entry(write).or_insert(timing);
        let outcome = self.world.on(node, call).await;
        self.world.log_step(u64::from(outcome.is_ok()), || format!("{write:?}: {outcome:?}"));
        if outcome.is_ok() {
            self.load.writes().insert(write, Timing { acked: Some(run.now()), ..timing });
            run.recorder.update(|report| report.acked += 1);
        }
        outcome.is_ok()
    }

    async fn write_anything(mut self) {
        let began = self.world.run.recorder.elapsed();
        while self.pause(PAUSE_MS).await {
            if self.rng.chance(0.3) {
                let (number, parts) = self.load.book.begin(PURSES, &mut self.rng);
                let call = move |node| transfer(node, number, parts);
                match self.attempt(Write::Transfer(number), call).await {
                    true => self.load.book.acked(number),
                    false => self.load.book.unknown(number),
                }
                continue;
            }
            let is_early = self.world.run.recorder.elapsed() - began < COLD_AFTER;
            let diaries = if is_early { DIARIES } else { HOT_DIARIES };
            let (number, diary) = (self.load.writes().len() as u64, self.rng.index(diaries));
            let entry = match entities::can_send(diary) {
                true => Entry::Sent(number, self.rng.index(diaries) as u32),
                false => Entry::Wrote(number),
            };
            let call =
                move |node: Arc<Node>| async move { Ok(entities::add(&node, diary, entry).await?) };
            self.attempt(Write::Entry(number), call).await;
        }
    }

    async fn write_draft(mut self) {
        let mut number = 1;
        while self.pause(4 * PAUSE_MS).await {
            let call = move |node: Arc<Node>| async move {
                Ok(entities::write_draft(&node, number).await?)
            };
            number += u64::from(self.attempt(Write::Draft(number), call).await);
        }
    }

    /// Writes to a diary for a while, and then erases it, if necessary after the load has ended.
    async fn write_and_erase(mut self) {
        for number in 0..self.rng.below(20) + 1 {
            let call = move |node: Arc<Node>| async move {
                entities::add(&node, ERASED, Entry::Wrote(number)).await
            };
            // Any outcome will do.
            let _ = self.world.on(self.world.any_node(&mut self.rng), call).await;
            self.pause(4 * PAUSE_MS).await;
        }
        let call = |node: Arc<Node>| async move { entities::erase(&node).await };
        while self.world.on(self.world.any_node(&mut self.rng), call).await.is_err() {
            self.pause(4 * PAUSE_MS).await;
        }
    }
}

async fn transfer(node: Arc<Node>, transfer: u64, parts: Parts) -> Result<(), BoxError> {
    let mut transaction = node.transaction().timeout(ASK_TIMEOUT);
    for (purse, by) in parts {
        transaction.ask(&node.entity::<Purse>(&purse.to_string())?, Shift { transfer, by });
    }
    transaction.run().await.map(drop).map_err(|error| error.to_string().into())
}

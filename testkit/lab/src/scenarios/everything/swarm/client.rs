//! A client, which records when each write was requested and acknowledged.

use super::{
    super::{
        entities::{self, DIARIES, Entry, IMPORTED, SECRET},
        history::{Request, Write},
    },
    Swarm,
    calls::RECOVERY,
    world::World,
};
use crate::scenarios::prelude::*;

/// The longest pause between two writes of a client.
const PAUSE_MS: u64 = 50;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The diaries of a tenant that stay in use. Later full backups have the only snapshots of the
/// others.
const HOT_DIARIES: usize = 4;
const COLD_AFTER: Duration = Duration::from_millis(800);

pub(crate) struct Client<'a> {
    swarm: &'a Swarm,
    pub(crate) rng: Rng,
    began: Instant,
}

impl<'a> Client<'a> {
    pub(crate) fn new(swarm: &'a Swarm, rng: Rng) -> Self {
        Self { swarm, rng, began: Instant::now() }
    }

    /// Pauses, and returns whether to continue. The pauses grow once the load has lasted its time,
    /// so that a standby with a rate limit catches up.
    pub(crate) async fn pause(&mut self, factor: u64) -> bool {
        let overtime_ms =
            (self.began.elapsed().as_millis() as u64).saturating_sub(self.swarm.load_ms());
        let most_ms = factor * (PAUSE_MS + overtime_ms / 8);
        let until = Instant::now() + Duration::from_millis(1 + self.rng.below(most_ms));
        while Instant::now() < until && !self.swarm.is_ending() {
            sleep((until - Instant::now()).min(RETRY_DELAY)).await;
        }
        !self.swarm.is_ending()
    }

    /// Picks a diary of the same tenant as `near`, or of any tenant.
    pub(crate) fn diary(&mut self, near: Option<usize>) -> usize {
        let keys = if self.began.elapsed() < COLD_AFTER { IMPORTED } else { HOT_DIARIES };
        let tenant = near.unwrap_or_else(|| self.rng.index(self.swarm.diaries())) / DIARIES;
        tenant * DIARIES + self.rng.index(keys)
    }

    /// Returns the number for a new entry.
    pub(crate) fn number(&self) -> u64 {
        self.swarm.number()
    }

    /// Attempts a write on a random node, and returns whether it was acknowledged.
    pub(crate) async fn attempt<E: ToString>(
        &mut self,
        write: Write,
        diary: Option<usize>,
        call: impl AsyncFnOnce(&Node) -> Result<(), E>,
    ) -> bool {
        let world = self.swarm.destination();
        let node = world.any_node(&mut self.rng);
        self.record(&world, &[write], diary, world.ask_on(node, call)).await
    }

    /// Awaits an attempt of one command's writes, and returns whether it was acknowledged.
    pub(crate) async fn record(
        &self,
        world: &Arc<World>,
        writes: &[Write],
        diary: Option<usize>,
        attempt: impl Future<Output = Result<(), String>>,
    ) -> bool {
        let (swarm, run) = (self.swarm, &self.swarm.run);
        let request = Request { diary, began: run.now(), acked: None };
        let begin = |write: &Write| *swarm.state().present.writes.entry(*write).or_insert(request);
        let requests: Vec<_> = writes.iter().map(begin).collect();
        *swarm.state().attempts.entry(world.number).or_default() += 1;
        let outcome = attempt.await;
        *swarm.state().attempts.entry(world.number).or_default() -= 1;
        let text = || format!("{writes:?} to {diary:?}: {outcome:?}");
        world.log_step(u64::from(outcome.is_ok()), text);
        if outcome.is_ok() {
            let acked = requests.into_iter().map(|it| Request { acked: Some(run.now()), ..it });
            swarm.state().present.writes.extend(writes.iter().copied().zip(acked));
            run.recorder.update(|report| report.acked += 1);
            world.acknowledged();
        } else {
            swarm.state().abandoned = Some(Instant::now());
        }
        outcome.is_ok()
    }

    /// Attempts to add a new entry to a diary.
    pub(crate) async fn add(&mut self, diary: usize, entry: impl Fn(u64) -> Entry) -> bool {
        let (swarm, number) = (self.swarm, self.number());
        let add = async |node: &Node| {
            let added = swarm.run.checked(entities::add(node, diary, entry(number), None)).await;
            sometimes!(matches!(added, Err(AskError::NodeBusy { .. })), "writes_shed");
            if added.as_ref().is_err_and(|error| error.commit_status() == CommitStatus::None) {
                swarm.state().rejected.insert(entry(number));
            }
            added
        };
        self.attempt(Write::Entry(number), Some(diary), add).await
    }

    /// Adds entries to a diary until one is acknowledged, unless the diary is erased.
    pub(crate) async fn insist(&mut self, diary: usize) -> Checked {
        let until = Instant::now() + RECOVERY;
        while !self.swarm.contents().is_erased(diary) && !self.add(diary, Entry::Wrote).await {
            if Instant::now() > until {
                return violated(format!("V: diary {diary} accepts no writes"));
            }
            sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Gives each diary its first entry.
    pub(crate) async fn write_secrets(mut self) -> Checked {
        for diary in 0..self.swarm.diaries() {
            let number = SECRET + diary as u64;
            let add = async |node: &Node| {
                entities::add(node, diary, Entry::Wrote(number), RequestId::new("first").ok()).await
            };
            let until = Instant::now() + RECOVERY;
            while !self.attempt(Write::Entry(number), Some(diary), &add).await {
                if Instant::now() > until {
                    return violated("V: a new deployment accepts no writes");
                }
                sleep(RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    /// Writes to the diaries until the load ends.
    pub(crate) async fn write_diaries(mut self) -> Checked {
        while self.pause(1).await {
            let diary = self.diary(None);
            self.add(diary, Entry::Wrote).await;
        }
        Ok(())
    }

    /// Adds entries that start other work until the load ends. `factor` scales the pauses.
    pub(crate) async fn start_work(mut self, factor: u64, entry: fn(u64) -> Entry) -> Checked {
        while self.pause(factor).await {
            let diary = entities::sender_near(self.diary(None));
            self.add(diary, entry).await;
        }
        Ok(())
    }

    /// Writes to the draft until the load ends, repeating each write until it is acknowledged.
    pub(crate) async fn write_draft(mut self) -> Checked {
        let swarm = self.swarm;
        let is_acked = |number| {
            let writes = &swarm.state().present.writes;
            writes.get(&Write::Draft(number)).is_some_and(|request| request.acked.is_some())
        };
        let mut number = 1;
        while self.pause(4).await {
            while is_acked(number) {
                number += 1;
            }
            let write = async |node: &Node| entities::write_draft(node, number).await;
            self.attempt(Write::Draft(number), None, write).await;
        }
        Ok(())
    }
}

//! The main workload: clients that send commands through any node, retry until the outcome is
//! known, and read accounts.

use super::{
    account::{Account, Apply, Look},
    world::World,
};
use crate::scenarios::prelude::*;

/// Maximum number of attempts per operation.
const MAX_ATTEMPTS: usize = 40;
/// Grace period beyond a command's own timeout.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The outcome of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AttemptOutcome {
    Done,
    Nothing,
    Unknown,
}

/// A client that runs until the load phase ends.
pub(crate) struct Client {
    world: Arc<World>,
    rng: Rng,
}

impl Client {
    pub(crate) fn new(world: &Arc<World>) -> Self {
        Self { rng: world.fork_rng(), world: world.clone() }
    }

    pub(crate) async fn run(mut self) {
        while !self.world.is_ending() {
            let account = self.rng.index(self.world.plan.accounts);
            match self.rng.below(100) {
                0..55 => {
                    let burst = if self.rng.chance(0.3) { 1 + self.rng.index(5) } else { 1 };
                    let ops = (0..burst).map(|_| Client::new(&self.world).apply(account));
                    join_all(ops).await;
                }
                55..70 => self.apply_once(account).await,
                _ => self.inspect(account).await,
            }
            self.world.pause(1, &mut self.rng).await;
        }
    }

    fn command(&mut self, account: usize) -> Apply {
        let op = self.world.notes().history.begin(account);
        Apply { op, padding: self.rng.below(self.world.plan.padding + 1) as u32 }
    }

    /// Retries an operation until its outcome is known. It must take effect only once.
    async fn apply(mut self, account: usize) {
        let command = self.command(account);
        for tries in 0..MAX_ATTEMPTS {
            let id = RequestId::new(&format!("op-{}", command.op)).ok();
            match self.try_once(account, &command, id).await {
                AttemptOutcome::Done => return,
                AttemptOutcome::Nothing => {}
                AttemptOutcome::Unknown => self.world.notes().history.unknown(command.op),
            }
            if self.world.is_ending() {
                return;
            }
            sleep(Duration::from_millis(3 + self.rng.below(5 * (1 + tries.min(8)) as u64))).await;
        }
    }

    /// Attempts an operation once, without a request id.
    async fn apply_once(&mut self, account: usize) {
        let command = self.command(account);
        if self.try_once(account, &command, None).await == AttemptOutcome::Unknown {
            self.world.notes().history.unknown(command.op);
        }
    }

    async fn try_once(
        &mut self,
        account: usize,
        command: &Apply,
        id: Option<RequestId>,
    ) -> AttemptOutcome {
        let Some((process, host)) = self.world.any_process(&mut self.rng) else {
            return AttemptOutcome::Nothing;
        };
        let Some(entity) = self.world.find::<Account>(&host, account) else {
            return AttemptOutcome::Nothing;
        };
        let mut ask = entity.ask(command.clone());
        if let Some(id) = id {
            ask = ask.request_id(id);
        }
        let time_limit = self.world.plan.settings.ask_timeout + GRACE_PERIOD;
        let (op, node) = (command.op, process.node);
        match self.world.call(&process, time_limit, ask.into_future()).await {
            Some(Ok(count)) => {
                self.world.log_step(30 ^ op << 8, || format!("op {op} at node {node}: {count}"));
                self.world.notes().history.acked(op, count);
                self.world.on_ack();
                AttemptOutcome::Done
            }
            Some(Err(error)) => {
                self.world.log_step(31 ^ op << 8, || format!("op {op} at node {node}: {error}"));
                failed(&self.world, &process, &error);
                match error.commit_status() {
                    CommitStatus::None => AttemptOutcome::Nothing,
                    CommitStatus::Unknown => AttemptOutcome::Unknown,
                }
            }
            None if process.is_dead() => AttemptOutcome::Unknown,
            None => {
                let what =
                    format!("a command at node {node} got no reply within its timeout plus 2 s");
                self.world.violated(what);
                AttemptOutcome::Unknown
            }
        }
    }

    async fn inspect(&mut self, account: usize) {
        let Some((process, host)) = self.world.any_process(&mut self.rng) else { return };
        let Some(entity) = self.world.find::<Account>(&host, account) else { return };
        let begun = self.world.tick();
        let time_limit = self.world.plan.settings.ask_timeout + GRACE_PERIOD;
        let looked = self.world.call(&process, time_limit, entity.ask(Look).into_future()).await;
        match looked {
            Some(Ok((count, digest))) => {
                let node = process.node;
                self.world.log_step(40 ^ count << 8, || {
                    format!("read of account {account} at node {node}: {count}")
                });
                self.world.notes().history.read(account, begun, count, digest);
            }
            Some(Err(error)) => failed(&self.world, &process, &error),
            None => {}
        }
    }
}

/// Records a violation if a live process returned an unexpected error.
pub(crate) fn failed(world: &World, process: &Process, error: &AskError) {
    if !process.is_dead() && !world.is_expected_error(error) {
        world.violated(format!("S: node {} returned an unexpected error: {error}", process.node));
    }
}

//! The transfer workload: transactions that move money between purses.
//!
//! Every atomic read of all purses, and the final state, must show that no money was lost or
//! created. Each acknowledged transfer appears once in all of its purses, and each rejected one in
//! none. No purse stays locked.

use duractor::TransactionError;

use super::{clients::failed, world::World};
use crate::scenarios::{
    bank::{Listing, Purse, Shift, Weigh},
    prelude::*,
};

/// Maximum number of attempts per transfer.
const MAX_ATTEMPTS: usize = 20;
/// Grace period beyond a transaction's own timeout.
const GRACE_PERIOD: Duration = Duration::from_secs(4);
/// Invariant V: time limit for a purse to be unlocked after all faults are healed.
const FREE_WITHIN: Duration = Duration::from_secs(15);

/// A client that makes transfers and reads until the load phase ends.
pub(crate) struct TransferWorkload {
    world: Arc<World>,
    rng: Rng,
}

impl TransferWorkload {
    pub(crate) fn new(world: &Arc<World>) -> Self {
        Self { rng: world.fork_rng(), world: world.clone() }
    }

    pub(crate) async fn run(mut self) {
        while !self.world.is_ending() {
            match self.rng.below(10) {
                0..5 => self.transfer(true).await,
                5..7 => self.transfer(false).await,
                _ => self.inspect().await,
            }
            self.world.pause(1, &mut self.rng).await;
        }
    }

    /// Makes a transfer. With a request id, it is retried until its outcome is known.
    async fn transfer(&mut self, named: bool) {
        let (number, parts) = self.world.book.begin(self.world.plan.purses, &mut self.rng);
        for _ in 0..if named { MAX_ATTEMPTS } else { 1 } {
            let id = RequestId::new(&format!("transfer-{number}")).ok().filter(|_| named);
            if self.try_once(number, &parts, id).await || self.world.is_ending() {
                return;
            }
            sleep(Duration::from_millis(3 + self.rng.below(40))).await;
        }
    }

    /// Attempts a transfer and returns whether its outcome is final.
    async fn try_once(
        &mut self,
        number: u64,
        parts: &[(usize, i64)],
        id: Option<RequestId>,
    ) -> bool {
        let Some((process, host)) = self.world.any_process(&mut self.rng) else { return false };
        let time_limit = Duration::from_millis(200 + self.rng.below(2_000));
        let mut transaction = host.transaction().timeout(time_limit);
        if let Some(id) = id {
            transaction = transaction.request_id(id);
        }
        for (purse, by) in parts {
            let Some(purse) = self.world.find::<Purse>(&host, format!("purse-{purse}")) else {
                return false;
            };
            transaction.ask(&purse, Shift { transfer: number, by: *by });
        }
        let node = process.node;
        let ran = self.world.call(&process, time_limit + GRACE_PERIOD, transaction.run()).await;
        let world = self.world.clone();
        match ran {
            Some(Ok(_)) => {
                world.log_step(60 ^ number << 8, || format!("transfer {number} at node {node}"));
                world.book.acked(number);
                world.on_ack();
                true
            }
            Some(Err(error)) => {
                world.log_step(61 ^ number << 8, || {
                    format!("transfer {number} at node {node}: {error}")
                });
                self.failed(&process, &error);
                if error.commit_status() == CommitStatus::Unknown {
                    world.book.unknown(number);
                }
                matches!(error, TransactionError::Vetoed(_))
            }
            None => {
                if !process.is_dead() {
                    let what = "a transaction got no reply within its timeout plus 4 s";
                    world.violated(format!("V: at node {node} {what}"));
                }
                world.book.unknown(number);
                false
            }
        }
    }

    fn failed(&self, process: &Process, error: &TransactionError) {
        match error {
            TransactionError::Failed { error, .. } | TransactionError::OutcomeUnknown { error } => {
                failed(&self.world, process, error);
            }
            TransactionError::Invalid { reason } => self.world.violated(format!("S: {reason}")),
            _ => {}
        }
    }

    /// Reads all purses in one transaction.
    async fn inspect(&mut self) {
        let Some((process, host)) = self.world.any_process(&mut self.rng) else { return };
        let time_limit = Duration::from_millis(200 + self.rng.below(1_000));
        let mut looks = host.transaction().timeout(time_limit);
        let mut tickets = Vec::new();
        for purse in 0..self.world.plan.purses {
            let Some(purse) = self.world.find::<Purse>(&host, format!("purse-{purse}")) else {
                return;
            };
            tickets.push(looks.ask(&purse, Weigh));
        }
        match self.world.call(&process, time_limit + GRACE_PERIOD, looks.run()).await {
            Some(Ok(done)) => {
                let changes: Result<Vec<i64>, _> =
                    tickets.iter().map(|ticket| done.reply(ticket)).collect();
                self.world.count("totals");
                match changes {
                    Ok(changes) if changes.iter().sum::<i64>() == 0 => {}
                    changes => self
                        .world
                        .violated(format!("L: a read observed a partial transfer: {changes:?}")),
                }
            }
            Some(Err(error)) => self.failed(&process, &error),
            None => {}
        }
    }
}

/// Reads all purses once they are unlocked, and compares them with the recorded transfers. Returns
/// the number of transfers checked.
pub(crate) async fn compare(world: &Arc<World>) -> Result<u64, String> {
    let mut rng = world.fork_rng();
    let until = Instant::now() + FREE_WITHIN;
    let mut purses = Vec::new();
    for purse in 0..world.plan.purses {
        let mut last = "no node is up".to_owned();
        let found = loop {
            if let Some((process, host)) = world.any_process(&mut rng)
                && let Some(entity) = world.find::<Purse>(&host, format!("purse-{purse}"))
            {
                let ask = entity.ask(Listing).timeout(Duration::from_secs(2)).into_future();
                match world.call(&process, GRACE_PERIOD, ask).await {
                    Some(Ok(found)) => break found,
                    Some(Err(error)) => last = error.to_string(),
                    None => {}
                }
            }
            if Instant::now() > until {
                return Err(format!("V: purse {purse} does not reply: {last}"));
            }
            sleep(Duration::from_millis(20)).await;
        };
        purses.push(found);
    }
    world.book.check(&purses)
}

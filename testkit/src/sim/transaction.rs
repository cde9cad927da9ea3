//! Atomic transactions over several entities of a simulated cluster.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duractor::{
    AskError, Command, Handle, Node, RequestId, TransactionError,
    storage::ShardId,
    testing::settings,
    transaction::{ReplyKey, Transaction, TransactionReplies},
};
use tokio::time::{Instant, sleep};

use super::{
    ask::{ATTEMPT_TIMEOUT, GRACE_PERIOD, RETRY_TIMEOUT, is_usage_error},
    excerpt::is_traced,
    world::World,
};
use crate::simulator::{machines::Site, rng::Rng};

/// A transaction under construction, passed to the closure of [`World::transaction`].
pub struct SimTransaction {
    world: World,
    node: Arc<Node>,
    transaction: Transaction,
    /// The shards of its entities.
    shards: BTreeSet<ShardId>,
    /// Whether all of its entities deduplicate requests.
    deduplicates: bool,
}

impl SimTransaction {
    /// Adds a command for an entity, and returns the key for retrieving its reply. A transaction
    /// can have one command per entity, and at most 64.
    ///
    /// # Panics
    ///
    /// Panics if the application has no such entity.
    pub fn ask<E: Handle<C>, C: Command>(&mut self, key: &str, command: C) -> ReplyKey<C> {
        self.world.entity::<E>(key).watch();
        match self.node.tenant(self.world.tenant.clone()).entity::<E>(key) {
            Ok(entity) => {
                self.shards.insert(entity.id().shard(self.world.inner.setup.shards));
                self.deduplicates &= settings(&entity).dedup_count > 0;
                self.transaction.ask(&entity, command)
            }
            Err(error) => panic!("the application has no such entity: {error}"),
        }
    }
}

impl World {
    /// Runs a [transaction](duractor::transaction::Transaction) as an application would: through any running
    /// node, retrying with the same request id for up to 20 s until its outcome is known.
    ///
    /// Each attempt calls `parts` to build the transaction again. If all of its entities are on one
    /// shard and one of them has deduplication disabled, it is not retried once an attempt may have
    /// taken effect.
    ///
    /// The final checks cover its entities as if they were [watched](super::SimEntity::watch), but
    /// not the replies to its commands. Use an [invariant](super::Sim::invariant) to state what
    /// must hold.
    ///
    /// # Examples
    ///
    /// ```
    /// # use duractor::{Command, Context, Effect, Event, EventSourced, Handle, Persist};
    /// # use duractor_testkit::sim::{Sim, World};
    /// # #[derive(Event)] struct Moved { cents: i64 }
    /// # #[derive(Command)] #[command(reply = i64)] struct Move { cents: i64 }
    /// # struct Account;
    /// # impl EventSourced for Account {
    /// #     const KIND: &'static str = "account";
    /// #     type State = i64;
    /// #     type Event = Moved;
    /// #     type Commands = (Move,);
    /// #     fn apply(state: &mut i64, event: &Moved) { *state += event.cents; }
    /// # }
    /// # impl Handle<Move> for Account {
    /// #     fn handle(&self, _: &i64, Move { cents }: Move, _: &Context) -> Effect<Self, i64> {
    /// #         Self::persist(Moved { cents }).reply(|cents| *cents)
    /// #     }
    /// # }
    /// let sim = Sim::new(|node, _: &World| node.register(Account));
    /// let outcome = sim.run(7, async |world: World| {
    ///     let transfer = world.transaction(|transfer| {
    ///         transfer.ask::<Account, _>("ann", Move { cents: -5 });
    ///         transfer.ask::<Account, _>("bob", Move { cents: 5 })
    ///     });
    ///     let (done, of_bob) = transfer.await.expect("nothing goes wrong here");
    ///     assert_eq!(done.reply(&of_bob), Ok(5));
    /// });
    /// outcome.passed();
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the last attempt's error. Its [`TransactionError::commit_status`] does not reflect
    /// earlier attempts that may have taken effect. An invalid transaction is also reported as a
    /// violation.
    pub async fn transaction<T>(
        &self,
        parts: impl Fn(&mut SimTransaction) -> T,
    ) -> Result<(TransactionReplies, T), TransactionError> {
        let notes = &self.inner.notes;
        // Transactions run by invariants do not count as the test's.
        let counts = !self.inner.is_ending();
        self.inner.recorder.add("transactions_asked", u64::from(counts));
        let (mut rng, number) = (notes.fork_rng(), notes.tick());
        // This format is always a valid request id.
        let id =
            RequestId::new(&format!("sim-transaction-{number}")).expect("the request id is valid");
        let end = Instant::now() + RETRY_TIMEOUT;
        loop {
            match once(self, &id, &parts, &mut rng).await {
                (repeatable, Err(error))
                    if Instant::now() <= end && is_transient(&error, repeatable) => {}
                (_, result) => {
                    let replied = matches!(result, Ok(_) | Err(TransactionError::Vetoed(_)));
                    self.inner.recorder.add("transactions_answered", u64::from(counts && replied));
                    return result;
                }
            }
            sleep(Duration::from_millis(1 + rng.below(40))).await;
        }
    }
}

/// Makes one attempt. Returns whether a retry would be deduplicated, and the result.
async fn once<T>(
    world: &World,
    id: &RequestId,
    parts: &impl Fn(&mut SimTransaction) -> T,
    rng: &mut Rng,
) -> (bool, Result<(TransactionReplies, T), TransactionError>) {
    let inner = &world.inner;
    let unknown_outcome = || TransactionError::OutcomeUnknown { error: AskError::ShuttingDown };
    let Some((process, node)) = inner.any_process(rng) else {
        return (true, Err(unknown_outcome()));
    };
    let (transaction, shards) = (node.transaction().timeout(ATTEMPT_TIMEOUT), BTreeSet::new());
    let mut wanted =
        SimTransaction { world: world.clone(), node, transaction, shards, deduplicates: true };
    let tickets = parts(&mut wanted);
    let SimTransaction { transaction, shards, deduplicates, .. } = wanted;
    // On a single shard, only the entities themselves can deduplicate the request.
    let repeatable = deduplicates || shards.len() > 1;
    let transaction = match repeatable {
        true => transaction.request_id(id.clone()),
        // With a request id, errors would also cover earlier attempts, none of which had an effect.
        false => transaction,
    };
    let ran = inner.call(&process, ATTEMPT_TIMEOUT + GRACE_PERIOD, transaction.run()).await;
    if ran.is_none() && !process.is_dead() {
        let node = process.node;
        inner.violated(format!("V: node {node} never responded to a transaction"));
    }
    let result = ran.unwrap_or_else(|| Err(unknown_outcome()));
    if is_traced() {
        inner.log_step(31, || {
            let came = result.as_ref().map_or_else(ToString::to_string, |_| "committed".to_owned());
            format!("{} at node {}: {came}", id.as_str(), process.node)
        });
    }
    match &result {
        Err(TransactionError::Failed { error, .. }) if !is_usage_error(error) => {}
        Err(error @ (TransactionError::Failed { .. } | TransactionError::Invalid { .. })) => {
            inner.violated(error.to_string());
        }
        _ => {}
    }
    (repeatable, result.map(|done| (done, tickets)))
}

/// Returns whether a retry may succeed or resolve the outcome.
fn is_transient(error: &TransactionError, repeatable: bool) -> bool {
    match error {
        TransactionError::Failed { error, .. } => error.is_transient(),
        TransactionError::Conflict { .. } | TransactionError::Aborted => true,
        TransactionError::OutcomeUnknown { .. } => repeatable,
        _ => false,
    }
}

//! Commands on several entities of a simulated cluster, of which all are carried out or none is.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duractor::{
    AskError, Command, Done, Handle, Node, RequestId, ShardId, Ticket, Transaction,
    TransactionError, testing::settings,
};
use tokio::time::{Instant, sleep};

use super::{
    ask::{LATER, PATIENCE, TRY, is_mistaken},
    world::World,
};
use crate::simulator::{machines::Site, rng::Rng};

/// A transaction that is put together: [`World::transaction`].
pub struct SimTransaction {
    world: World,
    node: Arc<Node>,
    transaction: Transaction,
    /// Those of its entities.
    shards: BTreeSet<ShardId>,
    /// Whether all of them remember requests.
    remember: bool,
}

impl SimTransaction {
    /// Adds a command for an entity: one for each, 64 at most. The ticket finds its reply.
    ///
    /// # Panics
    /// If the application has no such entity.
    pub fn ask<E: Handle<C>, C: Command>(&mut self, key: &str, command: C) -> Ticket<C> {
        self.world.entity::<E>(key).watch();
        match self.node.entity::<E>(key) {
            Ok(entity) => {
                self.shards.insert(entity.id().shard(self.world.inner.setup.shards));
                self.remember &= settings(&entity).dedup_count > 0;
                self.transaction.ask(&entity, command)
            }
            Err(error) => panic!("the application has no such entity: {error}"),
        }
    }
}

impl World {
    /// Carries out a [transaction](duractor::Transaction) as an application would: at any node that is up,
    /// again and again with one request id until its outcome is known, for 20 s at most. Each try puts it
    /// together anew. Where all of its entities are on one shard and one remembers no requests, there is no
    /// other try once one may have been carried out.
    ///
    /// Its entities are checked in the end as if they were [watched](super::SimEntity::watch). What its
    /// commands were answered is not: say by an [invariant](super::Sim::invariant) what must hold.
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
    /// The last try's. Where an earlier one may have taken effect, [`TransactionError::effect`] of this one
    /// does not tell. What cannot be a transaction at all is a violation as well.
    pub async fn transaction<T>(
        &self,
        parts: impl Fn(&mut SimTransaction) -> T,
    ) -> Result<(Done, T), TransactionError> {
        let notes = &self.inner.notes;
        // What invariants ask is not the test's.
        let counts = !self.inner.is_ending();
        notes.count("transactions_asked", u64::from(counts));
        let (mut rng, number) = (notes.fork_rng(), notes.tick());
        // Letters, digits and dashes: always allowed.
        let id = RequestId::new(&format!("sim-transaction-{number}")).expect("a request id");
        let end = Instant::now() + PATIENCE;
        loop {
            match once(self, &id, &parts, &mut rng).await {
                (repeatable, Err(error))
                    if Instant::now() <= end && may_pass(&error, repeatable) => {}
                (_, result) => {
                    let answered = matches!(result, Ok(_) | Err(TransactionError::Vetoed(_)));
                    notes.count("transactions_answered", u64::from(counts && answered));
                    return result;
                }
            }
            sleep(Duration::from_millis(1 + rng.below(40))).await;
        }
    }
}

/// One try: whether another would have no effect where this one had one, and what came of it.
async fn once<T>(
    world: &World,
    id: &RequestId,
    parts: &impl Fn(&mut SimTransaction) -> T,
    rng: &mut Rng,
) -> (bool, Result<(Done, T), TransactionError>) {
    let inner = &world.inner;
    let unheard = || TransactionError::OutcomeUnknown { error: AskError::ShuttingDown };
    let Some((process, node)) = inner.any(rng) else { return (true, Err(unheard())) };
    let (transaction, shards) = (node.transaction().timeout(TRY), BTreeSet::new());
    let mut wanted =
        SimTransaction { world: world.clone(), node, transaction, shards, remember: true };
    let tickets = parts(&mut wanted);
    let SimTransaction { transaction, shards, remember, .. } = wanted;
    // On one shard nobody but the entities knows the request.
    let repeatable = remember || shards.len() > 1;
    let transaction = match repeatable {
        true => transaction.request_id(id.clone()),
        // Under an id its errors would speak of earlier tries as well, of which none had an effect.
        false => transaction,
    };
    let ran = inner.call(&process, TRY + LATER, transaction.run()).await;
    if ran.is_none() && !process.is_dead() {
        let node = process.node;
        inner.violated(format!("V: node {node} does not answer a transaction at all"));
    }
    let result = ran.unwrap_or_else(|| Err(unheard()));
    inner.say(31, || {
        let came = result.as_ref().map_or_else(ToString::to_string, |_| "carried out".to_owned());
        format!("{} at node {}: {came}", id.as_str(), process.node)
    });
    match &result {
        Err(TransactionError::Failed { error, .. }) if !is_mistaken(error) => {}
        Err(error @ (TransactionError::Failed { .. } | TransactionError::Invalid { .. })) => {
            inner.violated(error.to_string());
        }
        _ => {}
    }
    (repeatable, result.map(|done| (done, tickets)))
}

/// Whether another try may come to something else, or find out.
fn may_pass(error: &TransactionError, repeatable: bool) -> bool {
    match error {
        TransactionError::Failed { error, .. } => error.may_pass(),
        TransactionError::Conflict { .. } | TransactionError::Aborted => true,
        TransactionError::OutcomeUnknown { .. } => repeatable,
        _ => false,
    }
}

//! Faults of activities, drawn from the seed.

use std::{sync::Arc, time::Duration};

use duractor::{
    Command,
    activity::{ActivityError, Attempt},
};
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::world::World;
use crate::{
    entity::{AttemptFault, attempt_with, tree::text},
    simulator::{
        machines::Site,
        rng::{Rng, mix},
    },
};

/// The last attempt of a call that may fail. With the default backoff, the next one starts well
/// within the time that invariants have to hold.
const LAST_FAILURE: u32 = 4;

impl World {
    /// Adds faults from the seed to the function of an [activity](duractor::activity), or to a mock
    /// of it. Pass the result to [`NodeBuilder::activity`](duractor::NodeBuilder::activity).
    ///
    /// An attempt waits for up to 500 ms before and after the function, and may have any
    /// [`AttemptFault`]. A function that ignores the idempotency key therefore takes effect twice,
    /// which an [invariant](super::Sim::invariant) can detect. Every attempt appears in the trace.
    ///
    /// Only the first four attempts of a call are made to fail, and the faults end when the script
    /// returns.
    ///
    /// # Examples
    ///
    /// ```
    /// use duractor::{Command, NodeBuilder, activity::{ActivitySettings, Attempt}};
    /// use duractor_testkit::sim::World;
    ///
    /// #[derive(Command)]
    /// #[command(reply = String)]
    /// struct Charge { cents: u64 }
    ///
    /// fn app(node: NodeBuilder, world: &World) -> NodeBuilder {
    ///     let charge = |_: Charge, attempt: Attempt| async move {
    ///         Ok(format!("receipt for {}", attempt.idempotency_key()))
    ///     };
    ///     node.activity(ActivitySettings::default(), world.mock(charge))
    /// }
    /// ```
    pub fn mock<A, F, R>(
        &self,
        run: R,
    ) -> impl Fn(A, Attempt) -> BoxFuture<'static, Result<A::Reply, ActivityError>>
    + Send
    + Sync
    + 'static
    + use<A, F, R>
    where
        A: Command,
        F: Future<Output = Result<A::Reply, ActivityError>> + Send + 'static,
        R: Fn(A, Attempt) -> F + Send + Sync + 'static,
    {
        let world = self.clone();
        let run = Arc::new(run);
        move |input, attempt| {
            let (world, run) = (world.clone(), run.clone());
            Box::pin(async move {
                let (fault, [before, after]) = world.draw(attempt.number());
                let name =
                    format!("{}: {} attempt {}", attempt.entity(), A::NAME, attempt.number());
                sleep(before).await;
                let result = attempt_with(fault, &*run, input, attempt).await;
                let outcome = match (fault, &result) {
                    (Some(AttemptFault::Refused), _) => "was refused".to_owned(),
                    (Some(AttemptFault::LostReply), _) => "ran, but its reply was lost".to_owned(),
                    (fault, result) => {
                        let ran = if fault.is_some() { "ran twice" } else { "ran" };
                        match result {
                            Ok(reply) => format!("{ran} and replied {}", text(reply)),
                            Err(error) => format!("{ran} and failed: {error:?}"),
                        }
                    }
                };
                world.inner.log_step(32, || format!("{name} {outcome}"));
                sleep(after).await;
                result
            })
        }
    }

    /// Draws the fault of an attempt, and its delays before and after the function.
    fn draw(&self, number: u32) -> (Option<AttemptFault>, [Duration; 2]) {
        if self.is_ending() {
            return (None, [Duration::ZERO; 2]);
        }
        // These are the same throughout a run.
        let mut of_seed = Rng::new(mix(self.seed()));
        let rate = [0.1, 0.3, 0.6][of_seed.index(3)];
        let slowest_ms = [5, 50, 500][of_seed.index(3)];

        let mut rng = self.rng();
        let (fault, name) = [
            (AttemptFault::Repeated, "attempt_repeated"),
            (AttemptFault::LostReply, "attempt_reply_lost"),
            (AttemptFault::Refused, "attempt_refused"),
        ][if number > LAST_FAILURE { 0 } else { rng.index(3) }];
        let fault = rng.chance(rate).then_some(fault).inspect(|_| self.inner.fault(name));
        (fault, [(); 2].map(|()| Duration::from_millis(rng.below(slowest_ms))))
    }
}

//! Activities: durable calls from entities to outside systems.
//!
//! A handler makes a [call](crate::Effect::call), which is stored atomically with its events. The
//! entity's node then runs the async function that the application has
//! [registered](crate::NodeBuilder::activity), until it succeeds or fails permanently. The result
//! returns to the entity as the command [`Finished`].
//!
//! A command can also [wait](crate::Effect::wait_for) for its call. The result then returns as
//! [`Resumed`], whose handler decides the command's reply.
//!
//! An attempt can [emit](Attempt::emit) live output, and attempts can be
//! [limited](ActivitySettings::limit) across the cluster.
//!
//! The function runs at least once, so pass [`Attempt::idempotency_key`] to the outside system.
//!
//! # Results that the entity cannot handle
//!
//! The function does not run again merely because its result was not accepted.
//!
//! - If the reply cannot be encoded, or the handler's events are too large or cannot be encoded,
//!   the entity receives [`ActivityFailure::Exhausted`] with the cause instead.
//! - If the handler fails in another way, such as a panic, that counts as one failed attempt. The
//!   entity stays in memory, and is offered the same result again after each backoff delay. If the
//!   node stops or the shard moves, the result is lost: the function then runs again, unless it has
//!   reached [`max_attempts`](ActivitySettings::max_attempts).
//! - If an operator fails the call and the entity cannot handle that either, for example because
//!   this release cannot decode the input, the call ends without a result and an error is logged.

mod api;
mod checkpoint;
mod drain;
mod gate;
mod lane;
mod ledger;
mod limit;
mod queue;
mod report;
mod runner;
mod signals;
mod turns;
mod work;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use self::runner::Runner;
pub use self::{
    api::{ActivityError, ActivitySettings, Attempt, with_state},
    limit::Limit,
    signals::Interruption,
};
pub use crate::entity::{
    activity_result::{ActivityFailure, Finished, Resumed},
    call_options::CallOptions,
};
use crate::{
    codec::{catalog::Subject, command::Command},
    entity::{activity_result::activity_of, system_state::activities::PROMISE},
    runtime::{
        actor::work::CallHooks,
        error::NodeError,
        inbound::RateLimit,
        node_context::NodeContext,
        service::{Declarations, Service, Starting, Startup},
        supervisor::{Root, keep},
    },
    sharding::router::ClientAccess,
    support::task::{AbortOnDrop, deadline_from, spawn},
};

/// A node's activities, by name.
#[derive(Clone, Default)]
struct Runners(BTreeMap<&'static str, Arc<Runner>>);

/// Returns the activities of which a call keeps failing on this node.
pub(crate) fn stuck(shared: &NodeContext) -> impl Iterator<Item = &'static str> {
    let runners = shared.state::<Runners>().0.iter();
    runners.filter(|(_, runner)| runner.is_stuck(shared)).map(|(name, _)| *name)
}

#[derive(Default)]
pub(crate) struct ActivityService {
    runners: Runners,
    duplicate: Option<&'static str>,
    /// A kind that handles the result of an activity that is not registered, and that activity.
    missing: Option<(String, String)>,
    /// Whether the node starts nevertheless, because it gets no commands.
    pub(crate) allows_missing: bool,
}

impl ActivityService {
    pub(crate) fn add<A: Command, F>(
        &mut self,
        settings: ActivitySettings,
        run: impl Fn(A, Attempt) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<A::Reply, ActivityError>> + Send + 'static,
    {
        if self.runners.0.insert(A::NAME, Arc::new(Runner::new(settings, run))).is_some() {
            self.duplicate = Some(A::NAME);
        }
    }
}

impl Service for ActivityService {
    fn declare(&self, node: &mut Declarations) {
        node.state(self.runners.clone());
        node.kind(ledger::Ledger);
        node.state(turns::Gates::default());
        node.command(ClientAccess::Denied, RateLimit::Counted, turns::answer);
        node.state(CallHooks {
            run: |call| Box::pin(work::run(call)),
            longest_delay: |shared, call| {
                let runner = shared.state::<Runners>().0.get(call.input.command.as_str())?;
                Some(runner.settings.longest_delay(call))
            },
        });
        node.metrics.push(|out, shared| {
            for (name, runner) in &shared.state::<Runners>().0 {
                out.with("activity", name, |out| runner.collect(out, shared));
            }
        });
    }

    fn check(&mut self, declared: &Declarations) -> Result<(), NodeError> {
        self.missing = declared.shapes.iter().find_map(|shape| {
            let Subject::Reply { name, .. } = &shape.key.subject else { return None };
            let is_missing = |it: &&str| *it != PROMISE && !self.runners.0.contains_key(it);
            let activity = activity_of(name).filter(is_missing)?;
            Some((shape.key.kind.clone(), activity.to_owned()))
        });
        for (&activity, runner) in &self.runners.0 {
            if runner.settings.limit.is_zero() || runner.settings.limit_per_key.is_zero() {
                return Err(NodeError::ZeroLimit { activity });
            }
        }
        self.duplicate.map_or(Ok(()), |activity| Err(NodeError::DuplicateActivity { activity }))
    }

    fn prepare<'a>(&'a mut self, node: &'a mut Startup) -> Starting<'a> {
        let missing = self.missing.take().filter(|_| !node.quiet && !self.allows_missing);
        let error = missing.map(|(kind, activity)| NodeError::MissingActivity { kind, activity });
        Box::pin(async move { error.map_or(Ok(()), Err) })
    }

    fn start<'a>(&'a mut self, node: &'a Startup, root: &'a Root) -> Starting<'a> {
        Box::pin(async move {
            self.runners.0.iter().try_for_each(|(name, runner)| {
                if runner.settings.has_limits() {
                    let task = turns::request(runner.clone(), name, node.shared.clone());
                    keep(root, AbortOnDrop::new(&spawn(Box::pin(task))))?;
                }
                let task = Box::pin(runner.clone().wake_parked(node.shared.clone()));
                keep(root, AbortOnDrop::new(&spawn(task)))
            })
        })
    }

    fn drain(&self, limit: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let began = Instant::now();
            self.runners.0.values().for_each(|runner| runner.drain.close());
            for (&activity, runner) in &self.runners.0 {
                let end = deadline_from(began, runner.settings.shutdown_grace.min(limit));
                if timeout_at(end, runner.drain.emptied()).await.is_err() {
                    tracing::warn!(
                        activity,
                        "attempts did not finish within the shutdown grace period and will be \
                         repeated"
                    );
                }
            }
        })
    }
}

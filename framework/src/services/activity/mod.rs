//! Activities: durable calls from entities to outside systems.
//!
//! A handler makes a [call](crate::Effect::call), which is stored atomically with its events. The
//! entity's node then runs the async function that the application has
//! [registered](crate::NodeBuilder::activity), until it succeeds or fails permanently. The result
//! returns to the entity as the command [`Finished`].
//!
//! The function runs at least once, so pass [`Attempt::idempotency_key`] to the outside system.

mod api;
mod runner;
mod work;

use std::{collections::BTreeMap, sync::Arc};

pub use self::api::{ActivityError, ActivitySettings, Attempt};
use self::runner::Runner;
pub use crate::entity::activity_result::{ActivityFailure, Finished};
use crate::{
    codec::{catalog::Subject, command::Command},
    entity::activity_result::SUFFIX,
    runtime::{
        actor::work::RunCall,
        error::NodeError,
        service::{Declarations, Service, Starting, Startup},
        supervisor::{Root, keep},
    },
    support::task::{AbortOnDrop, spawn},
};

/// A node's activities, by name.
#[derive(Clone, Default)]
struct Runners(BTreeMap<&'static str, Arc<Runner>>);

#[derive(Default)]
pub(crate) struct ActivityService {
    runners: Runners,
    duplicate: Option<&'static str>,
    /// A kind that handles the result of an activity that is not registered, and that activity.
    missing: Option<(String, String)>,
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
        node.state(RunCall(|call| Box::pin(work::run(call))));
        node.metrics.push(|out, shared| {
            for (name, runner) in &shared.state::<Runners>().0 {
                out.with("activity", name, |out| runner.collect(out, shared.env.clock.now()));
            }
        });
    }

    fn check(&mut self, declared: &Declarations) -> Result<(), NodeError> {
        self.missing = declared.shapes.iter().find_map(|shape| {
            let Subject::Reply { name, .. } = &shape.key.subject else { return None };
            let activity =
                name.strip_suffix(SUFFIX).filter(|it| !self.runners.0.contains_key(it))?;
            Some((shape.key.kind.clone(), activity.to_owned()))
        });
        self.duplicate.map_or(Ok(()), |activity| Err(NodeError::DuplicateActivity { activity }))
    }

    fn prepare<'a>(&'a mut self, node: &'a mut Startup) -> Starting<'a> {
        let missing = self.missing.take().filter(|_| !node.quiet);
        let error = missing.map(|(kind, activity)| NodeError::MissingActivity { kind, activity });
        Box::pin(async move { error.map_or(Ok(()), Err) })
    }

    fn start<'a>(&'a mut self, node: &'a Startup, root: &'a Root) -> Starting<'a> {
        Box::pin(async move {
            self.runners.0.values().try_for_each(|runner| {
                let task = Box::pin(runner.clone().wake_parked(node.shared.clone()));
                keep(root, AbortOnDrop::new(&spawn(task)))
            })
        })
    }
}

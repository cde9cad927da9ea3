//! Two releases of the application, which are rolled out and back under load.
//!
//! The new one adds an ignorable field to an event, corrects an `apply`, renames an event and replaces
//! a kind. No entity is quarantined for that, and the new release ends with the right states.

use std::sync::atomic::Ordering::Relaxed;

use duractor::schema::StoredName;

use super::super::{entities::ASK_TIMEOUT, prelude::*};

const KEYS: u64 = 3;

/// Each reading says whether it was given a model, and has that model.
type Readings = Vec<(bool, Option<u64>)>;

commands! {
    struct Use -> ();
    /// Returns whether the state is what the new release's events produce.
    struct IsRight -> bool;
}

mod old {
    use super::*;

    #[derive(Event)]
    pub(super) struct Used {
        pub(super) has_model: bool,
    }

    #[derive(Event)]
    pub(super) struct Counted(pub(super) u64);
}

mod new {
    use super::*;

    #[derive(Event)]
    #[event(version = 2)]
    pub(super) struct Used {
        pub(super) has_model: bool,
        #[event(since = 2, ignorable)]
        pub(super) model: Option<u64>,
    }

    #[derive(Event)]
    #[event(name = "Counted")]
    pub(super) struct Added(pub(super) u64);
}

/// Declares a kind by its settings, its event, its `apply`, and the replies to the two commands.
macro_rules! kind {
    ($name:ident: $kind:literal, $state:ty, $event:ty = $new:expr, $apply:expr, $is_right:expr) => {
        struct $name(EntitySettings);

        impl EventSourced for $name {
            const KIND: &'static str = $kind;
            type State = $state;
            type Event = $event;
            type Commands = (Use, IsRight);

            fn apply(state: &mut $state, event: &$event) {
                ($apply as fn(&mut $state, &$event))(state, event);
            }

            fn settings(&self) -> EntitySettings {
                self.0.clone()
            }
        }

        impl Handle<Use> for $name {
            fn handle(&self, _: &$state, _: Use, _: &Context) -> Effect<Self, ()> {
                Self::persist($new).no_reply()
            }
        }

        impl Handle<IsRight> for $name {
            fn handle(&self, state: &$state, _: IsRight, _: &Context) -> Effect<Self, bool> {
                Effect::reply(($is_right as fn(&$state) -> bool)(state))
            }
        }
    };
}

kind!(OldMeter: "meter", Readings, old::Used = old::Used { has_model: false },
    |all, it| all.push((it.has_model, None)), |_| false);
kind!(NewMeter: "meter", Readings, new::Used = new::Used { has_model: true, model: Some(7) },
    |all, it| all.push((it.has_model, it.model)), |all| all.iter().all(|it| it.0 == it.1.is_some()));
kind!(OldTally: "tally", (u64, u64), old::Counted = old::Counted(2),
    |(count, sum), _| (*count, *sum) = (*count + 1, *sum + 1), |_| false);
kind!(NewTally: "tally", (u64, u64), new::Added = new::Added(2),
    |(count, sum), it| (*count, *sum) = (*count + 1, *sum + it.0), |(count, sum)| *sum == 2 * count);
kind!(Gauge: "gauge", (), old::Counted = old::Counted(0), |(), _| (), |()| true);
kind!(Dial: "dial", (), old::Counted = old::Counted(0), |(), _| (), |()| true);

/// Sends a command to a kind, as the type that the node has registered for it.
async fn ask<Old: Handle<C>, New: Handle<C>, C: Command>(
    node: &Node,
    key: u64,
    command: C,
) -> Result<C::Reply, AskError> {
    let key = key.to_string();
    match node.entity::<New>(&key) {
        Ok(entity) => entity.ask(command).timeout(ASK_TIMEOUT).await,
        Err(_) => node.entity::<Old>(&key)?.ask(command).timeout(ASK_TIMEOUT).await,
    }
}

#[derive(Default)]
pub(crate) struct Releases {
    /// Whether the processes that start run the new release.
    is_new: AtomicBool,
}

impl Feature for Releases {
    fn register(&self, world: &World, process: &Process, builder: NodeBuilder) -> NodeBuilder {
        let is_new = self.is_new.load(Relaxed);
        world.place(process.node).sim().set_program(1 + u64::from(is_new));
        // Nothing can rebuild a meter, because it deletes its events.
        let deletes = world.run.plan.settings();
        let keeps = deletes.clone().delete_events(false);
        if !is_new {
            let builder = builder.register(OldMeter(deletes)).register(Gauge(keeps.clone()));
            return builder.register(OldTally(keeps)).retire(StoredName::kind("dial"));
        }
        let builder = builder.register(NewMeter(deletes)).register(Dial(keeps.clone()));
        builder.register(NewTally(keeps)).retire(StoredName::kind("gauge"))
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let mut client = Client::new(swarm, rng);
            while client.pause(1).await {
                let (world, key) = (swarm.primary(), client.rng.below(KEYS));
                let send = async |node: &Node| {
                    ask::<OldMeter, NewMeter, _>(node, key, Use).await?;
                    ask::<OldTally, NewTally, _>(node, key, Use).await
                };
                let outcome = world.ask_on(world.any_node(&mut client.rng), send).await;
                world.log_step(u64::from(outcome.is_ok()), || format!("use {key}: {outcome:?}"));
                if let Some(error) = outcome.err().filter(|error| error.contains("version")) {
                    return violated(format!("A: a release cannot read the other's data: {error}"));
                }
            }
            Ok(())
        })
    }

    fn operate<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let is_first = swarm.state().load == 0;
            for &is_new in &[true, false, true][usize::from(!is_first)..] {
                wait(600).await;
                self.is_new.store(is_new, Relaxed);
                let world = swarm.primary();
                world.count(if is_new { "rollouts" } else { "rollbacks" });
                for node in world.ids() {
                    swarm.extend_faults(300);
                    world.inject(Fault::Restart, node, 10, &mut rng);
                    wait(300).await;
                }
            }
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            let world = swarm.primary();
            let is_old = |it: NodeId| {
                world.process(it).is_none_or(|(_, node)| node.entity::<NewMeter>("0").is_err())
            };
            // A fault can have prevented a restart.
            if world.ids().into_iter().any(is_old) {
                world.reboot().await?;
            }
            for key in 0..KEYS {
                let meter =
                    async |node: &Node| ask::<OldMeter, NewMeter, _>(node, key, IsRight).await;
                if !world.retry("read a meter", meter).await? {
                    return violated(format!("A: meter {key} has lost an added field"));
                }
                let tally = async |node: &Node| match ask::<OldTally, NewTally, _>(
                    node, key, IsRight,
                )
                .await
                {
                    Ok(true) => Ok(()),
                    other => Err(format!("{other:?}")),
                };
                world.retry("the state of a corrected `apply`", tally).await?;
            }
            swarm.run.acted(Name::Releases, swarm.contents().written());
            Ok(())
        })
    }
}

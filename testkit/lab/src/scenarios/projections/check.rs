//! The final comparison of the read models and the query with the committed events.

use duractor::projection::ProjectionPhase;

use super::{
    entities::{Entity, Kind, Lists, has_tag},
    operator::empty_queues,
    queries::QueryReader,
    run::Model,
    world::World,
};
use crate::scenarios::{deployment::Deployment, prelude::*};

/// The pause before the projections' status is read again.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// The committed events.
pub(super) struct Truth<'a> {
    world: &'a World,
    states: Lists,
    /// The events of [`Kind::Trimmed`] that the journal still has.
    undeleted: Lists,
}

fn list(lists: &Lists, entity: Entity) -> &[u64] {
    lists.get(&entity).map_or(&[], Vec::as_slice)
}

impl<'a> Truth<'a> {
    pub(super) async fn read(world: &'a Arc<World>, rng: &mut Rng) -> Checked<Self> {
        let read = |node: Arc<Node>| async move {
            let mut states = Lists::new();
            for entity in Entity::all() {
                states.insert(entity, entity.read(&node).await?);
            }
            Ok::<_, AskError>(states)
        };
        let states =
            world.eventually("the states", async || world.on(NodeId(1), read).await).await?;
        let mut reader = QueryReader::new(world, Kind::Trimmed, false, rng);
        world.eventually("the undeleted events", async || reader.drain().await).await?;
        let truth = Self { world, states, undeleted: reader.lists };
        let is_trimmed = |(entity, rest): (&Entity, &Vec<u64>)| *rest != truth.states[entity];
        duractor::sometimes!(truth.undeleted.iter().any(is_trimmed), "seeds_with_deleted_events");
        Ok(truth)
    }

    /// Checks that the parts of a resumed query add up to the journal.
    pub(super) async fn check_query(&self, reader: &mut QueryReader) -> Checked {
        self.world.eventually("the query", async || reader.drain().await).await?;
        for entity in Entity::all().filter(|entity| entity.kind == Kind::Kept) {
            let (mut expected, found) = (self.states[&entity].clone(), list(&reader.lists, entity));
            expected.retain(|number| !reader.is_tagged || has_tag(*number));
            if found != expected {
                return violated(format!(
                    "A: a resumed query yielded {found:?} for {entity:?}, not {expected:?}"
                ));
            }
        }
        Ok(())
    }

    /// Lets the projections catch up, and checks all read models.
    pub(super) async fn check_read_models(&self) -> Checked {
        let world = self.world;
        let attempt = async || {
            let settle = |node: Arc<Node>| async move { settle(world, &node).await };
            let settled = world.on(NodeId(1), settle).await;
            self.check_database_rows();
            if settled.is_err() {
                sleep(STATUS_INTERVAL).await;
            }
            settled?;
            self.are_complete().await
        };
        world.eventually("the projections", attempt).await?;
        world.run.recorder.check()?;
        self.check_live()
    }

    fn expected(&self, model: Model, entity: Entity) -> Vec<u64> {
        let belongs = |number: &u64| self.world.run.plan.belongs_in(model, entity, *number);
        self.states[&entity].iter().copied().filter(belongs).collect()
    }

    /// Returns whether a read model was rebuilt, and so may lack events that were deleted earlier.
    fn may_lack_deleted(&self, model: Model, node: Option<NodeId>) -> bool {
        let notes = self.world.run.notes();
        (model.is_main() && self.world.run.plan.upgrade.is_some())
            || notes.reset.contains(&model)
            || node.is_some_and(|node| notes.emptied.contains(&node))
    }

    /// Checks that each row is the fold of a prefix of its entity's events.
    fn check_rows(&self, model: Model, node: Option<NodeId>, lists: &Lists) {
        for (entity, found) in lists.iter().filter(|(entity, _)| entity.kind != Kind::Draft) {
            let expected = self.expected(model, *entity);
            let mut rest = expected.iter();
            let fits = match entity.kind == Kind::Trimmed && self.may_lack_deleted(model, node) {
                true => found.iter().all(|number| rest.any(|it| it == number)),
                false => expected.starts_with(found),
            };
            if !fits {
                let place = node.map_or("the database".into(), |node| format!("node {node}"));
                self.world.violated(format!(
                    "A: {model:?} in {place} has {found:?} for {entity:?}, not {expected:?}"
                ));
            }
        }
    }

    fn check_database_rows(&self) {
        for (model, lists) in self.world.database.tables().all() {
            self.check_rows(model, None, lists);
        }
    }

    /// Fails unless every read model has all events.
    async fn are_complete(&self) -> Result<(), String> {
        let mut models = Vec::new();
        for id in self.world.ids() {
            let (process, _) = self.world.process(id).ok_or(format!("node {id} is down"))?;
            let (version, lists) = self.world.read_local(&process).await?;
            duractor::sometimes!(version > 1, "local_takeovers");
            models.push((Model::Local, Some(id), lists));
        }
        for model in Model::ALL.into_iter().filter(|model| *model != Model::Local) {
            models.push((model, None, self.world.database.tables().read(model)));
        }
        for (model, node, lists) in models {
            self.check_rows(model, node, &lists);
            for entity in Entity::all() {
                let (mut expected, found) = (self.expected(model, entity), list(&lists, entity));
                if entity.kind == Kind::Trimmed && self.may_lack_deleted(model, node) {
                    let undeleted = list(&self.undeleted, entity);
                    expected.retain(|number| found.contains(number) || undeleted.contains(number));
                }
                if found != expected {
                    return Err(format!(
                        "{model:?} of {node:?} has {found:?} for {entity:?}, not {expected:?}"
                    ));
                }
                self.world.run.recorder.update(|report| report.checked += found.len() as u64);
            }
        }
        Ok(())
    }

    /// Checks that each event was live at least once, unless it was discarded.
    fn check_live(&self) -> Checked {
        let (plan, tables) = (&self.world.run.plan, self.world.database.tables());
        for model in [Model::Table, Model::Tagged] {
            for (&entity, state) in self.states.iter().filter(|(entity, _)| entity.is_log()) {
                let mut selected = state.iter().filter(|it| plan.belongs_in(model, entity, **it));
                if let Some(number) = selected.find(|it| !tables.live.contains(&(model, **it))) {
                    return violated(format!(
                        "A: {number} of {entity:?} was never live in {model:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Does what an operator would, and fails unless the status says that everything has caught up.
async fn settle(world: &World, node: &Node) -> Result<(), String> {
    let (projections, mut behind) = (node.projections(), None);
    let statuses = projections.status().await;
    for model in Model::ALL {
        let versions: Vec<_> = statuses.iter().filter(|it| it.name == model.name()).collect();
        for status in versions.iter().filter(|status| status.is_paused) {
            let resumed = projections.resume((model.name(), status.version)).await;
            resumed.map_err(|error| error.to_string())?;
        }
        if versions.iter().any(|status| status.parked() > 0) {
            empty_queues(node, model).await.map_err(|error| error.to_string())?;
        }
        let newest = versions.last().ok_or("a projection has no status")?;
        let is_settled = newest.phase == ProjectionPhase::Active
            && (newest.missing_workers, newest.lag_events(), newest.parked()) == (0, 0, 0)
            && newest.workers.iter().all(|worker| worker.error.is_none());
        if !is_settled {
            behind = Some(format!("{newest:?}"));
        }
    }
    world.log_step(80, || format!("behind: {behind:?}"));
    behind.map_or(Ok(()), Err)
}

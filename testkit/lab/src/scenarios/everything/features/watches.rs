//! Watchers of diaries, which read slowly and resume on other nodes. Each starts from a state, and
//! must see an earlier state of its diary at all times, and the newest one in the end.

use duractor::{
    query::{PastState, QueryError},
    watch::{Watch, WatchCursor},
};

use super::super::{entities::Diary, prelude::*};

/// How long a watcher waits for its next item before it leaves a node.
const PATIENCE: Duration = Duration::from_millis(60);
/// The most items that a watcher reads from a node under load.
const MAX_ITEMS: u64 = 4;
const WATCHERS: usize = 4;

#[derive(Default)]
pub(crate) struct Watches(Mutex<Vec<Watcher>>);

#[derive(Clone)]
struct Watcher {
    diary: usize,
    world: Arc<World>,
    /// The number of histories that had ended when it started.
    forks: usize,
    cursor: Option<WatchCursor>,
    entries: Vec<Entry>,
    /// Whether a state lacked an entry of the one before it.
    went_back: bool,
}

impl Watcher {
    /// Reads up to `max` items.
    async fn read(&mut self, node: &Node, max: u64) -> Result<(), QueryError> {
        let tenant = node.tenant(entities::tenant_of(self.diary));
        let id = entities::id_of(self.diary);
        let events = match (self.cursor, entities::kind_of(self.diary)) {
            (Some(cursor), 0) => tenant.entity::<Diary<0>>(id.local_key())?.watch().after(cursor),
            (Some(cursor), 1) => tenant.entity::<Diary<1>>(id.local_key())?.watch().after(cursor),
            (cursor, _) => {
                let states = entities::watch_state(node, self.diary)?;
                let states = cursor.into_iter().fold(states, Watch::after);
                return self.follow(states, max, Self::replace).await;
            }
        };
        self.follow(events, max, |it, change| it.entries.extend(change.event().map(|it| it.entry)))
            .await
    }

    fn replace(&mut self, found: PastState<Vec<Entry>>) {
        self.went_back |= !found.state.starts_with(&self.entries);
        self.entries = found.state;
    }

    async fn follow<T>(
        &mut self,
        watch: Watch<T>,
        max: u64,
        apply: impl Fn(&mut Self, T),
    ) -> Result<(), QueryError> {
        let mut watch = watch.started().await?;
        for _ in 0..max {
            let Ok(Some(item)) = timeout(PATIENCE, watch.next()).await else { break };
            apply(self, item?);
            self.cursor = watch.cursor();
        }
        Ok(())
    }

    /// Reads the rest, and returns whether that was possible.
    async fn finish(&self, swarm: &Swarm, node: &Node) -> Result<(Self, bool), QueryError> {
        let mut watcher = self.clone();
        // A promotion or a database's failover can begin a lineage without losing a write.
        let may_fork = swarm.has(Name::Sites) || swarm.has(Name::Postgres);
        let is_complete = match watcher.read(node, u64::MAX).await {
            Ok(()) => true,
            Err(QueryError::MissedEvents { .. }) if entities::kind_of(self.diary) == 1 => false,
            Err(QueryError::OtherLineage { .. }) if may_fork => false,
            Err(QueryError::Failed(AskError::Erased { .. })) if swarm.has(Name::Erasure) => false,
            Err(error) => return Err(error),
        };
        Ok((watcher, is_complete))
    }

    async fn check_erased(&self, swarm: &Swarm) -> Checked {
        let is_refused = async |node: &Node| match self.clone().read(node, 1).await {
            Err(QueryError::Failed(AskError::Erased { .. })) => Ok(true),
            read => read.map(|()| false),
        };
        if !swarm.retry("a watch", is_refused).await? {
            return violated(format!("A: diary {} is erased, but can be watched", self.diary));
        }
        swarm.run.acted(Name::Watches, [entities::id_of(self.diary)]);
        Ok(())
    }

    async fn check(mut self, swarm: &Swarm) -> Checked {
        let diary = self.diary;
        // A history that has ended may have had more than was read from it.
        if self.forks != swarm.forks() {
            return Ok(());
        }
        let Some(expected) = swarm.contents().diaries.swap_remove(diary) else {
            return self.check_erased(swarm).await;
        };
        let mut is_complete = false;
        if Arc::ptr_eq(&self.world, &swarm.primary()) {
            let finish = async |node: &Node| self.finish(swarm, node).await;
            (self, is_complete) = swarm.retry("a watch", finish).await?;
        }
        let Self { entries, went_back, .. } = self;
        if went_back || !expected.starts_with(&entries) || (is_complete && entries != expected) {
            return violated(format!(
                "A: diary {diary} has {expected:?}, but a watcher saw {entries:?}"
            ));
        }
        swarm.run.acted(Name::Watches, (!entries.is_empty()).then(|| entities::id_of(diary)));
        Ok(())
    }
}

impl Feature for Watches {
    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let watch = async move |mut client: Client<'a>| {
            let forks = swarm.forks();
            // After a fork, another deployment may still have the former history.
            let world = if forks == 0 { swarm.any_world(&mut client.rng) } else { swarm.primary() };
            let diary = client.diary(None);
            let entries = Vec::new();
            let mut watcher = Watcher {
                diary,
                world: world.clone(),
                forks,
                cursor: None,
                entries,
                went_back: false,
            };
            while client.pause(8).await {
                let max = 1 + client.rng.below(MAX_ITEMS);
                let read = async |node: &Node| watcher.read(node, max).await;
                let outcome = world.ask_on(world.any_node(&mut client.rng), read).await;
                world
                    .log_step(u64::from(outcome.is_ok()), || format!("watch {diary}: {outcome:?}"));
            }
            watcher
        };
        Box::pin(async move {
            let watchers =
                join_all((0..WATCHERS).map(|_| watch(Client::new(swarm, rng.fork())))).await;
            *self.0.lock() = watchers;
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let watchers = std::mem::take(&mut *self.0.lock());
        Box::pin(async move {
            join_all(watchers.into_iter().map(|it| it.check(swarm))).await.into_iter().collect()
        })
    }
}

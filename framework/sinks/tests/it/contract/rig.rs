//! A node with one projection, and the totals that its read model should have.

use std::{collections::BTreeMap, sync::Arc};

use duractor::{
    EntityId, EntityRef, Node,
    projection::{Batch, FailurePolicy, ProjectionSpec, Worker},
    query::EventQuery,
};
use tempfile::TempDir;

use super::{
    Backend, TIMEOUT, errors, eventually,
    tally::{Add, Added, Remove, Tally, Totals},
    tap::{Probe, Tap},
};

const SHARDS: u16 = 2;

pub(crate) struct Rig<'a, B: Backend> {
    backend: &'a B,
    pub(crate) name: &'static str,
    pub(crate) node: Node,
    /// The sink of the newest version.
    pub(crate) sink: Arc<B::Sink>,
    pub(crate) probe: Arc<Probe>,
    /// The last acknowledged state of each entity, or `None` if it is gone.
    pub(crate) expected: BTreeMap<EntityId, Option<Totals>>,
    dir: TempDir,
}

pub(crate) fn id(key: &str) -> EntityId {
    EntityId::new("tally", key).unwrap()
}

impl<'a, B: Backend> Rig<'a, B> {
    /// Starts a node with version 1. Every version parks an event after its first failure.
    pub(crate) async fn start(backend: &'a B, name: &'static str) -> Self {
        let (dir, probe) = (tempfile::tempdir().unwrap(), Arc::default());
        let (node, sink) = Self::open(backend, name, &dir, &probe, &[1]).await;
        Self { backend, name, node, sink, probe, expected: BTreeMap::new(), dir }
    }

    /// Shuts the node down, and starts it with these versions. Version 2 has only the keys that
    /// start with `a`, so that readers can tell it from version 1.
    pub(crate) async fn restart(&mut self, versions: &[u32]) {
        self.node.shutdown().await;
        let opened = Self::open(self.backend, self.name, &self.dir, &self.probe, versions);
        (self.node, self.sink) = opened.await;
    }

    async fn open(
        backend: &B,
        name: &'static str,
        dir: &TempDir,
        probe: &Arc<Probe>,
        versions: &[u32],
    ) -> (Node, Arc<B::Sink>) {
        let mut builder = Node::builder(dir.path()).shards(SHARDS).register(Tally);
        let mut newest = None;
        for &version in versions {
            let sink = Arc::new(backend.sink(name, version, probe.poison.clone()));
            newest = Some(sink.clone());
            let tap = Tap { sink, probe: probe.clone(), checks_poison: !B::HAS_HANDLER };
            let query = EventQuery::of::<Tally>().key_prefix(if version == 2 { "a" } else { "" });
            let spec = ProjectionSpec::new(name, query, tap).version(version);
            builder = builder.project(spec.on_failure(FailurePolicy::Park { attempts: 1 }));
        }
        (builder.start().await.unwrap(), newest.unwrap())
    }

    pub(crate) fn entity(&self, key: &str) -> EntityRef<Tally> {
        self.node.entity(key).unwrap()
    }

    pub(crate) async fn add(&mut self, key: &str, amount: i64) {
        self.add_to(self.entity(key), amount).await;
    }

    pub(crate) async fn add_to(&mut self, entity: EntityRef<Tally>, amount: i64) {
        let totals = entity.ask(Add(amount)).await.unwrap();
        self.expected.insert(entity.id().clone(), Some(totals));
    }

    /// Adds to six entities, which cover both shards.
    pub(crate) async fn add_to_all(&mut self, amount: i64) {
        for key in ["a1", "a2", "a3", "b1", "b2", "b3"] {
            self.add(key, amount).await;
        }
    }

    pub(crate) async fn delete(&mut self, key: &str) {
        self.entity(key).ask(Remove).await.unwrap();
        self.expected.insert(id(key), None);
    }

    pub(crate) async fn read(&self, key: &str) -> Option<Totals> {
        self.backend.read(self.name, &id(key)).await
    }

    /// Waits until the projection has reached an entity's latest write.
    pub(crate) async fn wait_for(&self, entity: &EntityId) {
        let token = self.node.consistency_token(entity).await;
        let projections = self.node.projections();
        if let Err(error) = projections.wait_for(self.name, &token, TIMEOUT).await {
            panic!("{error}: {:#?}", projections.status().await);
        }
    }

    /// Waits for the projection, and asserts that the read model has the expected totals.
    pub(crate) async fn verify(&self) {
        for (entity, expected) in &self.expected {
            self.wait_for(entity).await;
            assert_eq!(self.backend.read(self.name, entity).await, *expected, "{entity}");
        }
    }

    /// Waits until a worker reports an error that contains `text`, and returns the error.
    pub(crate) async fn error_with(&self, text: &str) -> String {
        let mut found = None;
        let is_reported = async || {
            found = errors(&self.node).await.into_iter().find(|error| error.contains(text));
            found.is_some()
        };
        eventually(&format!("a worker fails with {text:?}"), is_reported).await;
        found.unwrap()
    }

    /// Returns the keys and the errors of the dead letters.
    pub(crate) async fn parked(&self) -> BTreeMap<String, String> {
        let letters = self.node.projections().dead_letters(self.name, 100).await.unwrap();
        letters.into_iter().map(|it| (it.entity.key().to_owned(), it.error)).collect()
    }

    /// Returns the last batch with changes that committed, and its worker.
    pub(crate) fn last_batch(&self) -> (Batch<Added>, Worker) {
        let applied = self.probe.applied.lock().unwrap();
        applied.iter().rfind(|(batch, _)| !batch.changes.is_empty()).unwrap().clone()
    }

    /// Verifies the read model, and stops the node.
    pub(crate) async fn finish(self) {
        self.verify().await;
        assert_eq!(self.parked().await, BTreeMap::new());
        self.node.shutdown().await;
    }
}

//! The handle through which applications and operators control projections.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, EventRecord, NodeId, Position, Seq, ShardId};
use tokio::time::{Instant, sleep};

use super::{
    controls::{Order, control},
    cursor::{Names, own_node},
    delivery::{KEY_PLACEHOLDER, read_parked},
    error::ProjectionError,
    inventory,
    monitor::gather,
    owner,
    parked::{Digest, Discard, Entry, List, Retry, digest},
    session::{ask_queue, queue_of},
    status::{DeadLetter, ProjectionStatus},
    token::{self, ConsistencyToken},
    wire::Gather,
};
use crate::{
    cluster::Cluster,
    entity::{
        error::AskError,
        system_state::{deletion::is_deletion, is_reserved},
    },
    runtime::{
        node_context::NodeContext,
        readers::{Controls, Reader, Report},
    },
};

/// How long an operation waits for the workers to obey it, and how often it checks.
const OBEY_TIMEOUT: Duration = Duration::from_secs(3);
const OBEY_INTERVAL: Duration = Duration::from_millis(20);
/// The number of consecutive failures that is a problem. A failover causes fewer.
const MIN_STREAK: u64 = 5;

/// A projection's name, and optionally one of its versions. Convert it from `"name"` to address all
/// versions that are not retired, or from `("name", 2)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProjectionName<'a> {
    name: &'a str,
    version: Option<u32>,
}

impl<'a> From<&'a str> for ProjectionName<'a> {
    fn from(name: &'a str) -> Self {
        Self { name, version: None }
    }
}

impl<'a> From<(&'a str, u32)> for ProjectionName<'a> {
    fn from((name, version): (&'a str, u32)) -> Self {
        Self { name, version: Some(version) }
    }
}

/// The projections of a cluster, as far as they are registered on this node. Get it from
/// [`Node::projections`](crate::Node::projections). Cheap to clone.
///
/// Changes are stored in the cluster, and last across restarts. Every method fails with
/// [`ProjectionError::Unknown`] for a name that is not registered, and with
/// [`ProjectionError::Ask`] if a shard is unavailable or a member's release is too old.
#[derive(Clone)]
pub struct Projections {
    shared: Arc<NodeContext>,
    cluster: Option<Cluster>,
}

/// One worker's dead-letter queue.
struct QueueRef<'a> {
    reader: &'a Reader,
    node: NodeId,
    shard: ShardId,
    id: EntityId,
}

#[allow(clippy::missing_errors_doc, reason = "the type's documentation lists them")]
impl Projections {
    pub(crate) fn new(shared: Arc<NodeContext>, cluster: Option<Cluster>) -> Self {
        Self { shared, cluster }
    }

    /// Returns the status of every version of every projection, ordered by name and version.
    /// Members that do not answer within 2 s are left out.
    pub async fn status(&self) -> Vec<ProjectionStatus> {
        let readers = &self.shared.observed.readers;
        if readers.all().is_empty() {
            return Vec::new();
        }
        let query = Gather { with_lag: true, ..Gather::default() };
        let answers = gather(&self.shared, self.cluster.as_ref(), query).await;
        let controls = readers.controls().unwrap_or_default();
        let context = (self.shared.journal.shards(), self.shared.env.clock.now());
        readers
            .all()
            .iter()
            .map(|it| ProjectionStatus::of(it, &controls, &answers, context))
            .collect()
    }

    /// Describes this node's workers that keep failing or have parked events. It sends no request,
    /// and the texts have no keys or payloads.
    #[must_use]
    pub fn local_problems(&self) -> Vec<String> {
        let readers = &self.shared.observed.readers;
        let workers = self.shared.projection_workers();
        let mut problems = Vec::new();
        for own in workers.chunk_by(|a, b| std::ptr::eq(a.0, b.0)) {
            let sum = |figure: fn(&Report) -> u64| -> u64 {
                own.iter().map(|(reader, shard)| readers.read(reader, *shard, figure)).sum()
            };
            let Reader { name, version, .. } = own[0].0;
            if let shards @ 1.. = sum(|it| (it.error.is_some() && it.streak >= MIN_STREAK).into()) {
                problems.push(format!(
                    "version {version} of the projection {name:?} keeps failing (shards: {shards})"
                ));
            }
            if let parked @ 1.. = sum(|it| it.parked) {
                problems.push(format!("version {version} of the projection {name:?} has parked events (entities: {parked})"));
            }
        }
        problems
    }

    /// Stops a projection after its current batches, and waits up to 3 s for that.
    pub async fn pause(
        &self,
        projection: impl Into<ProjectionName<'_>>,
    ) -> Result<(), ProjectionError> {
        self.set_paused(projection.into(), true).await
    }

    /// Lets a paused projection continue.
    pub async fn resume(
        &self,
        projection: impl Into<ProjectionName<'_>>,
    ) -> Result<(), ProjectionError> {
        self.set_paused(projection.into(), false).await
    }

    async fn set_paused(
        &self,
        projection: ProjectionName<'_>,
        paused: bool,
    ) -> Result<(), ProjectionError> {
        self.order(projection, |name, version, _| Order::Pause { name, version, paused }).await
    }

    /// Clears a projection's read model and its dead-letter queue, and builds it again from the
    /// first event. Readers see the incomplete read model meanwhile; a new
    /// [version](super::ProjectionSpec::version) avoids that. A paused projection stays paused.
    pub async fn reset(
        &self,
        projection: impl Into<ProjectionName<'_>>,
    ) -> Result<(), ProjectionError> {
        let reset = |name: String, version, controls: &Controls| {
            let resets = controls.switches(&name, version).resets.saturating_add(1);
            Order::Reset { name, version, resets }
        };
        self.order(projection.into(), reset).await
    }

    /// Records that you have removed the read model of a version that is retired or no longer
    /// registered. Until then, the [erasures](crate::erasure) of its kinds wait for it.
    ///
    /// # Errors
    ///
    /// - [`ProjectionError::StillRuns`] if the version runs on this node.
    /// - [`ProjectionError::Unknown`] if it never ran, or if the nodes remove its files themselves.
    pub async fn forget(&self, name: &str, version: u32) -> Result<(), ProjectionError> {
        control(&self.shared, Vec::new()).await?;
        let readers = &self.shared.observed.readers;
        let runs = |it: &&Reader| it.version == version && !readers.is_retired(it);
        let name = name.to_owned();
        if readers.versions(&name).iter().any(runs) {
            return Err(ProjectionError::StillRuns { name, version });
        }
        match inventory::forget(&self.shared, &name, version).await? {
            true => Ok(()),
            false => Err(ProjectionError::Unknown { name, version: Some(version) }),
        }
    }

    /// Waits until readers of a projection see the writes of a token. With a local sink, that is
    /// this node's copy.
    ///
    /// # Errors
    ///
    /// - [`ProjectionError::Timeout`] if that takes longer than `timeout`.
    /// - [`ProjectionError::Parked`] if the events of the token's entity are parked.
    /// - [`ProjectionError::ForeignToken`] if the token is from before a restore.
    pub async fn wait_for(
        &self,
        name: &str,
        token: &ConsistencyToken,
        timeout: Duration,
    ) -> Result<(), ProjectionError> {
        if self.shared.observed.readers.versions(name).is_empty() {
            return Err(ProjectionError::Unknown { name: name.to_owned(), version: None });
        }
        token::wait_for(&self.shared, name, token, timeout).await
    }

    /// Lists up to `max` parked entities, shard by shard, and oldest first within a shard.
    pub async fn dead_letters(
        &self,
        projection: impl Into<ProjectionName<'_>>,
        max: usize,
    ) -> Result<Vec<DeadLetter>, ProjectionError> {
        let mut letters = Vec::new();
        for queue in self.queues(projection.into(), None).await? {
            let list = List { entity: None, only_due: false, max: (max - letters.len()) as u64 };
            for (entity, entry) in ask_queue(&self.shared, &queue.id, &list).await? {
                let records = self.parked_records(&queue, entity, &entry).await?;
                let Some(first) = records.first() else { continue };
                letters.push(DeadLetter {
                    version: queue.reader.version,
                    node: queue.reader.is_local.then_some(queue.node),
                    entity: first.entity.clone(),
                    seq: first.seq,
                    event: first.event.name.to_string(),
                    events: records.len() as u64,
                    error: entry.error.replace(KEY_PLACEHOLDER, first.entity.local_key()),
                    since: entry.since,
                    is_retrying: entry.is_due,
                });
            }
        }
        Ok(letters)
    }

    /// Has the parked events of one entity, or of all, delivered again in order. Returns the number
    /// of dead letters, without waiting for the outcome. An event that fails is parked again.
    pub async fn retry(
        &self,
        projection: impl Into<ProjectionName<'_>>,
        entity: Option<&EntityId>,
    ) -> Result<u64, ProjectionError> {
        let mut count = 0;
        for queue in self.queues(projection.into(), entity).await? {
            count +=
                ask_queue(&self.shared, &queue.id, &Retry { entity: entity.map(digest) }).await?;
        }
        self.announce().await;
        Ok(count)
    }

    /// Skips the event of an entity that failed, and has the later ones delivered. The event stays
    /// in the journal, so a reset or a new version gets it again, as a replay.
    ///
    /// # Errors
    ///
    /// Returns [`ProjectionError::NotParked`] if there is no such event.
    pub async fn discard(
        &self,
        projection: impl Into<ProjectionName<'_>>,
        entity: &EntityId,
    ) -> Result<(), ProjectionError> {
        self.discard_if(projection.into(), entity, None).await
    }

    /// Like [`discard`](Self::discard), but only if the event that failed has this
    /// [sequence number](DeadLetter::seq). Repeating the call therefore never skips another event.
    pub async fn discard_event(
        &self,
        projection: impl Into<ProjectionName<'_>>,
        entity: &EntityId,
        seq: Seq,
    ) -> Result<(), ProjectionError> {
        self.discard_if(projection.into(), entity, Some(seq)).await
    }

    async fn discard_if(
        &self,
        projection: ProjectionName<'_>,
        entity: &EntityId,
        seq: Option<Seq>,
    ) -> Result<(), ProjectionError> {
        let parked = digest(entity);
        let mut is_discarded = false;
        for queue in self.queues(projection, Some(entity)).await? {
            let list = List { entity: Some(parked), only_due: false, max: 1 };
            for (_, entry) in ask_queue(&self.shared, &queue.id, &list).await? {
                let records = self.parked_records(&queue, parked, &entry).await?;
                if seq.is_none() || seq == records.first().map(|it| it.seq) {
                    // The event that failed may have been deleted, so it is not always the first.
                    let through = Position::from_u64(entry.after.to_u64() + 1);
                    let discard = Discard { entity: parked, after: entry.after, through };
                    is_discarded |= ask_queue(&self.shared, &queue.id, &discard).await?;
                }
            }
        }
        self.announce().await;
        let name = projection.name.to_owned();
        let entity = entity.clone();
        if is_discarded { Ok(()) } else { Err(ProjectionError::NotParked { name, entity }) }
    }

    /// Returns the current controls and the addressed versions.
    async fn find(
        &self,
        ProjectionName { name, version }: ProjectionName<'_>,
    ) -> Result<(Controls, Vec<&Reader>), ProjectionError> {
        let readers = &self.shared.observed.readers;
        let mut found = readers.versions(name);
        found.retain(|it| version.is_none_or(|version| version == it.version));
        if found.is_empty() {
            return Err(ProjectionError::Unknown { name: name.to_owned(), version });
        }
        let controls = control(&self.shared, Vec::new()).await?;
        // Another node may still use an older version of a local sink.
        found.retain(|it| version.is_some() || it.is_local || !readers.is_retired(it));
        Ok((controls, found))
    }

    /// Stores an order for each addressed version, and waits for the workers to obey it.
    async fn order(
        &self,
        projection: ProjectionName<'_>,
        order: impl Fn(String, u32, &Controls) -> Order,
    ) -> Result<(), ProjectionError> {
        let (controls, readers) = self.find(projection).await?;
        let orders = readers.iter().map(|it| order(it.name.to_owned(), it.version, &controls));
        let controls = control(&self.shared, orders.collect()).await?;
        let revision = controls.revision;
        let until = Instant::now() + OBEY_TIMEOUT;
        let mut controls = Some(controls);
        loop {
            let query = Gather { controls: controls.take(), ..Gather::default() };
            let answers = gather(&self.shared, self.cluster.as_ref(), query).await;
            let mut reports = answers.into_iter().filter_map(|it| it.1).flat_map(|it| it.reports);
            // A worker that has failed reads the controls when it restarts.
            let is_late = reports.any(|(name, _, _, report)| {
                name == projection.name && report.revision < revision && report.error.is_none()
            });
            if !is_late || Instant::now() >= until {
                return Ok(());
            }
            sleep(OBEY_INTERVAL).await;
        }
    }

    /// Makes the workers check their dead-letter queues.
    async fn announce(&self) {
        let controls = self.shared.observed.readers.controls();
        gather(&self.shared, self.cluster.as_ref(), Gather { controls, ..Gather::default() }).await;
    }

    /// Returns the queues of a projection's workers, or only those that could have an entity.
    async fn queues(
        &self,
        projection: ProjectionName<'_>,
        entity: Option<&EntityId>,
    ) -> Result<Vec<QueueRef<'_>>, ProjectionError> {
        let (controls, readers) = self.find(projection).await?;
        let shards = self.shared.map.get();
        let wanted = |shard: &ShardId| entity.is_none_or(|it| shards.of(it) == *shard);
        let mut queues = Vec::new();
        for reader in readers {
            let mut nodes = match self.cluster.as_ref().filter(|_| reader.is_local) {
                Some(cluster) => cluster.state().present().into_keys().map(|it| it.node).collect(),
                None => vec![own_node(&self.shared)],
            };
            nodes.dedup();
            let lineage = if reader.is_local {
                self.shared.lineage.state().lineage
            } else {
                self.shared.current_lineage()
            };
            let resets = controls.switches(reader.name, reader.version).resets;
            for shard in shards.shards().filter(wanted) {
                for &node in &nodes {
                    let names = Names::new(reader, lineage, resets, node);
                    let id = queue_of(&names.own, shard, &shards).map_err(AskError::from)?;
                    queues.push(QueueRef { reader, node, shard, id });
                }
            }
        }
        Ok(queues)
    }

    async fn parked_records(
        &self,
        queue: &QueueRef<'_>,
        entity: Digest,
        entry: &Entry,
    ) -> Result<Vec<EventRecord>, AskError> {
        let (end, _) = owner::end(&self.shared, queue.shard).await?;
        let map = self.shared.map.get();
        let source = ((queue.shard, &map), &queue.reader.filter);
        let (mut records, _) =
            read_parked(&self.shared, source, entity, (entry.after, end)).await?;
        records.retain(|record| !is_reserved(&record.event.name) || is_deletion(record));
        Ok(records)
    }
}

//! The trait that users implement for a read model, and its inputs.

use std::future::{Future, ready};

use duractor_journal::{Position, Seq, ShardId, Tenant, Timestamp};

use crate::{
    entity::{erased_effect::BoxError, event_sourced::EventSourced},
    services::singleton::Singleton,
};

/// Keeps a read model, such as a table, an index or another entity, up to date with the events of a
/// kind of entity. Register it with [`NodeBuilder::projection`](crate::NodeBuilder::projection).
///
/// For several kinds, versions, dead letters or a ready-made read model, use a
/// [`ProjectionSpec`](crate::projection::ProjectionSpec) instead.
///
/// A projection receives only committed events, starting with the first, and receives each entity's
/// events in order. Different shards are projected concurrently, and in a cluster on different
/// nodes, so every node must be able to reach the read model.
///
/// Events are delivered **at least once**: after a failure, crash or shard move, roughly the last
/// second of events is delivered again. A read model that stores its position atomically with its
/// updates processes each event **exactly once**; see [`resume`](Self::resume).
///
/// # Examples
///
/// ```
/// # use duractor::prelude::*;
/// use duractor::{Chunk, Projection, BoxError, Singleton};
/// use std::{collections::BTreeSet, sync::{Arc, Mutex}};
/// # #[derive(Event)] struct Deposited { cents: u64 }
/// # #[derive(Command)] #[command(reply = ())] struct Deposit { cents: u64 }
/// # struct Account;
/// # impl EventSourced for Account {
/// #     const KIND: &'static str = "account";
/// #     type State = u64;
/// #     type Event = Deposited;
/// #     type Commands = (Deposit,);
/// #     fn apply(cents: &mut u64, event: &Deposited) { *cents += event.cents; }
/// # }
/// # impl Handle<Deposit> for Account {
/// #     fn handle(&self, _: &u64, Deposit { cents }: Deposit, _: &Context) -> Effect<Self, ()> {
/// #         Self::persist(Deposited { cents }).no_reply()
/// #     }
/// # }
///
/// /// The accounts that have ever received a large deposit. Redelivered events change nothing.
/// struct Large(Arc<Mutex<BTreeSet<String>>>);
///
/// impl Projection for Large {
///     const NAME: &'static str = "large-deposits";
///     type Entity = Account;
///
///     async fn project(&self, chunk: Chunk<Deposited>, _: &Singleton) -> Result<(), BoxError> {
///         let large = chunk.events.into_iter().filter(|one| one.event.cents >= 1_000_000);
///         self.0.lock().unwrap().extend(large.map(|one| one.key));
///         Ok(())
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// let large = Large(Arc::default());
/// let node = Node::builder(dir.path()).register(Account).projection(large).start().await?;
/// # node.shutdown().await;
/// # Ok(())
/// # }
/// ```
pub trait Projection: Send + Sync + 'static {
    /// The projection's name, which must be unique among singletons and projections. Its position
    /// is stored under this name, so a node [refuses](crate::NodeBuilder::retire) a rename.
    const NAME: &'static str;
    /// The kind of entity whose events are projected. It must be registered. If it deletes events,
    /// it waits for the projection, but events that it deleted earlier are never delivered.
    type Entity: EventSourced;

    /// Applies the next events of a shard to the read model. `worker` gives access to entities and
    /// to the fencing token, and has the events' [metadata](Singleton::event_metadata). If the
    /// shard is lost, the future is dropped at its next `await`.
    ///
    /// # Errors
    ///
    /// After an error or a panic, the shard's worker is restarted like a
    /// [singleton](crate::NodeBuilder::singleton), and these events are delivered again. No event
    /// is ever skipped.
    fn project(
        &self,
        chunk: Chunk<<Self::Entity as EventSourced>::Event>,
        worker: &Singleton,
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Removes a [deleted](crate::Effect::delete) entity from the read model. It is called between
    /// chunks, after the entity's earlier events and before any later ones, and like them at least
    /// once.
    ///
    /// A deletion advances the position as a chunk does. For exactly-once processing, check
    /// [`Deletion::after`] and store [`Deletion::through`] in the transaction that applies it. The
    /// default passes an empty chunk to [`project`](Self::project), which does just that.
    ///
    /// # Errors
    ///
    /// Errors are handled as for [`project`](Self::project).
    fn deleted(
        &self,
        deletion: Deletion,
        worker: &Singleton,
    ) -> impl Future<Output = Result<(), BoxError>> + Send {
        let Deletion { shard, after, through, .. } = deletion;
        self.project(Chunk { shard, after, through, events: Vec::new() }, worker)
    }

    /// Returns where to resume in the [worker's shard](Singleton::shard). Defaults to
    /// [`Resume::Recorded`]. It is called whenever the worker starts and, after [`Resume::After`],
    /// also after every 10 s without a chunk.
    ///
    /// For exactly-once processing, [`project`](Self::project) should do the following in one
    /// transaction of the read model: fail unless the position stored for the shard is
    /// [`Chunk::after`], apply the events, and store [`Chunk::through`]. This method then returns
    /// the stored position, or [`Position::ZERO`] if there is none.
    ///
    /// # Errors
    ///
    /// Errors are handled as for [`project`](Self::project).
    fn resume(&self, worker: &Singleton) -> impl Future<Output = Result<Resume, BoxError>> + Send {
        let _ = worker;
        ready(Ok(Resume::Recorded))
    }

    /// Removes everything about an [erased](crate::erasure) entity from the read model. It is
    /// called at least once, and none of the entity's events follow. Events that were not yet
    /// projected never arrive. The default calls [`deleted`](Self::deleted), so implement this only
    /// if that keeps something, such as the key.
    ///
    /// An erasure does not advance the position: [`Deletion::through`] equals [`Deletion::after`].
    /// [`Deletion::seq`] is `i64::MAX`.
    ///
    /// The erasure waits until this call succeeds, and is overdue after `erasure.deadline_ms`.
    ///
    /// # Errors
    ///
    /// Errors are handled as for [`project`](Self::project).
    fn erased(
        &self,
        deletion: Deletion,
        worker: &Singleton,
    ) -> impl Future<Output = Result<(), BoxError>> + Send {
        self.deleted(deletion, worker)
    }

    /// Removes everything that the read model has from the [worker's shard](Singleton::shard),
    /// including a position that it stores. Defaults to doing nothing.
    ///
    /// After a restore or `force_new_cluster`, the read model may reflect events that no longer
    /// exist. This method is therefore called once for each shard in a new
    /// [lineage](Singleton::lineage), and after an operator's [reset](crate::projection::Projections::reset).
    /// All of the shard's events are then delivered again. If
    /// [`resume`](Self::resume) still returns a position afterwards, the worker fails.
    ///
    /// # Errors
    ///
    /// Errors are handled as for [`project`](Self::project). After an error or a crash, the method
    /// may be called again before the first event is delivered.
    fn reset(&self, worker: &Singleton) -> impl Future<Output = Result<(), BoxError>> + Send {
        let _ = worker;
        ready(Ok(()))
    }
}

/// Where a projection resumes in a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resume {
    /// At the position recorded in the cluster, which is updated about once a second.
    Recorded,
    /// After this position, which the read model stores.
    After(Position),
}

/// The next events of a shard: all that are available, up to the journal's read size.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk<V> {
    /// The shard that the events come from. Positions of different shards are unrelated.
    pub shard: ShardId,
    /// The previous chunk's `through`, or the position at which the projection resumed.
    pub after: Position,
    /// The projection's position after this chunk.
    pub through: Position,
    /// The events in commit order. Empty if the chunk only skips a deletion, or many events of
    /// other kinds so that they need not be read again after a restart.
    pub events: Vec<Committed<V>>,
}

/// A committed event, as delivered to a projection.
///
/// If an upcaster turns one old event into several, they share `seq` and `position` and are in the
/// same chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed<V> {
    /// The stored key of the event's entity, which is unique across tenants. It equals the
    /// [`local_key`](Self::local_key) in the default tenant.
    pub key: String,
    /// The event's sequence number. An entity's numbers increase, with gaps for the framework's own
    /// events.
    pub seq: Seq,
    /// The event's position in its shard's commit order.
    pub position: Position,
    /// When the event happened, by the clock of the node that wrote it.
    pub timestamp: Timestamp,
    /// The tags that [`EventSourced::tags`] returned when the event was written.
    pub tags: Vec<String>,
    /// The event, upcast to the newest version of its schema.
    pub event: V,
}

/// The deletion of an entity, as delivered to [`Projection::deleted`] and [`Projection::erased`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deletion {
    /// The entity's shard.
    pub shard: ShardId,
    /// The `through` of the previous chunk or deletion, or the position at which the projection
    /// resumed.
    pub after: Position,
    /// The projection's position after this deletion.
    pub through: Position,
    /// The stored key of the deleted entity, as in [`Committed::key`].
    pub key: String,
    /// The deletion's sequence number. The entity's events have lower numbers before it, and
    /// higher ones if the key is used again.
    pub seq: Seq,
    /// When the entity was deleted, by the clock of the node that deleted it.
    pub timestamp: Timestamp,
}

impl<V> Committed<V> {
    /// Returns the entity's tenant.
    #[must_use]
    pub fn tenant(&self) -> Tenant {
        Tenant::split_key(&self.key).0
    }

    /// Returns the entity's key within its tenant.
    #[must_use]
    pub fn local_key(&self) -> &str {
        Tenant::split_key(&self.key).1
    }
}

impl Deletion {
    /// Returns the entity's tenant.
    #[must_use]
    pub fn tenant(&self) -> Tenant {
        Tenant::split_key(&self.key).0
    }

    /// Returns the entity's key within its tenant.
    #[must_use]
    pub fn local_key(&self) -> &str {
        Tenant::split_key(&self.key).1
    }
}

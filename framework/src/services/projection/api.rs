//! What a user writes for a read model, and what that is given.

use std::future::{Future, ready};

use duractor_journal::{Position, Seq, ShardId, Timestamp};

use crate::{
    entity::{erased_effect::SideError, event_sourced::EventSourced},
    services::singleton::Singleton,
};

/// Keeps a read model up with the events of a kind of entity: a table, an index, another entity. Added by
/// [`NodeBuilder::projection`](crate::NodeBuilder::projection).
///
/// It is given committed events alone, those of an entity in their order, from the first one on. Different shards
/// are projected at the same time, and in a cluster on different nodes: there the read model is something that all
/// of them reach.
///
/// Events come **at least once**: after a failure, a crash or a move, those of the last second or so come again.
/// A read model that stores how far it is, together with what it makes of the events, has each **exactly once**:
/// see [`resume`](Self::resume).
///
/// ```
/// # use duractor::prelude::*;
/// use duractor::{Chunk, Projection, SideError, Singleton};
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
/// /// The accounts that ever got much at once. An event that comes again changes nothing.
/// struct Large(Arc<Mutex<BTreeSet<String>>>);
///
/// impl Projection for Large {
///     const NAME: &'static str = "large-deposits";
///     type Entity = Account;
///
///     async fn project(&self, chunk: Chunk<Deposited>, _: &Singleton) -> Result<(), SideError> {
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
    /// Its name, which no singleton or other projection has. How far it is, is stored under it: with another name
    /// it begins anew, at the first event.
    const NAME: &'static str;
    /// Whose events it is given. The kind must be registered, and must not delete events.
    type Entity: EventSourced;

    /// Brings the read model up with the next events of a shard. `worker` is for entities, and has the fencing
    /// token. Where the shard is lost, this is dropped at its next `await`.
    ///
    /// # Errors
    /// After an error or a panic the shard's worker is started again as a
    /// [singleton](crate::NodeBuilder::singleton) is, and these events come again: none is ever left out.
    fn project(
        &self,
        chunk: Chunk<<Self::Entity as EventSourced>::Event>,
        worker: &Singleton,
    ) -> impl Future<Output = Result<(), SideError>> + Send;

    /// Where to go on in the [worker's shard](Singleton::shard); [`Resume::Recorded`] unless written. Asked whenever its worker starts; after
    /// [`Resume::After`] also every 10 s in which there is no chunk.
    ///
    /// For exactly once, [`project`](Self::project) does this in one transaction of the read model: it fails
    /// unless what is stored for the shard is [`Chunk::after`], takes in the events, and stores
    /// [`Chunk::through`]. This function then answers what is stored, or [`Position::ZERO`].
    ///
    /// # Errors
    /// As of [`project`](Self::project).
    fn resume(&self, worker: &Singleton) -> impl Future<Output = Result<Resume, SideError>> + Send {
        let _ = worker;
        ready(Ok(Resume::Recorded))
    }
}

/// Where a projection goes on in a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resume {
    /// Where the cluster has it on record, which it brings up about once a second.
    Recorded,
    /// After this position, which the read model keeps. The cluster records nothing.
    After(Position),
}

/// The next events of a shard: as many as there are, up to what the journal reads at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk<V> {
    /// Whose log they are from. Positions of different shards have nothing to do with each other.
    pub shard: ShardId,
    /// The `through` of the chunk before it, or where the projection went on.
    pub after: Position,
    /// How far the projection is with this chunk.
    pub through: Position,
    /// In the order of their commits. None where many events of other kinds were passed: then they need not be read
    /// again after a restart.
    pub events: Vec<Committed<V>>,
}

/// An event, as a projection is given it.
///
/// Where an upcaster makes several events of an old one, they share `seq` and `position`, and are in one chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed<V> {
    /// The key of its entity.
    pub key: String,
    /// Its sequence number. Those of an entity grow, with gaps for what the framework keeps of it.
    pub seq: Seq,
    /// Its place in its shard's commit order.
    pub position: Position,
    /// When it happened, by the clock of the node that wrote it.
    pub timestamp: Timestamp,
    /// What [`EventSourced::tags`] said of it then.
    pub tags: Vec<String>,
    /// The event, brought up to the newest version of its schema.
    pub event: V,
}

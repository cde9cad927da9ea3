//! Entity references, through which commands are sent.

use std::{any::TypeId, future::IntoFuture, marker::PhantomData, sync::Arc, time::Duration};

use duractor_journal::{Ack, EntityId, Env, NodeId, RequestId, Seq, Tenant};
use futures_util::future::BoxFuture;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::{
    codec::command::{Command, transmitted},
    entity::{
        caller::{Recipient, TryAsk},
        command_set::check_known,
        context::{Kinds, SideEffectContext},
        effect::Handle,
        envelope::{asked, into_reply, unattended},
        erased_effect::{Options, Source},
        error::AskError,
        event_sourced::EventSourced,
        metadata::Metadata,
        pending_work::PendingWork,
    },
    runtime::{
        dispatch::await_reply,
        history::{RecordedEvent, Records, read, read_with_metadata, records, skip_earlier_lives},
        mailbox::{EntityRegistry, Mailbox, TELL_BACKLOG},
        remote_inspect,
        replica_cache::ReplicaRead,
        sending::{Destination, join_current_trace},
    },
    sharding::router::Outgoing,
    support::task::deadline,
};

/// The delay between attempts to confirm that this node has the newest events.
const CONFIRM_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long a history waits for the local replica to catch up before it asks the owner. Capped at a
/// quarter of the ask timeout.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(250);

/// A reference to one entity, whether or not it is in memory. Cheap to clone.
///
/// Obtain one from [`Node::entity`](crate::Node::entity).
pub struct EntityRef<E: EventSourced> {
    pub(crate) kind: Arc<EntityRegistry>,
    pub(crate) id: EntityId,
    /// Whether its commands are new work, which counts against the tenant's rate limit.
    is_limited: bool,
    entity: PhantomData<fn() -> E>,
}

impl<E: EventSourced> Clone for EntityRef<E> {
    fn clone(&self) -> Self {
        Self { kind: self.kind.clone(), id: self.id.clone(), ..*self }
    }
}

impl<E: EventSourced> EntityRef<E> {
    /// Returns a reference to a tenant's entity of kind `E` with this key.
    pub(crate) fn find_in(kinds: &Kinds, tenant: &Tenant, key: &str) -> Result<Self, AskError> {
        let kind = find_kind::<E>(kinds)?;
        let id = tenant.entity_id(E::KIND, key)?;
        Ok(Self { kind, id, is_limited: false, entity: PhantomData })
    }

    /// Makes the reference's commands count against the tenant's rate limit.
    pub(crate) fn limited(self) -> Self {
        Self { is_limited: true, ..self }
    }

    /// Admits one request. This happens before it is routed, so that no retry is rejected.
    pub(crate) fn admit(&self) -> Result<(), AskError> {
        match self.is_limited {
            true => self.kind.shared.admit_caller(&self.id, 1),
            false => Ok(()),
        }
    }

    /// Returns the entity's id.
    #[must_use]
    pub fn id(&self) -> &EntityId {
        &self.id
    }

    /// Returns whether a retry is executed again despite its request id. For `duractor-gateway`.
    #[doc(hidden)]
    #[must_use]
    pub fn ignores_request_ids(&self) -> bool {
        self.kind.settings().dedup_count == 0
    }

    /// Returns the node that runs the entity, or `None` if this node knows no leader for its shard.
    ///
    /// The result may already be out of date. It is not needed to send commands, which are routed
    /// automatically.
    #[must_use]
    pub fn owner(&self) -> Option<NodeId> {
        let shared = &self.kind.shared;
        let shard = shared.map.of(&self.id);
        let router = shared.router.as_ref()?;
        if self.kind.owns(shard) {
            return Some(router.me().node);
        }
        self.kind.known_leader(shard).or_else(|| router.known(shard)).map(|member| member.node)
    }

    /// Sends a command and waits for the reply: `entity.ask(Add { by: 2 }).await?`.
    ///
    /// The command is sent when the returned [`Ask`] is awaited or converted into a future. Use its
    /// methods to set options first. The reply arrives once everything that it depends on is
    /// committed.
    ///
    /// In a cluster, you can call this on any node. The command is routed to the node that runs the
    /// entity, and is retried within the timeout while leadership moves. An attempt that may have
    /// taken effect is retried only if the command has a [`request_id`](Ask::request_id). Otherwise
    /// the caller receives an error whose [`effect`](AskError::commit_status) is unknown.
    ///
    /// The command is handled after those that this node has already sent to the entity with
    /// [`tell`](Self::tell). Asks that are in flight together have no order.
    ///
    /// # Errors
    ///
    /// Awaiting the result can fail with any [`AskError`]. Use [`AskError::commit_status`] to check
    /// whether the command may have taken effect, and [`AskError::is_transient`] to decide whether
    /// to retry. Common errors are:
    ///
    /// - [`AskError::Busy`] or [`AskError::NodeBusy`] if too many commands are pending
    ///   (backpressure).
    /// - [`AskError::Timeout`] if no reply arrived in time.
    /// - [`AskError::Unavailable`] if the shard cannot be served, for example without a quorum.
    /// - [`AskError::Crashed`] if the handler panicked.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops waiting and retrying, but does not withdraw a command that was
    /// already sent. It may still take effect.
    #[must_use = "the command is not sent until this is awaited"]
    pub fn ask<C: Command>(&self, command: C) -> Ask<E, C>
    where
        E: Handle<C>,
    {
        let timeout = self.kind.settings().ask_timeout;
        Ask { entity: self.clone(), command, timeout, options: Options::default() }
    }

    /// Sends a command without waiting for a reply. Delivery is at most once.
    ///
    /// The tells that one task sends to one entity are handled in that order, and before the task's
    /// later asks, wherever the entity runs. A tell has no timeout in the mailbox or the stash. In
    /// a cluster, this node keeps it until it has been executed, and sends it again if the entity
    /// moves or its mailbox is full.
    ///
    /// A tell is lost, which is only logged, if the entity rejects it, if a node or link fails
    /// while it is unfinished, or if no owner accepts it for a minute. A node that shuts down waits
    /// one second for its tells; after that, they no longer follow an entity that moves.
    ///
    /// Use [`ask`](Self::ask) or [`Effect::deliver`](crate::Effect::deliver) if the command must
    /// not be lost. Use them for multi-megabyte commands too: commands sent with `tell` are
    /// transmitted in order, so large ones delay shard heartbeats.
    ///
    /// # Errors
    ///
    /// Returns an error if the command was not accepted. It has then had no effect.
    ///
    /// - [`AskError::Busy`] if the entity's mailbox on this node is full, or this node's unfinished
    ///   tells for the entity exceed its [`mailbox`](crate::EntitySettings::mailbox) by 1,024.
    /// - [`AskError::NodeBusy`] if the node has too many unfinished commands.
    /// - [`AskError::Codec`] if the node is in a cluster and the command cannot be encoded.
    ///
    /// # Examples
    ///
    /// ```
    /// # use duractor::prelude::*;
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/code/counter.rs"));
    /// # fn example(node: &Node) -> Result<(), AskError> {
    /// node.entity::<Counter>("visits")?.tell(Add { by: 1 })?;
    /// # Ok(()) }
    /// # fn main() {}
    /// ```
    pub fn tell<C: Command>(&self, command: C) -> Result<(), AskError>
    where
        E: Handle<C>,
    {
        self.tell_as(command, Source::Tell)
    }

    /// Sends a `tell`, or the command of an effect's `send`.
    pub(crate) fn tell_as<C: Command>(&self, command: C, source: Source) -> Result<(), AskError>
    where
        E: Handle<C>,
    {
        check_known::<E, C>()?;
        self.admit()?;
        let mut options = Options::from(source);
        join_current_trace(&self.kind, &self.id, &mut options);
        let Some(router) = &self.kind.shared.router else {
            let (command, ..) = transmitted(&command).map_err(AskError::Codec)?;
            return Ok(self.kind.offer(&self.id, unattended::<E, C>(command, options))?);
        };
        let payload = command.encode_oldest().map_err(AskError::Codec)?;
        let limit = self.kind.settings().mailbox.saturating_add(TELL_BACKLOG);
        router.tell(&Outgoing::of::<C>(&self.id, &payload, &options), limit, None)
    }

    /// Returns up to `max` of the entity's committed events, starting at sequence number `from`.
    /// The first event has number 1.
    ///
    /// Use it for an audit trail, for example. It reads the journal and does not load the entity
    /// into memory. Deleted events are omitted, and so are those from before the entity was last
    /// [deleted](crate::Effect::delete).
    ///
    /// All returned events are held in memory at once, so read a long history in pages, starting
    /// each page after the last sequence number of the previous one. A page with fewer than `max`
    /// events is the last. A page exceeds `max` only if an upcaster split its last event into
    /// several.
    ///
    /// In a cluster, a node with a replica of the shard reads locally, once that replica has
    /// everything committed before the call. A node whose replica does not catch up within 250 ms,
    /// for example because its disk is full or slow, queries the node that runs the entity. So does
    /// a node without a replica.
    ///
    /// # Errors
    ///
    /// - [`AskError::Journal`] if the events cannot be read.
    /// - [`AskError::Codec`] if an event cannot be decoded.
    /// - [`AskError::Unavailable`] or a similar error if no node could confirm within the
    ///   [`ask_timeout`](crate::EntitySettings::ask_timeout) that it has the newest events.
    pub async fn history(
        &self,
        from: Seq,
        max: u64,
    ) -> Result<Vec<RecordedEvent<E::Event>>, AskError> {
        read(self.newest_records(from).await?, max).await
    }

    /// Returns the [`history`](Self::history) with each event's metadata.
    ///
    /// # Errors
    ///
    /// See [`history`](Self::history).
    pub async fn history_with_metadata(
        &self,
        from: Seq,
        max: u64,
    ) -> Result<Vec<(RecordedEvent<E::Event>, Metadata)>, AskError> {
        read_with_metadata(self.newest_records(from).await?, max).await
    }

    /// Returns the records behind [`history`](Self::history), from the local replica if it catches
    /// up soon and otherwise from the owner.
    async fn newest_records(&self, from: Seq) -> Result<Records, AskError> {
        self.admit()?;
        let shared = &self.kind.shared;
        let ask_timeout = self.kind.settings().ask_timeout;
        if shared.router.is_none() {
            return self.records(from, false).await;
        }
        match timeout(CATCH_UP_TIMEOUT.min(ask_timeout / 4), self.records(from, false)).await {
            Ok(Ok(records)) => Ok(records),
            Ok(Err(error)) if !error.is_transient() => Err(error),
            _ => Ok(remote_inspect::records(shared, &self.id, from, ask_timeout)),
        }
    }

    /// Returns the entity's records, including the framework's own events. A node with a replica
    /// waits for it to catch up, because only local records are complete. With `all_lives`, they
    /// include those from before a deletion.
    pub(crate) async fn records(&self, from: Seq, all_lives: bool) -> Result<Records, AskError> {
        let shared = &self.kind.shared;
        let ask_timeout = self.kind.settings().ask_timeout;
        let expires_at = deadline(ask_timeout);
        loop {
            let shard = shared.map.of(&self.id);
            let here = self.kind.owns(shard) || shared.journal.has_replica(shard);
            if shared.router.is_some() && !here {
                return Ok(remote_inspect::records(shared, &self.id, from, ask_timeout));
            }
            let confirm = async {
                match &shared.router {
                    Some(_) if !self.kind.owns(shard) => {
                        let barrier = shared.journal.barrier(shard).await;
                        barrier.map(drop).map_err(AskError::journal)
                    }
                    _ => shared.confirm(shard).await,
                }
            };
            let confirmed = timeout_at(expires_at, confirm).await.unwrap_or_else(|_| {
                let reason =
                    "timed out waiting for the journal to confirm the newest events".to_owned();
                Err(AskError::Unavailable { shard, reason })
            });
            match confirmed {
                Ok(()) if all_lives => return Ok(records(&*shared.journal, &self.id, from)),
                Ok(()) => return self.local_records(from).await,
                Err(AskError::NotOwner { .. } | AskError::Unavailable { .. })
                    if shared.router.is_some()
                        && Instant::now() + CONFIRM_RETRY_INTERVAL < expires_at =>
                {
                    sleep(CONFIRM_RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the entity's pending deliveries, reminders and calls, and its dead letters.
    ///
    /// Loads the entity into memory. Can be called on any node.
    ///
    /// # Errors
    ///
    /// Fails like [`ask`](Self::ask).
    pub async fn pending_work(&self) -> Result<PendingWork, AskError> {
        let until = deadline(self.kind.settings().ask_timeout);
        remote_inspect::pending_work(&self.kind.shared, &self.id, until).await
    }

    /// Clears the entity's quarantine, so that the next command recovers it again. Returns `false`
    /// if it was not quarantined.
    ///
    /// Call this once the cause is fixed, for example after the events were repaired from another
    /// copy. Can be called on any node.
    ///
    /// # Errors
    ///
    /// Fails like [`ask`](Self::ask).
    pub async fn clear_quarantine(&self) -> Result<bool, AskError> {
        let until = deadline(self.kind.settings().ask_timeout);
        remote_inspect::release(&self.kind.shared, &self.id, until).await
    }

    /// Returns the entity's [`history`](Self::history) from this node's journal, regardless of
    /// which node owns the entity. The newest events may be missing.
    ///
    /// # Errors
    ///
    /// - [`AskError::Journal`] if the events cannot be read.
    /// - [`AskError::Codec`] if an event cannot be decoded.
    pub async fn local_history(
        &self,
        from: Seq,
        max: u64,
    ) -> Result<Vec<RecordedEvent<E::Event>>, AskError> {
        self.admit()?;
        read(self.local_records(from).await?, max).await
    }

    async fn local_records(&self, from: Seq) -> Result<Records, AskError> {
        let shared = &self.kind.shared;
        Ok(records(&*shared.journal, &self.id, skip_earlier_lives(shared, &self.id, from).await?))
    }
}

/// A command that has not been sent yet, returned by [`EntityRef::ask`]. Set any options, then
/// await it to send the command and receive the reply.
#[must_use = "the command is not sent until this is awaited"]
pub struct Ask<E: EventSourced, C: Command> {
    pub(crate) entity: EntityRef<E>,
    command: C,
    timeout: Duration,
    options: Options,
}

/// Defines the options of both [`Ask`] and a client's ask. The type needs the fields `timeout` and
/// `options`, and the method `env`.
macro_rules! ask_options {
    () => {
        /// Sets an idempotency key that makes the command safe to retry. A retry with the same
        /// request id receives the original reply and changes nothing, even across restarts.
        ///
        /// The id is remembered for [`dedup_age`](crate::EntitySettings::dedup_age), also if the
        /// handler rejects the command. Another command with the same id, or this one with other
        /// fields, fails with [`RequestIdReused`](crate::AskError::RequestIdReused). A read is handled
        /// again.
        ///
        /// If the kind's [`dedup_count`](crate::EntitySettings::dedup_count) is 0, nothing is
        /// remembered, and an attempt that may have taken effect is not retried. A client does not
        /// know that setting, so do not set an id there for such a kind: a retry would be executed
        /// again.
        pub fn request_id(mut self, id: RequestId) -> Self {
            self.options.request_id = Some(id);
            self
        }

        /// Sets a generated [`request_id`](Self::request_id), which enables automatic retries.
        ///
        /// In a cluster, an attempt lost with a node or a link is retried until the
        /// [`timeout`](Self::timeout) expires, and the command takes effect once. To retry safely
        /// after the timeout, choose the id yourself instead.
        pub fn with_generated_request_id(mut self) -> Self {
            self.options.request_id =
                $crate::entity::request::generate_request_id(&*self.env().entropy);
            self
        }

        /// Sets how long to wait for the reply. Defaults to
        /// [`EntitySettings::ask_timeout`](crate::EntitySettings::ask_timeout) on a node, and to 5
        /// seconds on a client.
        ///
        /// A command that is still in the mailbox when the timeout expires is dropped.
        pub fn timeout(mut self, timeout: Duration) -> Self {
            self.timeout = timeout;
            self
        }

        /// Attaches metadata, such as a correlation id or a trace context, and replaces any that
        /// was attached before. The handler can read it, it is stored with the command's events,
        /// and the command's deliveries and calls inherit it. So do all steps of a workflow that
        /// it starts.
        ///
        /// Besides the trace context, it can have 16 entries and 1,024 bytes, with printable ASCII
        /// keys of up to 64 bytes and values of up to 255. A `tracestate` keeps the members that
        /// fit in 255 bytes, and a `traceparent` adds about 70 bytes to each event.
        ///
        /// It does not identify the command: a duplicate request gets the original reply, whatever
        /// its metadata.
        /// Timers, reminders and schedules have none, and `tell`, `send`, side effects and
        /// activities pass on only the current span's trace context, if the node has a tracer.
        pub fn metadata(mut self, metadata: Metadata) -> Self {
            self.options.metadata = metadata;
            self
        }

        /// Allows the shard's owner to serve a read on its lease alone, without waiting for the
        /// journal to confirm that it still leads.
        ///
        /// The reply is up to date provided that clocks run at the same rate and the process was
        /// not paused. Otherwise it can be stale by the length of the drift or pause. This option
        /// has no effect on a single node or on commands that write.
        pub fn lease_read(mut self) -> Self {
            self.options.lease_read = true;
            self
        }

        /// Sets when the reply is sent. Defaults to [`Ack::Quorum`]. It has no effect on a
        /// standalone node.
        ///
        /// - [`Ack::Leader`] replies once the events are on the owner's disk. They are **lost** if
        ///   the owner fails before it has replicated them. Only this reply is early: side effects,
        ///   snapshots, reads and the replies to duplicate requests still wait for a quorum.
        /// - [`Ack::All`] replies once every voter has the events on disk. While one is down, the
        ///   command commits, but the caller receives [`AskError::Timeout`]. No other command
        ///   waits.
        pub fn ack(mut self, ack: Ack) -> Self {
            self.options.ack = ack;
            self
        }

        /// Executes the command only if the entity is at this revision. Otherwise the command fails
        /// with [`AskError::RevisionMismatch`].
        pub fn expected_revision(mut self, revision: Seq) -> Self {
            self.options.expected_revision = Some(revision);
            self
        }
    };
}
pub(crate) use ask_options;

/// Gives a [`TryAsk`] the options of the ask that it wraps, and implements [`Recipient`].
macro_rules! recipient {
    ($reference:ident, $ask:ident) => {
        impl<E: EventSourced> Recipient for $reference<E> {
            type Entity = E;
            type Error = AskError;
            type Ask<C: Command>
                = $ask<E, C>
            where
                E: Handle<C>;

            fn ask_of<C: Command>(this: &Self, command: C) -> $ask<E, C>
            where
                E: Handle<C>,
            {
                this.ask(command)
            }
        }

        impl<E: Handle<C>, C: Command<Reply = Result<T, X>>, T, X> $ask<E, C> {
            /// Merges the entity's own error with [`AskError`], so that one `?` handles both.
            pub fn flatten(self) -> TryAsk<Self> {
                TryAsk::new(self)
            }
        }

        impl<E: Handle<C>, C: Command> TryAsk<$ask<E, C>> {
            recipient!($ask: request_id(id: RequestId), with_generated_request_id());
            recipient!($ask: timeout(timeout: Duration), metadata(metadata: Metadata));
            recipient!($ask: lease_read(), ack(ack: Ack), expected_revision(revision: Seq));
        }
    };
    ($ask:ident: $($option:ident($($value:ident: $type:ty)?)),*) => {$(
        #[doc = concat!("See [`", stringify!($ask), "::", stringify!($option), "`].")]
        pub fn $option(self $(, $value: $type)?) -> Self {
            Self(self.0.$option($($value)?))
        }
    )*};
}
pub(crate) use recipient;

recipient!(EntityRef, Ask);

impl<E: Handle<C>, C: Command> Ask<E, C> {
    ask_options!();

    fn env(&self) -> &Env {
        &self.entity.kind.shared.env
    }

    /// Makes sure that the command's events are committed when its reply arrives.
    pub(crate) fn committed(self) -> Self {
        if self.options.ack == Ack::Leader { self.ack(Ack::Quorum) } else { self }
    }

    /// Sets a request id that the framework has composed, unless it is invalid.
    pub(crate) fn try_request_id(mut self, id: &str) -> Self {
        self.options.request_id = RequestId::new(id).ok();
        self
    }

    /// Reads from this node's own replica of the shard, regardless of which node owns it.
    ///
    /// The reply may be stale, and comes with the revision that it reflects. Nothing is sent to
    /// another node, so this works even without a quorum. The command's handler must be read-only;
    /// see [`AskStale`].
    pub fn stale(self) -> AskStale<E, C> {
        AskStale { ask: self }
    }
}

impl<E: Handle<C>, C: Command> IntoFuture for Ask<E, C> {
    type Output = Result<C::Reply, AskError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    /// Sends the command and returns a future that waits for the reply.
    fn into_future(self) -> Self::IntoFuture {
        let admitted = self.entity.admit();
        let Ask { entity: EntityRef { kind, id, is_limited, .. }, command, timeout, options } =
            self;
        match admitted.and_then(|()| Destination::new(kind, id, options, (timeout, is_limited))) {
            Ok(destination) => destination.send::<E, C>(command),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }
}

/// A reply from the local replica, which may be out of date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stale<R> {
    /// The handler's reply.
    pub reply: R,
    /// The revision that the handler saw. The entity may have advanced since.
    pub revision: Seq,
}

/// A read from this node's replica. Await it, as in `entity.ask(Get).stale().await?`.
///
/// The reply reflects a committed state that the entity actually had, including everything that
/// this node had applied when the read arrived. Successive reads on one node are monotonic, even
/// across a crash; reads on different nodes may not be. For that, the first read of a new event
/// may wait for one write to the node's disk.
///
/// # Errors
///
/// - [`AskError::NotARead`] if the handler does anything other than reply, such as persisting an
///   event or setting a timer.
/// - [`AskError::Unavailable`] if this node has no replica of the shard, lacks a required
///   snapshot, or does not finish the read within the timeout.
///
/// A failed read has no effect.
#[must_use = "the command is not sent until this is awaited"]
pub struct AskStale<E: EventSourced, C: Command> {
    ask: Ask<E, C>,
}

impl<E: Handle<C>, C: Command> IntoFuture for AskStale<E, C> {
    type Output = Result<Stale<C::Reply>, AskError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let admitted = self.ask.entity.admit();
        let Ask { entity: EntityRef { kind, id, .. }, command, timeout, options } = self.ask;
        let deadline = deadline(timeout);
        Box::pin(async move {
            check_known::<E, C>()?;
            admitted.and_then(|()| kind.shared.status.check_open())?;
            let shard = kind.shared.map.of(&id);
            if !kind.shared.journal.has_replica(shard) {
                return Err(AskError::unavailable(shard, "this node has no replica of the shard"));
            }
            let (reply, receiver) = oneshot::channel();
            let mailbox = Mailbox::new(&id, &kind);
            let read_done = mailbox.inspect(asked::<E, C>(command, options, reply));
            let Ok(revision) = timeout_at(deadline, read_done).await else {
                return Err(AskError::Timeout { entity: id }.into_read(shard));
            };
            let answered =
                await_reply(receiver, &id, deadline).await.map_err(|it| it.into_read(shard))?;
            Ok(Stale { reply: into_reply::<E, C>(answered), revision })
        })
    }
}

impl SideEffectContext {
    /// Returns a reference to an entity of the same tenant, like
    /// [`Node::entity`](crate::Node::entity).
    ///
    /// # Errors
    ///
    /// Fails like [`Node::entity`](crate::Node::entity), or with [`AskError::ShuttingDown`] if the
    /// node has shut down and been dropped.
    pub fn entity<E: EventSourced>(&self, key: &str) -> Result<EntityRef<E>, AskError> {
        let kinds = self.kinds.upgrade().ok_or(AskError::ShuttingDown)?;
        EntityRef::find_in(&kinds, &self.tenant(), key)
    }
}

/// Returns the registry of the entity kind `E`.
pub(crate) fn find_kind<E: EventSourced>(kinds: &Kinds) -> Result<Arc<EntityRegistry>, AskError> {
    let kind = kinds.get(&TypeId::of::<E>()).and_then(|kind| kind.clone().downcast().ok());
    kind.ok_or(AskError::NotRegistered { kind: E::KIND })
}

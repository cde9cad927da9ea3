//! The registry of one entity kind on a node: mailbox lookup, and limiting how many entities are in
//! memory.

use std::sync::{
    Arc,
    atomic::Ordering::{Relaxed, SeqCst},
};

use bytes::Bytes;
use duractor_journal::{EntityId, Member, ShardId};
use futures_util::future::BoxFuture;

use crate::{
    codec::command::Command,
    entity::{
        command_set::{CommandDecoder, RawCommand, door},
        envelope::RemoteReply,
        erased_effect::{BoxEnvelope, Completion, Options, Step},
        error::{AskError, is_unreadable},
        pending_work::PendingWork,
        settings::Eviction,
        system_state::{DedupResult, Origin, SystemState, is_reserved},
        txn::{Decide, DoTogether, Part, Prepare, RawStep},
        txn_envelope::StepEnvelope,
    },
    runtime::{
        idle_tracker::IdleTracker,
        mailbox::{EntityRegistry, Mailbox, RejectedCommand},
        memory_budget::Resize,
        node_context::{DynRegistry, NodeContext},
        replica_cache::ReplicaRead,
        stored_reply::or_stored_reply,
        system_commands::{inspect_system_state, wake},
    },
    sharding::router::InboundCommand,
    support::task::{gradually, spawn},
};

/// The most entities that one command passivates, which takes some milliseconds.
const EVICTIONS_AT_ONCE: usize = 1024;

impl EntityRegistry {
    /// Puts a command in its entity's mailbox.
    pub(crate) fn offer(
        self: &Arc<Self>,
        id: &EntityId,
        mut envelope: BoxEnvelope,
    ) -> Result<(), RejectedCommand> {
        self.shared.check_memory();
        loop {
            if let Err(error) = self.shared.status.check_open() {
                return Err(RejectedCommand { error, envelope });
            }
            match self.mailbox(id).push(envelope)? {
                None => return Ok(()),
                // The mailbox was just retired. Its directory entry is free, or soon will be.
                Some(again) => envelope = again,
            }
        }
    }

    /// Returns whether this node runs the shard's entities or is about to.
    pub(crate) fn owns(&self, shard: ShardId) -> bool {
        self.shared.shard(shard).is_some_and(|shard| shard.hold.check().is_ok())
    }

    /// Returns the shard's leader according to this node's replica.
    pub(crate) fn known_leader(&self, shard: ShardId) -> Option<Member> {
        self.shared.shard(shard).and_then(|shard| shard.hold.known_leader())
    }

    pub(super) fn mailbox(self: &Arc<Self>, id: &EntityId) -> Arc<Mailbox> {
        // Clone it out immediately: a mailbox must never be locked while a directory lock is held.
        if let Some(mailbox) = self.mailboxes.get(id) {
            return mailbox.clone();
        }
        self.mailboxes.entry(id.clone()).or_insert_with(|| Mailbox::new(id, self)).clone()
    }

    /// Returns the entity's mailbox, if it has one.
    pub(crate) fn find(&self, id: &EntityId) -> Option<Arc<Mailbox>> {
        self.mailboxes.get(id).map(|mailbox| mailbox.clone())
    }

    /// Returns the number of entities in memory.
    pub(crate) fn active(&self) -> usize {
        self.active.load(Relaxed)
    }

    /// Returns the decoder of a command, or an error if the kind does not accept it.
    pub(crate) fn decoder(&self, command: &str) -> Result<CommandDecoder, AskError> {
        door(&*self.rules.entity, command)
            .ok_or_else(|| AskError::unknown_command(self.name(), command))
    }

    /// Records that an incarnation is ready, which makes it eligible for eviction.
    pub(crate) fn activated(&self, mailbox: &Arc<Mailbox>, now: u64) {
        mailbox.usage.touch(now);
        self.idle().insert(now, mailbox.clone());
        self.shared.check_memory();
        if self.excess() > 0 {
            self.evict_one(now);
        }
    }

    /// Returns the mailboxes that match the predicate, in an order that depends only on their ids.
    pub(crate) fn all(&self, wanted: impl Fn(&Mailbox) -> bool) -> Vec<Arc<Mailbox>> {
        let wanted = self.mailboxes.iter().filter(|mailbox| wanted(mailbox));
        let mut all: Vec<_> = wanted.map(|mailbox| mailbox.clone()).collect();
        all.sort_by_cached_key(|mailbox| mailbox.id.hash64());
        all
    }

    /// Returns how many entities in memory exceed the limit. Remembered entities are exempt from
    /// it.
    fn excess(&self) -> usize {
        let settings = self.settings();
        let limit = settings.active_limit.min(self.capacity.load(Relaxed));
        let limit = if settings.remember { usize::MAX } else { limit };
        self.active.load(Relaxed).saturating_sub(limit)
    }

    /// Asks one entity to passivate, because the limit is exceeded.
    fn evict_one(&self, now: u64) {
        let victim = match self.settings().eviction {
            Eviction::LeastRecentlyUsed => self.idle().longest(u64::MAX, now),
            Eviction::LeastFrequentlyUsed => self.idle().coldest(now),
        };
        if let Some(mailbox) = victim {
            mailbox.request_passivation();
        }
    }

    /// Asks the longest-idle entity to passivate if it has been idle since `limit`. Returns `false`
    /// if there is none.
    fn evict(&self, limit: u64, now: u64) -> bool {
        let longest = self.idle().longest(limit, now);
        longest.inspect(|mailbox| mailbox.request_passivation()).is_some()
    }
}

/// Decodes a transaction step that was sent as a command.
fn read_step(
    entity: &EntityId,
    command: &str,
    version: u16,
    payload: &[u8],
) -> Result<RawStep, AskError> {
    match command {
        Prepare::NAME => {
            let prepare = Prepare::decode(version, payload).map_err(AskError::Codec)?;
            let Prepare { tx, command, version, payload, patience_ms } = prepare;
            let part = Part { entity: entity.clone(), command, version, payload };
            Ok(RawStep::Prepare { part, tx, patience_ms })
        }
        Decide::NAME => {
            let decide = Decide::decode(version, payload).map_err(AskError::Codec)?;
            let Decide { tx, number, commit } = decide;
            Ok(RawStep::Decide { tx, number, commit })
        }
        _ => Err(AskError::unknown_command(entity.kind(), command)),
    }
}

/// Decodes the command of one transaction participant. Its reply becomes part of the transaction's
/// reply.
fn read_part(
    kind: &EntityRegistry,
    part: Part,
    options: &Options,
) -> Result<BoxEnvelope, AskError> {
    let Part { entity, command, version, payload } = part;
    let door = kind.decoder(&command)?;
    // Read below if the command fails to decode, and otherwise unused.
    let (reply, mut decode_result) = RemoteReply::channel(entity.clone());
    door(RawCommand { version, payload, options: options.clone(), reply }).ok_or_else(|| {
        let decode_result = decode_result.try_recv().ok().and_then(Result::err);
        decode_result.unwrap_or(AskError::Lost { entity })
    })
}

/// Wraps the reply handle of a delivery. A command that this release cannot decode may have been
/// executed by another release. The sender then receives the original reply instead of a rejection.
fn recall_if_undecodable(
    kind: &Arc<EntityRegistry>,
    entity: &EntityId,
    origin: Origin,
    reply: RemoteReply,
) -> RemoteReply {
    let (kind, id) = (kind.clone(), entity.clone());
    RemoteReply::new(entity.clone(), move |reply_result| match reply_result {
        Err(error) if is_unreadable(&error) => {
            spawn(Box::pin(async move {
                let before = previous_reply(&kind, &id, origin).await;
                reply.send(before.and_then(|reply| reply.ok_or(error)));
            }));
        }
        reply_result => reply.send(reply_result),
    })
}

/// Returns the reply to a delivery that was already executed, or `None` if it was not.
async fn previous_reply(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    origin: Origin,
) -> Result<Option<Bytes>, AskError> {
    let judge = move |meta: &SystemState| meta.classify(&origin);
    match inspect_system_state(kind, id, judge).await? {
        DedupResult::Repeat(reply) => Ok(Some(reply.unwrap_or_default())),
        DedupResult::TooLate => Err(AskError::Forgotten { entity: id.clone() }),
        DedupResult::New | DedupResult::TooEarly => Ok(None),
    }
}

impl DynRegistry for EntityRegistry {
    fn name(&self) -> &'static str {
        self.rules.entity.kind()
    }

    fn active(&self) -> usize {
        EntityRegistry::active(self)
    }

    fn bytes(&self) -> usize {
        let sample = self.idle().sample();
        let sizes: Vec<_> = sample.iter().filter_map(|it| it.hibernated_bytes()).collect();
        sizes.iter().sum::<usize>() / sizes.len().max(1) * self.active()
    }

    fn inbound(self: Arc<Self>, inbound: InboundCommand) {
        let InboundCommand { entity, command, version, payload, options, reply } = inbound;
        if is_reserved(&command) {
            return match read_step(&entity, &command, version, &payload) {
                Ok(step) => self.step(entity, step, options, reply),
                Err(error) => reply.send(Err(error)),
            };
        }
        let reply = or_stored_reply(&self.shared.journal, &entity, &options, reply);
        let reply = match options.origin().cloned() {
            Some(origin) => recall_if_undecodable(&self, &entity, origin, reply),
            None => reply,
        };
        let Some(door) = door(&*self.rules.entity, &command) else {
            return reply.send(Err(AskError::unknown_command(self.name(), &command)));
        };
        let Some(envelope) = door(RawCommand { version, payload, options, reply }) else { return };
        self.offer(&entity, envelope).unwrap_or_else(RejectedCommand::reply);
    }

    fn hottest(&self, shard: ShardId, now: u64, n: usize) -> Vec<(u64, EntityId)> {
        let heat = |mailbox: Arc<Mailbox>| (mailbox.usage.heat(now), mailbox.id.clone());
        let mut found: Vec<_> =
            self.all(|mailbox| mailbox.shard() == shard).into_iter().map(heat).collect();
        found.sort_by_key(|hot| std::cmp::Reverse(hot.0));
        found.truncate(n);
        found
    }

    fn preload(self: Arc<Self>, id: EntityId) -> BoxFuture<'static, ()> {
        // The mailbox is not added to the directory, so this does not start the entity.
        Mailbox::new(&id, &self).refresh()
    }

    fn wake(self: Arc<Self>, id: &EntityId, tell: Completion) {
        self.offer(id, wake(tell)).unwrap_or_else(RejectedCommand::reply);
    }

    fn follow_ups(
        self: Arc<Self>,
        id: EntityId,
    ) -> BoxFuture<'static, Result<PendingWork, AskError>> {
        Box::pin(async move { inspect_system_state(&self, &id, PendingWork::of).await })
    }

    fn release(&self, id: &EntityId) -> bool {
        self.find(id).is_some_and(|mailbox| mailbox.release())
    }

    fn step(
        self: Arc<Self>,
        entity: EntityId,
        step: RawStep,
        options: Options,
        reply: RemoteReply,
    ) {
        let (name, step) = match step {
            RawStep::Decide { tx, number, commit } => {
                (Decide::NAME, Step::Decide { tx, number, commit })
            }
            RawStep::Consider { part, ready } => match read_part(&self, part, &options) {
                Ok(command) => (DoTogether::NAME, Step::Consider { command, ready }),
                Err(error) => return reply.send(Err(error)),
            },
            RawStep::Prepare { part, tx, patience_ms } => match read_part(&self, part, &options) {
                Ok(command) => (Prepare::NAME, Step::Prepare { tx, command, patience_ms }),
                Err(error) => return reply.send(Err(error)),
            },
        };
        let stepping = StepEnvelope::boxed(step, name, options, Some(reply));
        self.offer(&entity, stepping).unwrap_or_else(RejectedCommand::reply);
    }

    fn sweep(&self, now: u64) {
        self.shadows.sweep(now);
        self.spares.sweep();
        if self.mailboxes.capacity() > 8 * self.active().max(4096) {
            self.mailboxes.shrink_to_fit();
        }
        // At least 1, so that an entity reinserted at `now` is not found again immediately.
        let timeout = (self.settings().idle_timeout.as_millis() as u64).max(1);
        if let Some(limit) = now.checked_sub(timeout) {
            while self.evict(limit, now) {}
        }
        // The memory budget can put millions of entities in excess at once.
        let above_limit = self.active().saturating_sub(self.settings().active_limit);
        for _ in 0..self.excess().min(above_limit.max(10 * EVICTIONS_AT_ONCE)) {
            self.evict_one(now);
        }
    }

    fn resize(&self, resize: Resize, now: u64) {
        self.capacity.store(resize.apply(self.capacity.load(Relaxed), self.active()), Relaxed);
        if self.capacity.load(Relaxed) < self.settings().active_limit {
            (0..self.excess().min(EVICTIONS_AT_ONCE)).for_each(|_| self.evict_one(now));
        }
    }

    /// Makes every entity finish or reject its queued commands, and then passivate.
    fn close_all(&self, reject: bool) {
        for mailbox in self.all(|_| true) {
            mailbox.close(reject);
        }
    }

    fn evict_erased(&self, is_erased: &dyn Fn(&EntityId) -> bool) -> bool {
        let erased = self.all(|mailbox| is_erased(&mailbox.id));
        erased.iter().filter(|mailbox| mailbox.erased()).count() > 0
    }

    fn forget_all(&self) {
        // Drop the mailboxes outside the locks, because that drops their queued commands and
        // notifies the callers.
        let mailboxes = self.all(|_| true);
        mailboxes.iter().for_each(|mailbox| mailbox.abandon());
        self.mailboxes.clear();
        *self.idle() = IdleTracker::new();
    }

    fn stop_working(&self, shard: ShardId, reject: Option<&AskError>) {
        let works = |mailbox: &Mailbox| mailbox.working.load(SeqCst) || mailbox.is_busy();
        for mailbox in self.all(|mailbox| mailbox.shard() == shard && works(mailbox)) {
            mailbox.evict(reject);
        }
    }

    fn evict_gradually(&self, shard: ShardId) -> BoxFuture<'static, ()> {
        Box::pin(gradually(self.all(|mailbox| mailbox.shard() == shard), |mailbox| {
            mailbox.evict(None)
        }))
    }
}

impl NodeContext {
    /// Returns the registry of a kind, if this node has registered it.
    pub(crate) fn registry(&self, kind: &str) -> Option<Arc<EntityRegistry>> {
        let kinds = self.entities.get()?.kinds.upgrade()?;
        let mut all = kinds.values().filter_map(|it| it.clone().downcast::<EntityRegistry>().ok());
        all.find(|registry| registry.rules.entity.kind() == kind)
    }
}

//! The live output of the entities that this node owns.
//!
//! An entity has a *channel* while it has subscribers, or an attempt that has emitted a value. That
//! is a bounded list of numbered entries, which subscribers read at their own pace. It keeps the
//! entries of running attempts, and all others for some seconds.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt, mem,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use dashmap::DashMap;
use duractor_journal::{EntityId, Term};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, time::sleep};

use crate::{
    entity::emitted::Emitted,
    runtime::{feeds::Subscription, node_context::NodeContext},
    support::task::until,
};

/// The most bytes that a channel keeps, and the share of each entry besides its value.
const MAX_BYTES: usize = 1 << 20;
const ENTRY_BYTES: usize = 100;
/// The size at which a page ends. A subscriber that has stalled holds no more.
const PAGE_BYTES: usize = 16 << 10;
/// How long a channel and its entries are kept at least.
const LINGER: Duration = Duration::from_secs(10);

/// An entry, which may name the number of a call. Nodes exchange this type, like the next three, so
/// add variants only at the end and do not change fields.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Entry {
    Started(u64),
    Value(Option<u64>, Emitted),
    Ended(u64),
}

/// A subscriber's position.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The channel's random id, or 0 for a new subscriber.
    channel: u64,
    /// The number of the next entry.
    pub(crate) next: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    /// Set if the entries do not continue from the subscriber's position.
    pub(crate) join: Option<Join>,
    pub(crate) entries: Vec<Entry>,
    /// The position after the entries.
    pub(crate) end: Cursor,
}

/// A channel at the moment when a subscriber joins it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Join {
    /// The number of the first entry that is added afterwards.
    pub(crate) at: u64,
    /// The calls with a running attempt, each with the number of its `Started`.
    pub(crate) running: BTreeMap<u64, u64>,
}

/// A node's channels.
#[derive(Default)]
pub(crate) struct Outputs(DashMap<EntityId, Arc<Channel>>);

pub(crate) struct Channel {
    id: u64,
    epoch: Term,
    entries: Mutex<Entries>,
    changed: Notify,
    /// The entity's feed, which reports an erasure. The first subscriber sets it.
    pub(crate) feed: OnceLock<Subscription>,
}

#[derive(Default)]
struct Entries {
    /// The number of the oldest entry.
    first: u64,
    kept: VecDeque<Entry>,
    bytes: usize,
    /// See [`Join::running`].
    running: BTreeMap<u64, u64>,
    /// Whether the channel was opened since the last sweep.
    is_used: bool,
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + if let Self::Value(_, value) = self { value.bytes() } else { 0 }
    }
}

impl Entries {
    fn end(&self) -> u64 {
        self.first + self.kept.len() as u64
    }

    fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes();
        self.kept.push_back(entry);
        self.drop_while(|it| it.bytes > MAX_BYTES);
    }

    fn drop_while(&mut self, condition: impl Fn(&Self) -> bool) {
        while condition(self)
            && let Some(oldest) = self.kept.pop_front()
        {
            (self.first, self.bytes) = (self.first + 1, self.bytes - oldest.bytes());
        }
    }

    /// Returns the number of the oldest entry that a new subscriber needs.
    fn needed(&self) -> u64 {
        self.running.values().min().map_or(self.end(), |oldest| self.first.max(*oldest))
    }
}

impl Outputs {
    /// Returns an entity's channel for the epoch in which this node owns it.
    pub(crate) fn open(shared: &NodeContext, entity: &EntityId, epoch: Term) -> Arc<Channel> {
        let outputs = shared.state::<Arc<Self>>();
        let create = || {
            let (entries, changed, feed) = Default::default();
            let id = shared.env.entropy.next_u64() | 1;
            let channel = Arc::new(Channel { id, epoch, entries, changed, feed });
            shared.runtime.spawn(outputs.clone().sweep(entity.clone(), Arc::downgrade(&channel)));
            channel
        };
        let mut channel = outputs.0.entry(entity.clone()).or_insert_with(create);
        if channel.epoch != epoch {
            *channel = create();
        }
        channel.entries.lock().is_used = true;
        channel.clone()
    }

    /// Passes a handler's value to the entity's subscribers, if it has any.
    pub(crate) fn emit(&self, (entity, epoch): (&EntityId, Term), value: Emitted) {
        if let Some(channel) =
            self.0.get(entity).map(|it| it.clone()).filter(|it| it.epoch == epoch)
        {
            channel.change(|entries| entries.push(Entry::Value(None, value)));
        }
    }

    /// Ends the output of an entity's running attempts, so that no new subscriber gets it.
    pub(crate) fn end_all(&self, entity: &EntityId) {
        let Some(channel) = self.0.get(entity).map(|it| it.clone()) else { return };
        channel.change(|entries| {
            mem::take(&mut entries.running)
                .into_keys()
                .for_each(|it| entries.push(Entry::Ended(it)));
        });
    }

    /// Drops a channel's old entries, and then the channel itself once it is unused.
    async fn sweep(self: Arc<Self>, entity: EntityId, channel: Weak<Channel>) {
        let mut old = 0;
        loop {
            sleep(LINGER).await;
            self.0.remove_if(&entity, |_, it| {
                Arc::as_ptr(it) == channel.as_ptr()
                    && Arc::strong_count(it) == 1
                    && !mem::take(&mut it.entries.lock().is_used)
            });
            let Some(channel) = channel.upgrade() else { return };
            let mut entries = channel.entries.lock();
            let first = entries.needed().min(mem::replace(&mut old, entries.end()));
            entries.drop_while(|it| it.first < first);
            entries.kept.shrink_to_fit();
        }
    }
}

impl Channel {
    fn change<T>(&self, change: impl FnOnce(&mut Entries) -> T) -> T {
        let result = change(&mut self.entries.lock());
        self.changed.notify_waiters();
        result
    }

    /// Returns whether a subscriber has read this channel before.
    pub(crate) fn knows(&self, cursor: Cursor) -> bool {
        cursor.channel == self.id
    }

    /// Waits until there is something to read at a position.
    pub(crate) async fn passed(&self, cursor: Cursor) {
        let has_passed = || !self.knows(cursor) || self.entries.lock().end() > cursor.next;
        until(&self.changed, || has_passed().then_some(())).await;
    }

    pub(crate) fn read(&self, cursor: Cursor) -> Page {
        let mut all = self.entries.lock();
        all.is_used = true;
        let continues = self.knows(cursor) && (all.first..=all.end()).contains(&cursor.next);
        let from = if continues { cursor.next } else { all.needed() };
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let before = bytes;
            bytes += entry.bytes();
            before < PAGE_BYTES
        };
        let entries =
            Vec::from_iter(all.kept.range((from - all.first) as usize..).take_while(fits).cloned());
        let join = (!continues).then(|| Join { at: all.end(), running: all.running.clone() });
        Page { join, end: Cursor { channel: self.id, next: from + entries.len() as u64 }, entries }
    }
}

/// The output of one attempt of a call.
pub(crate) struct Emitter {
    shared: Weak<NodeContext>,
    entity: EntityId,
    epoch: Option<Term>,
    call: u64,
    /// Whether the entity has been deleted since it made the call.
    is_orphan: Arc<AtomicBool>,
    state: Mutex<State>,
}

enum State {
    Silent,
    /// The channel, and the number of the attempt's `Started`.
    Emitting(Arc<Channel>, u64),
    Ended,
}

/// A guard that ends an attempt's output.
pub(crate) struct EndOutput(pub(crate) Arc<Emitter>);

impl Emitter {
    pub(crate) fn new(
        shared: &Arc<NodeContext>,
        entity: &EntityId,
        (call, is_orphan): (u64, Arc<AtomicBool>),
    ) -> Arc<Self> {
        let epoch = shared.shard(shared.map.of(entity)).and_then(|shard| shard.hold.epoch());
        let (shared, entity) = (Arc::downgrade(shared), entity.clone());
        Arc::new(Self { shared, entity, epoch, call, is_orphan, state: Mutex::new(State::Silent) })
    }

    pub(crate) fn emit(&self, value: Emitted) {
        let (mut state, call) = (self.state.lock(), self.call);
        if let (State::Silent, Some(shared), Some(epoch)) =
            (&*state, self.shared.upgrade(), self.epoch)
            && shared.shard(shared.map.of(&self.entity)).is_some_and(|it| it.hold.is_held(epoch))
        {
            let channel = Outputs::open(&shared, &self.entity, epoch);
            let began = channel.change(|entries| {
                let began = entries.end();
                if !self.is_orphan.load(SeqCst) {
                    entries.running.insert(call, began);
                    entries.push(Entry::Started(call));
                }
                began
            });
            *state = State::Emitting(channel, began);
        }
        let State::Emitting(channel, began) = &*state else { return };
        channel.change(|entries| {
            if entries.running.get(&call) == Some(began) || planted!(StaleAttemptEmits) {
                entries.push(Entry::Value(Some(call), value));
            }
        });
    }

    /// Ends the output so far. A further value starts again.
    pub(crate) fn restart(&self) {
        self.finish(State::Silent);
    }

    fn finish(&self, next: State) {
        let mut state = self.state.lock();
        let State::Emitting(channel, began) = mem::replace(&mut *state, next) else { return };
        channel.change(|entries| {
            if entries.running.get(&self.call) == Some(&began) {
                entries.running.remove(&self.call);
                entries.push(Entry::Ended(self.call));
            }
        });
        if planted!(StaleAttemptEmits) {
            *state = State::Emitting(channel, began);
        }
    }
}

impl Drop for EndOutput {
    fn drop(&mut self) {
        self.0.finish(State::Ended);
    }
}

impl fmt::Debug for Emitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Emitter").field("call", &self.call).finish_non_exhaustive()
    }
}

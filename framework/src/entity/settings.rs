//! Per-kind entity settings: snapshots, limits and timeouts.

use std::time::Duration;

/// The settings for all entities of one kind.
///
/// # Examples
///
/// Start from the default and change what you need:
///
/// ```
/// use duractor::EntitySettings;
/// let settings = EntitySettings::default().snapshot_every(100).keep_snapshots(2);
/// assert_eq!(settings.snapshot_every, Some(100));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntitySettings {
    /// The number of events between snapshots. Defaults to `None`, which takes snapshots only when
    /// [`EventSourced::wants_snapshot`](crate::EventSourced::wants_snapshot) requests one.
    pub snapshot_every: Option<u64>,
    /// The number of snapshots kept per entity. Defaults to 2.
    pub keep_snapshots: usize,
    /// Whether to delete the events up to the oldest kept snapshot, once that snapshot is durable.
    /// Defaults to `false`.
    ///
    /// Deleted events can never be replayed. If every snapshot is then corrupted, the entity is
    /// quarantined.
    pub delete_events: bool,
    /// The schema version of the state, which is written into snapshots. Defaults to 1.
    ///
    /// Raise it when the state's type changes. Older snapshots are then passed to
    /// [`EventSourced::upgrade_state`](crate::EventSourced::upgrade_state).
    pub state_version: u16,
    /// How long an entity can go without commands before it is passivated. It recovers on the next
    /// command. Defaults to 2 minutes.
    pub idle_timeout: Duration,
    /// The maximum number of entities of this kind in memory on one node. Above it, the
    /// longest-idle entity is evicted. Defaults to 100,000, which takes 1.2 GB in addition to their
    /// states. Use `usize::MAX` for no limit.
    ///
    /// The limit is soft: busy entities and [remembered](Self::remember) entities are never
    /// evicted.
    ///
    /// A command for any key loads an entity, even if nothing was ever stored under that key. This
    /// limit therefore bounds the memory that requests for nonexistent keys can use. Lower it if
    /// keys come from outside your application.
    pub active_limit: usize,
    /// The policy that selects which entity to evict above [`active_limit`](Self::active_limit).
    /// Defaults to the least recently used.
    pub eviction: Eviction,
    /// The maximum number of queued and in-progress commands from callers per entity. Further
    /// commands fail with [`AskError::Busy`](crate::AskError::Busy). Defaults to 1,024.
    ///
    /// Like `stash`, `timers`, `outbox` and `reminders`, this limit never applies to *accepted
    /// work*: a command that comes from a delivery, a delivery's outcome, a reminder or a timer.
    pub mailbox: usize,
    /// The maximum number of stashed commands from callers per entity. The effective limit is
    /// always below `mailbox`. Defaults to 256.
    pub stash: usize,
    /// The number of active timers per entity above which a caller's command cannot add another.
    /// Defaults to 64.
    pub timers: usize,
    /// The maximum number of uncommitted batches per entity. Further commands wait in the mailbox.
    /// Defaults to 256.
    pub max_in_flight: usize,
    /// The maximum size in bytes of an entity's uncommitted events. One batch is always allowed,
    /// regardless of its size. Defaults to 1 MiB.
    pub max_in_flight_bytes: usize,
    /// The most requests that an entity keeps in its snapshots. It looks up the others in the
    /// journal, and does not delete their events until they expire. 0 disables deduplication.
    /// Defaults to 1,000.
    ///
    /// On the built-in log, a kind without [`delete_events`](Self::delete_events) keeps at most 16.
    pub dedup_count: usize,
    /// How long a request id is remembered, however many others follow. Defaults to 24 hours.
    pub dedup_age: Duration,
    /// The number of pending deliveries per entity at which backpressure begins. Defaults to 1,000.
    ///
    /// A caller's command that would exceed it is rejected with
    /// [`AskError::Busy`](crate::AskError::Busy), or with
    /// [`AskError::LimitReached`](crate::AskError::LimitReached) if it alone makes more deliveries
    /// than this.
    ///
    /// [Accepted work](Self::mailbox) may exceed it. While it does, callers' commands that deliver
    /// to this entity are rejected with `Busy` too.
    pub outbox: usize,
    /// The number of senders whose deliveries an entity tracks for deduplication. Defaults to
    /// 10,000.
    ///
    /// Above it, the senders that have been inactive longest are forgotten, provided that they have
    /// been inactive for two hours. Until then, the entity tracks more senders and logs a warning.
    pub senders: usize,
    /// The number of pending reminders per entity above which a caller's command cannot add
    /// another, and fails with [`AskError::LimitReached`](crate::AskError::LimitReached). Defaults
    /// to 64.
    pub reminders: usize,
    /// The number of times that the command of a delivery, its outcome or a reminder can be
    /// rejected before it is abandoned. Defaults to `u32::MAX`, so that the work waits until a
    /// release executes it or an operator [ends](crate::inspect::Inspector::end_work) it. Set a
    /// limit only if the work may be lost. 20 attempts take about two minutes.
    ///
    /// Only failures that a retry is unlikely to fix count as rejections, such as an unknown
    /// command or a failing handler. The count starts again when the node restarts or the shard
    /// moves. A reminder or a delivery outcome whose command this release cannot decode always
    /// waits for a release that can.
    pub delivery_attempts: u32,
    /// Whether entities that are in memory are restarted automatically after a node restart, or on
    /// the new node after a move. Defaults to `false`.
    ///
    /// A remembered entity stays in memory until an effect calls
    /// [`passivate`](crate::Effect::passivate); the idle timeout and the active limit do not apply.
    /// A delivery or a reminder that is still pending then loads it again, and it is remembered
    /// again. Starting an entity costs one write, unless it is already remembered.
    pub remember: bool,
    /// How long [`ask`](crate::EntityRef::ask) waits for a reply. Defaults to 5 seconds.
    pub ask_timeout: Duration,
    /// The initial delay before an entity restarts after a failed write or recovery. It doubles
    /// with each consecutive failure (exponential backoff). Defaults to 100 ms. A command that
    /// panics causes no delay.
    pub restart_min: Duration,
    /// The maximum delay before a failed entity restarts. Defaults to 10 seconds.
    pub restart_max: Duration,
    /// How long a generated request id is remembered, unless `dedup_age` is shorter. If its caller's
    /// timeout is longer, it is remembered like any other id. Defaults to 60 seconds.
    pub dedup_min_age: Duration,
    /// Whether backups encrypt each entity's data with a key of its own, which an
    /// [erasure](crate::erasure) destroys. The entity is then unreadable in existing backups too.
    /// Defaults to `false`.
    pub entity_keys: bool,
    /// Whether every [site](crate::site) accepts commands for this kind, also during a partition.
    /// Defaults to `false`, and must not change once the kind has events.
    ///
    /// For a store or a durable state, the last writer wins. An event-sourced kind receives the
    /// events of all sites in [`apply_from`](crate::EventSourced::apply_from). Such entities are
    /// only eventually consistent, and have no transactions, deliveries or reminders.
    pub multi_site: bool,
}

/// The policy that selects which entity to evict when too many are in memory. See
/// [`EntitySettings::eviction`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Eviction {
    /// Evicts the entity that has been idle longest.
    #[default]
    LeastRecentlyUsed,
    /// Evicts the least-used of the 8 longest-idle entities, where use counts decay with a
    /// half-life of about 8 seconds. Suits workloads in which many entities are used once and a few
    /// are used repeatedly.
    LeastFrequentlyUsed,
}

impl Default for EntitySettings {
    fn default() -> Self {
        Self {
            snapshot_every: None,
            keep_snapshots: 2,
            delete_events: false,
            state_version: 1,
            idle_timeout: Duration::from_secs(120),
            active_limit: 100_000,
            eviction: Eviction::LeastRecentlyUsed,
            mailbox: 1024,
            stash: 256,
            timers: 64,
            max_in_flight: 256,
            max_in_flight_bytes: 1 << 20,
            dedup_count: 1000,
            dedup_age: Duration::from_secs(24 * 60 * 60),
            dedup_min_age: Duration::from_secs(60),
            entity_keys: false,
            multi_site: false,
            outbox: 1000,
            senders: 10_000,
            reminders: 64,
            delivery_attempts: u32::MAX,
            remember: false,
            ask_timeout: Duration::from_secs(5),
            restart_min: Duration::from_millis(100),
            restart_max: Duration::from_secs(10),
        }
    }
}

impl EntitySettings {
    /// Applies the setters' lower bounds to fields that were assigned directly.
    pub(crate) fn checked(self) -> Self {
        let Self { keep_snapshots, mailbox, max_in_flight, senders, delivery_attempts, .. } = self;
        let snapshot_every = self.snapshot_every.map(|events| events.max(1));
        Self { snapshot_every, ..self }
            .keep_snapshots(keep_snapshots)
            .mailbox(mailbox)
            .max_in_flight(max_in_flight)
            .senders(senders)
            .delivery_attempts(delivery_attempts)
    }
}

/// Builder methods. Each sets the field of the same name, except `restart_backoff`, which sets
/// `restart_min` and `restart_max`. See the fields' documentation.
#[allow(missing_docs, reason = "each method sets the documented field of the same name")]
impl EntitySettings {
    #[must_use]
    pub fn snapshot_every(self, events: u64) -> Self {
        Self { snapshot_every: Some(events.max(1)), ..self }
    }

    #[must_use]
    pub fn keep_snapshots(self, keep_snapshots: usize) -> Self {
        Self { keep_snapshots: keep_snapshots.max(1), ..self }
    }

    #[must_use]
    pub fn delete_events(self, delete_events: bool) -> Self {
        Self { delete_events, ..self }
    }

    #[must_use]
    pub fn state_version(self, state_version: u16) -> Self {
        Self { state_version, ..self }
    }

    #[must_use]
    pub fn idle_timeout(self, idle_timeout: Duration) -> Self {
        Self { idle_timeout, ..self }
    }

    #[must_use]
    pub fn active_limit(self, entities: usize) -> Self {
        Self { active_limit: entities, ..self }
    }

    #[must_use]
    pub fn eviction(self, eviction: Eviction) -> Self {
        Self { eviction, ..self }
    }

    #[must_use]
    pub fn mailbox(self, mailbox: usize) -> Self {
        Self { mailbox: mailbox.max(1), ..self }
    }

    #[must_use]
    pub fn stash(self, stash: usize) -> Self {
        Self { stash, ..self }
    }

    #[must_use]
    pub fn timers(self, timers: usize) -> Self {
        Self { timers, ..self }
    }

    #[must_use]
    pub fn max_in_flight(self, batches: usize) -> Self {
        Self { max_in_flight: batches.max(1), ..self }
    }

    #[must_use]
    pub fn max_in_flight_bytes(self, max_in_flight_bytes: usize) -> Self {
        Self { max_in_flight_bytes, ..self }
    }

    #[must_use]
    pub fn dedup_count(self, dedup_count: usize) -> Self {
        Self { dedup_count, ..self }
    }

    #[must_use]
    pub fn dedup_age(self, dedup_age: Duration) -> Self {
        Self { dedup_age, ..self }
    }

    #[must_use]
    pub fn dedup_min_age(self, dedup_min_age: Duration) -> Self {
        Self { dedup_min_age, ..self }
    }

    #[must_use]
    pub fn multi_site(self, multi_site: bool) -> Self {
        Self { multi_site, ..self }
    }

    #[must_use]
    pub fn entity_keys(self, entity_keys: bool) -> Self {
        Self { entity_keys, ..self }
    }

    #[must_use]
    pub fn outbox(self, deliveries: usize) -> Self {
        Self { outbox: deliveries, ..self }
    }

    #[must_use]
    pub fn senders(self, senders: usize) -> Self {
        Self { senders: senders.max(1), ..self }
    }

    #[must_use]
    pub fn reminders(self, reminders: usize) -> Self {
        Self { reminders, ..self }
    }

    #[must_use]
    pub fn delivery_attempts(self, attempts: u32) -> Self {
        Self { delivery_attempts: attempts.max(1), ..self }
    }

    #[must_use]
    pub fn remember(self, remember: bool) -> Self {
        Self { remember, ..self }
    }

    #[must_use]
    pub fn ask_timeout(self, ask_timeout: Duration) -> Self {
        Self { ask_timeout, ..self }
    }

    #[must_use]
    pub fn restart_backoff(self, restart_min: Duration, restart_max: Duration) -> Self {
        Self { restart_min, restart_max: restart_max.max(restart_min), ..self }
    }
}

//! The memory that all queries, watches and exports of a node or client may read ahead.
//!
//! Records that a consumer has not taken are only a cache, because a stream can read them again
//! from its cursor. The budget therefore discards them instead of making a stream wait: those of
//! any consumer that has stalled, and those of the slowest consumers if it is exceeded. An export
//! cannot read again, so exports wait for their half of the budget instead.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};

use super::task::spawn;

/// The budget while the process's memory limit is unknown, and its range otherwise.
const DEFAULT_BYTES: usize = 64 << 20;
const RANGE: (u64, u64) = (16 << 20, 256 << 20);
/// The fraction of the memory limit that the budget is.
const SHARE: u64 = 8;
/// How long a consumer may take nothing before it counts as stalled.
const STALL_TIME: Duration = Duration::from_secs(5);
/// What a stalled consumer may keep while the budget is not exceeded.
const SMALL_BYTES: usize = 16 << 10;
/// The number of pages that streams which are behind read at a time, and what an export's counts as.
const TURNS: usize = 32;
const EXPORT_TURNS: u32 = 8;
/// How long a read keeps its turn, so that an unavailable shard does not hold up the others.
const TURN_TIME: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// What a stream has read ahead.
pub(crate) trait ReadAhead: Send + 'static {
    /// Whether the stream continues after a [`discard`](Self::discard). Otherwise it fails.
    const CAN_REREAD: bool = true;

    fn bytes(&self) -> usize;

    fn discard(&mut self);
}

pub(crate) struct StreamBudget {
    limit: AtomicUsize,
    turns: Semaphore,
    last_id: AtomicU64,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// The accounts that hold anything.
    holders: BTreeMap<u64, Weak<dyn Holder>>,
    /// The bytes that can be read again, and those that cannot.
    cached: usize,
    pinned: usize,
    is_sweeping: bool,
}

/// One stream's use of a budget.
pub(crate) struct Account<T: ReadAhead> {
    budget: Arc<StreamBudget>,
    id: u64,
    state: Mutex<State<T>>,
}

struct State<T> {
    data: T,
    charged: usize,
    /// Since when it has been the consumer's turn, unless it waits for data.
    idle_since: Option<Instant>,
    waker: Option<Waker>,
}

#[derive(Clone, Copy)]
struct Holding {
    id: u64,
    bytes: usize,
    can_reread: bool,
    idle: Option<Duration>,
}

trait Holder: Send + Sync {
    fn holding(&self) -> Holding;

    fn discard(self: Arc<Self>);
}

impl Default for StreamBudget {
    fn default() -> Self {
        let (last_id, table) = Default::default();
        Self { limit: DEFAULT_BYTES.into(), turns: Semaphore::new(TURNS), last_id, table }
    }
}

impl StreamBudget {
    /// Sizes the budget for the process's memory limit.
    pub(crate) fn fit(&self, memory_limit: u64) {
        self.limit.store((memory_limit / SHARE).clamp(RANGE.0, RANGE.1) as usize, Relaxed);
    }

    pub(crate) fn used(&self) -> usize {
        let table = self.table.lock();
        table.cached + table.pinned
    }

    pub(crate) fn open<T: ReadAhead>(self: &Arc<Self>, data: T) -> Arc<Account<T>> {
        let state = Mutex::new(State { data, charged: 0, idle_since: None, waker: None });
        Arc::new(Account { budget: self.clone(), id: self.last_id.fetch_add(1, Relaxed), state })
    }

    /// Reads a page of a stream that is behind. Call it in a task, because it holds up other reads
    /// if it is not polled.
    pub(crate) async fn in_turn<T>(&self, read: impl Future<Output = T>) -> T {
        leased(self.turns.acquire().await, read).await
    }

    /// Like [`in_turn`](Self::in_turn), for data that cannot be read again. A stream that holds
    /// none waits for room, which stalled streams lose to it.
    pub(crate) async fn with_room<T>(&self, holds_none: bool, read: impl Future<Output = T>) -> T {
        let has_room = || self.table.lock().pinned <= self.limit.load(Relaxed) / 2;
        loop {
            let turn = self.turns.acquire_many(EXPORT_TURNS).await;
            if !holds_none || has_room() {
                return leased(turn, read).await;
            }
            drop(turn);
            self.discard(|it| !it.can_reread && it.idle >= Some(STALL_TIME), has_room);
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether the data that can be read again fits this many quarters of its share.
    fn fits(&self, quarters: usize) -> bool {
        let (table, limit) = (self.table.lock(), self.limit.load(Relaxed));
        table.cached <= (limit - table.pinned.min(limit / 2)) / 4 * quarters
    }

    /// Discards the selected holdings, those of the slowest consumers first, until that is enough.
    fn discard(&self, selects: impl Fn(&Holding) -> bool, is_enough: impl Fn() -> bool) {
        let holders: Vec<_> = self.table.lock().holders.values().cloned().collect();
        let holders = holders.iter().filter_map(Weak::upgrade).map(|it| (it.holding(), it));
        let mut selected: Vec<_> = holders.filter(|it| selects(&it.0)).collect();
        selected.sort_by_key(|it| std::cmp::Reverse(it.0.idle));
        selected.into_iter().take_while(|_| !is_enough()).for_each(|it| it.1.discard());
    }

    async fn sweep(self: Arc<Self>) {
        loop {
            sleep(STALL_TIME / 5).await;
            let is_large = |it: &Holding| it.can_reread && it.bytes > SMALL_BYTES;
            self.discard(|it| is_large(it) && it.idle >= Some(STALL_TIME), || false);
            let mut table = self.table.lock();
            table.is_sweeping = table.cached > SMALL_BYTES;
            if !table.is_sweeping {
                return;
            }
        }
    }
}

async fn leased<T>(turn: impl Sized, read: impl Future<Output = T>) -> T {
    let mut read = pin!(read);
    let early = timeout(TURN_TIME, &mut read).await;
    drop(turn);
    match early {
        Ok(result) => result,
        Err(_) => read.await,
    }
}

impl<T: ReadAhead> Account<T> {
    /// Looks at the data. That is no sign of a consumer's progress.
    pub(crate) fn peek<R>(&self, look: impl FnOnce(&T) -> R) -> R {
        look(&self.state.lock().data)
    }

    /// Gives the consumer access to the data.
    pub(crate) fn take<R>(self: &Arc<Self>, take: impl FnOnce(&mut T) -> R) -> R {
        self.update(|state| {
            state.idle_since = Some(Instant::now());
            take(&mut state.data)
        })
    }

    /// Like [`take`](Self::take), for a consumer that may have to wait for a task's data.
    pub(crate) fn poll<R>(
        self: &Arc<Self>,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut T, &mut Context<'_>) -> Poll<R>,
    ) -> Poll<R> {
        self.update(|state| {
            let polled = poll(&mut state.data, cx);
            state.idle_since = polled.is_ready().then(Instant::now);
            state.waker = polled.is_pending().then(|| cx.waker().clone());
            polled
        })
    }

    /// Charges the data that a task has added.
    pub(crate) fn filled(self: &Arc<Self>) {
        self.update(State::wake).into_iter().for_each(Waker::wake);
    }

    fn update<R>(self: &Arc<Self>, change: impl FnOnce(&mut State<T>) -> R) -> R {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let bytes = state.data.bytes();
        let before = std::mem::replace(&mut state.charged, bytes);
        if bytes == before {
            return result;
        }
        let budget = &self.budget;
        let mut table = budget.table.lock();
        table.charge::<T>(before, bytes);
        match (before, bytes) {
            (_, 0) => drop(table.holders.remove(&self.id)),
            (0, _) => drop(table.holders.insert(self.id, Arc::downgrade(self) as _)),
            _ => {}
        }
        let must_sweep = bytes > SMALL_BYTES && !std::mem::replace(&mut table.is_sweeping, true);
        drop((table, state));
        if must_sweep {
            spawn(budget.clone().sweep().boxed());
        }
        // A stream keeps what it has just read, so that every stream makes progress.
        if bytes > before && !budget.fits(4) {
            budget.discard(|it| it.can_reread && it.id != self.id, || budget.fits(3));
        }
        result
    }
}

impl<T> State<T> {
    /// Makes it the consumer's turn, and returns its waker if it waits.
    fn wake(&mut self) -> Option<Waker> {
        self.idle_since.get_or_insert_with(Instant::now);
        self.waker.take()
    }
}

impl Table {
    fn charge<T: ReadAhead>(&mut self, before: usize, after: usize) {
        let total = if T::CAN_REREAD { &mut self.cached } else { &mut self.pinned };
        *total = *total - before + after;
    }
}

impl<T: ReadAhead> Holder for Account<T> {
    fn holding(&self) -> Holding {
        let state = self.state.lock();
        let idle = state.idle_since.map(|it| it.elapsed());
        Holding { id: self.id, bytes: state.charged, can_reread: T::CAN_REREAD, idle }
    }

    fn discard(self: Arc<Self>) {
        let waker = self.update(|state| {
            state.data.discard();
            state.wake()
        });
        waker.into_iter().for_each(Waker::wake);
    }
}

impl<T: ReadAhead> Drop for Account<T> {
    fn drop(&mut self) {
        let charged = self.state.get_mut().charged;
        if charged > 0 {
            let mut table = self.budget.table.lock();
            table.charge::<T>(charged, 0);
            table.holders.remove(&self.id);
        }
    }
}

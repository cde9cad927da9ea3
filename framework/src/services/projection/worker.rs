//! A projection's worker in one shard, which obeys the controls and feeds the shard's records to a
//! session.

use std::{
    collections::VecDeque, future::pending, panic::AssertUnwindSafe, pin::pin, sync::Arc,
    time::Duration,
};

use duractor_journal::{Position, ShardId, ShardMap, follow::Page, shard_map::PerShard};
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, Fuse, FusedFuture},
    stream::BoxStream,
};
use tokio::{
    sync::{Mutex, RwLock, oneshot},
    time::{Instant, sleep, sleep_until},
};

use super::{
    controls::control,
    cursor::{Names, own_node},
    handled::Handled,
    owner,
    plan::Plan,
    rewrites::Rewrites,
    session::Session,
    sink::{Site, Worker},
    spec::FailurePolicy,
    split, takeover,
};
use crate::{
    cluster::Cluster,
    entity::{
        erased_effect::{BoxError, panic_text},
        error::AskError,
    },
    runtime::{
        node_context::NodeContext,
        readers::{Changes, Report, Switches},
    },
    services::{query::reader::pages, singleton::Singleton},
    support::task::{AbortOnDrop, deadline, spawn, until},
};

/// How long to go without a batch before checking the position that a read model stores, and the
/// dead-letter queue.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A worker has caught up once it reaches the end of its shard within this time of reading it.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(1);
/// How many pages are read while a batch is applied, and the number of records from which no
/// further page joins the next batch.
const MAX_PAGES_AHEAD: usize = 16;
const MAX_RECORDS_AHEAD: usize = 1000;
/// The same limit in payload bytes.
const MAX_BYTES_AHEAD: usize = 1 << 20;

/// The longest interval between the flushes of a local sink, in seconds.
const MAX_FLUSH_PERIOD: u64 = 8;
/// How long a worker waits for the tier's store before it reads, and fails, without it.
const TIER_PATIENCE: Duration = Duration::from_secs(2);

/// What the workers of one version share on a node.
pub(super) struct Team {
    pub(super) plan: Plan,
    pub(super) site: Arc<Site>,
    pub(super) cluster: Option<Cluster>,
    /// See [`Session`]. There is one per shard, and all versions share them.
    pub(super) handled: Arc<PerShard<Mutex<Handled>>>,
    /// The kinds of which the read model needs every event, and those of them that delete events.
    pub(super) event_kinds: Vec<&'static str>,
    pub(super) deleting_kinds: Vec<&'static str>,
    pub(super) rewrites: Rewrites,
    /// Each worker holds a read lock, so that the sink is closed only after them.
    pub(super) running: RwLock<()>,
}

/// What a worker should do.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Orders {
    switches: Switches,
    is_retired: bool,
}

/// Runs a worker until it must finish or something fails.
pub(super) async fn run(team: Arc<Team>, singleton: Singleton) -> Result<(), BoxError> {
    let shared = singleton.shared()?;
    let reader = &team.plan.reader;
    await_tier(&shared).await;
    let _running = team.running.read().await;
    shared.status.check_open()?;
    let mut guard =
        ReportGuard { shared: &shared, team: &team, shard: singleton.shard(), error: None };
    let name = reader.name;
    let version = reader.version;
    let site = team.site.clone();
    let (caught_up_at, is_incomplete) = Default::default();
    let worker = Worker {
        singleton,
        name,
        version,
        site,
        caught_up_at,
        is_incomplete,
        resets: Arc::default(),
    };
    let ran =
        AssertUnwindSafe(Run { shared: &shared, team: &team, worker }.sessions()).catch_unwind();
    let ran = ran.await.unwrap_or_else(|panic| Err(panic_text(panic.as_ref()).into()));
    guard.error = ran.as_ref().err().map(ToString::to_string);
    ran
}

/// Waits briefly for the tier's store, which a program attaches just after its node has started.
async fn await_tier(shared: &NodeContext) {
    let is_missing = || shared.journal.tier().is_some_and(|tier| !tier.status().is_attached);
    let end = deadline(TIER_PATIENCE);
    while is_missing() && Instant::now() < end && shared.status.closed_error().is_none() {
        sleep(TIER_PATIENCE / 40).await;
    }
}

/// A guard that updates a worker's report when the worker ends or is dropped.
struct ReportGuard<'a> {
    shared: &'a NodeContext,
    team: &'a Team,
    shard: ShardId,
    error: Option<String>,
}

impl Drop for ReportGuard<'_> {
    fn drop(&mut self) {
        self.shared.observed.readers.update(&self.team.plan.reader, self.shard, |report| {
            (report.is_caught_up, report.has_started) = (false, self.error.is_some());
            report.failures += u64::from(self.error.is_some());
            report.streak = if report.error.is_some() { report.streak + 1 } else { 1 };
            report.error = self.error.take();
            if report.error.is_none() {
                // The projection may be reset before this node owns the shard again.
                report.forget_position();
            }
        });
    }
}

struct Run<'a> {
    shared: &'a Arc<NodeContext>,
    team: &'a Arc<Team>,
    worker: Worker,
}

impl Run<'_> {
    /// Runs one session after another, whenever the orders or the read model's position change.
    async fn sessions(mut self) -> Result<(), BoxError> {
        let shared = self.shared;
        let plan = &self.team.plan;
        let shard = self.worker.shard();
        loop {
            let map = shared.map.get();
            let mut in_sink = None;
            self.team.handled.grow(map.count(), |_| Mutex::default());
            if plan.reader.is_local {
                let (_, mut lineage) = owner::end(shared, shard).await?;
                if shared.admission.can_change() {
                    // A promotion changes no position, so a local read model continues.
                    shared.lineage.current().await;
                    lineage = shared.lineage.state().lineage;
                }
                self.worker.singleton = self.worker.singleton.clone().in_lineage(lineage);
                in_sink = plan.sink.active_version(&self.worker).await?;
                let shown = in_sink.unwrap_or(0);
                shared.observed.readers.set_active_here(plan.reader.name, shown, true);
            }
            self.read_controls().await?;
            let mut changes = shared.observed.readers.changes();
            let (orders, revision) = self.orders();
            if orders.is_retired {
                let retired =
                    Report { has_started: true, is_retired: true, revision, ..Report::default() };
                self.update(|report| {
                    *report = Report {
                        token: self.worker.token(),
                        applied: report.applied,
                        failures: report.failures,
                        ..retired
                    }
                });
                if self.idle(orders, &mut changes, &map).await {
                    continue;
                }
                return Ok(());
            }
            tokio::select! {
                biased;
                () = self.older_versions_started() => {}
                () = self.ending() => return Ok(()),
            }
            let handled = &self.team.handled[shard];
            let resets = orders.switches.resets;
            let names = Names::new(&plan.reader, self.worker.lineage(), resets, own_node(shared));
            let inherited = tokio::select! {
                biased;
                inherited = split::inherited(shared, (&plan.reader, &names), shard) => inherited?,
                again = self.idle(orders, &mut changes, &map) => if again { continue } else { return Ok(()) },
            };
            let mut session =
                Session::open(shared, (plan, &self.worker), handled, (resets, map.clone())).await?;
            session.rewrites =
                (plan.reader.is_local && plan.allows_late_flush).then_some(&self.team.rewrites);
            if let Some(position) = inherited {
                session.inherit(position).await?;
            }
            session.hand_over().await?;
            let is_incomplete = tokio::select! {
                biased;
                checked = session.is_incomplete(&self.team.event_kinds) => checked?,
                () = self.ending() => return Ok(()),
            };
            let end = self.end().await;
            if shard.0 == 0 && !plan.reader.is_local {
                in_sink = plan.sink.active_version(&self.worker).await?;
            }
            session.report(|report| {
                (report.has_started, report.is_retired, report.is_caught_up) = (true, false, false);
                (report.token, report.revision) = (self.worker.token(), revision);
                report.is_incomplete |= is_incomplete;
                self.tell_sink(report);
            });
            let followed = match orders.switches.paused {
                true => {
                    self.update(|report| report.error = None);
                    session.save().await?;
                    Ok(self.idle(orders, &mut changes, &map).await)
                }
                false => self.follow(&mut session, (orders, &mut changes), (end, in_sink)).await,
            };
            // A failure costs at most a needless warning, or a lag that is too high.
            let _ = match followed {
                Ok(_) if self.orders().0.switches.paused => session.pass_unselected().await,
                Ok(false) => session.pass_deleted(&self.team.deleting_kinds).await,
                _ => Ok(()),
            };
            // Save after a failure too. Otherwise a projection that fails more often than it saves
            // would never make progress. A retired version's data may be gone.
            let saved = session
                .save()
                .await
                .or_else(|error| if self.orders().0.is_retired { Ok(()) } else { Err(error) });
            match followed {
                Ok(false) => return saved,
                Ok(true) => saved?,
                Err(_) if self.orders().0.is_retired || shared.map.was_split(shard, &map) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads the controls. A worker that outdated ones cannot mislead starts even if that fails.
    async fn read_controls(&self) -> Result<(), AskError> {
        let read = control(self.shared, Vec::new()).await;
        let is_safe = self.shared.observed.readers.controls().is_some()
            && self.shared.observed.readers.versions(self.team.plan.reader.name).len() == 1
            && self.team.plan.on_failure == FailurePolicy::Retry
            && self.orders().0.switches.resets == 0;
        read.map(drop).or_else(|error| if is_safe { Ok(()) } else { Err(error) })
    }

    /// Returns the orders and the revision of the controls.
    fn orders(&self) -> (Orders, u64) {
        let readers = &self.shared.observed.readers;
        let reader = &self.team.plan.reader;
        let controls = readers.controls().unwrap_or_default();
        let switches = controls.switches(reader.name, reader.version);
        (Orders { switches, is_retired: readers.is_retired(reader) }, controls.revision)
    }

    /// Returns whether the orders are still these, and if so reports that the worker obeys them.
    fn still(&self, orders: Orders) -> bool {
        let (current, revision) = self.orders();
        if current == orders {
            self.update(|report| report.revision = revision);
        }
        current == orders
    }

    fn update(&self, change: impl FnOnce(&mut Report)) {
        self.shared.observed.readers.update(&self.team.plan.reader, self.worker.shard(), change);
    }

    fn tell_sink(&self, report: &Report) {
        let is_incomplete = report.is_incomplete && !self.team.plan.allows_missed_events;
        self.worker.is_incomplete.store(is_incomplete, std::sync::atomic::Ordering::SeqCst);
    }

    /// Waits until the worker should finish.
    async fn ending(&self) {
        match self.team.plan.reader.is_local {
            true => self.shared.status.closing().await,
            false => self.worker.singleton.ending().await,
        }
    }

    /// Waits for other orders or a split. Returns `false` if the worker should finish instead.
    async fn idle(&self, orders: Orders, changes: &mut Changes<'_>, map: &ShardMap) -> bool {
        while self.still(orders) {
            tokio::select! {
                biased;
                () = self.ending() => return false, () = self.shared.map.until_split(self.worker.shard(), map) => break,
                () = changes.changed() => {}
            }
        }
        true
    }

    /// Waits until the older versions have read their positions, which tell what is a replay.
    async fn older_versions_started(&self) {
        let readers = &self.shared.observed.readers;
        let reader = &self.team.plan.reader;
        let mut older = readers.versions(reader.name);
        older.retain(|it| it.version < reader.version);
        let has_started =
            |it: &&_| readers.read(it, self.worker.shard(), |report| report.has_started);
        until(&readers.progressed, || older.iter().all(has_started).then_some(())).await;
    }

    /// Returns the end of the shard, if the journal can tell.
    async fn end(&self) -> Option<Position> {
        match self.team.plan.reader.is_local {
            true => Some(owner::end(self.shared, self.worker.shard()).await.ok()?.0),
            false => self.shared.journal.end(self.worker.shard()).await.ok(),
        }
    }

    /// Flushes a local sink in a task of its own, so that batches do not wait for the disk.
    fn flush(&self, at: Position) -> BoxFuture<'static, Result<Position, BoxError>> {
        let team = self.team.clone();
        let worker = self.worker.clone();
        let (send, done) = oneshot::channel();
        let settings = self.shared.observed.readers.erasure_settings().clone();
        let flush = async move {
            let flush = async { team.plan.sink.flush(&worker).await };
            drop(send.send(team.rewrites.pace(&settings, flush).await));
        };
        let task = AbortOnDrop::new(&spawn(flush.boxed()));
        Box::pin(async move {
            let _task = task;
            done.await.map_err(|_| "the sink panicked while flushing")??;
            Ok(at)
        })
    }

    /// Feeds records to the session. Returns `false` if the worker should finish, and `true` if it
    /// should start another session.
    async fn follow(
        &self,
        session: &mut Session<'_>,
        (orders, changes): (Orders, &mut Changes<'_>),
        (end, in_sink): (Option<Position>, Option<u32>),
    ) -> Result<bool, BoxError> {
        let shared = self.shared;
        let Team { plan, cluster, deleting_kinds, .. } = &**self.team;
        let shard = self.worker.shard();
        let cluster = cluster.as_ref();
        let stream = pages(shared, (shard, &session.map), plan.reader.filter.clone(), session.at);
        let mut feed = Feed { stream, ahead: VecDeque::new() };
        let mut takeover = pin!(match shard.0 {
            0 => takeover::due(shared, cluster, plan, in_sink).fuse(),
            _ => Fuse::terminated(),
        });
        let mut flushing = Fuse::terminated();
        let (mut flush_began, mut flush_from) = (shared.time.start, shared.time.start);
        let mut goal = Some((end, Instant::now()));
        let mut recheck_at = Instant::now() + RECHECK_INTERVAL;
        let mut checked = session.at;
        loop {
            if let Some((end, since)) =
                goal.filter(|(end, _)| end.is_none_or(|it| session.scanned >= it))
            {
                let is_recent = end.is_some() && since.elapsed() <= CAUGHT_UP_WITHIN;
                goal = if is_recent { None } else { Some((self.end().await, Instant::now())) };
                if goal.is_some_and(|(end, _)| end.is_some_and(|it| session.scanned >= it)) {
                    goal = None;
                }
            }
            let is_caught_up = goal.is_none() && session.queue.entries.is_empty();
            self.update(|report| {
                report.is_caught_up = is_caught_up;
                report.error.take_if(|_| goal.is_none());
                self.tell_sink(report);
            });
            if goal.is_none() {
                self.worker.set_caught_up_at(session.at);
            }
            if checked != session.at {
                (recheck_at, checked) = (Instant::now() + RECHECK_INTERVAL, session.at);
            }
            let save_at = session.save_at.filter(|_| flushing.is_terminated());
            let needs_recheck = session.is_exact
                || !session.queue.entries.is_empty()
                || goal.is_some()
                || !deleting_kinds.is_empty();
            let handled = tokio::select! {
                biased;
                () = self.ending() => return Ok(false),
                () = changes.changed() => match self.still(orders) {
                    true => session.read_due().await,
                    false => return Ok(true),
                },
                () = at(save_at.map(|it| it.max(flush_from))) => if plan.reader.is_local {
                    flush_began = Instant::now();
                    (flushing, session.save_at) = (self.flush(session.at).fuse(), None);
                    Ok(())
                } else {
                    session.save().await?;
                    session.read_due().await
                },
                flushed = &mut flushing => {
                    session.flushed(flushed?);
                    if plan.allows_late_flush {
                        let uptime = shared.time.start.elapsed();
                        flush_from = shared.time.start + next_flush(uptime, flush_began.elapsed());
                    }
                    session.read_due().await
                }
                () = at(needs_recheck.then_some(recheck_at)) => {
                    recheck_at = Instant::now() + RECHECK_INTERVAL;
                    if !session.is_in_step().await? {
                        return Ok(true);
                    }
                    session.pass_deleted(deleting_kinds).await?;
                    session.read_due().await
                }
                () = &mut takeover => {
                    // The versions take turns, so that an older one cannot undo the switch.
                    let _turn = self.team.handled[ShardId(0)].lock().await;
                    takeover::activate(shared, cluster, plan, &self.worker).await
                }
                page = feed.next() => feed.reading_ahead(session.deliver(page?)).await,
            };
            handled?;
            session.redeliver().await?;
            // An in-memory log or read model never yields, and catching up may take a long time.
            tokio::task::yield_now().await;
        }
    }
}

/// Returns the uptime before which a local sink is not flushed again. A flush rewrites whole pages,
/// so a sink whose flushes take more than a tenth of the time gets fewer and larger ones. The
/// periods are powers of two, so that all shards still flush together.
fn next_flush(uptime: Duration, took: Duration) -> Duration {
    let period = ((took * 10).as_secs() + 1).min(MAX_FLUSH_PERIOD).next_power_of_two();
    Duration::from_secs(if period == 1 { 0 } else { (uptime.as_secs() / period + 1) * period })
}

async fn at(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}

/// A shard's pages, of which some are read while the previous batch is applied.
struct Feed {
    stream: BoxStream<'static, Result<Page, AskError>>,
    ahead: VecDeque<Result<Page, AskError>>,
}

impl Feed {
    async fn read(&mut self) -> Result<Page, AskError> {
        self.stream.next().await.unwrap_or(Err(AskError::ShuttingDown))
    }

    /// Returns the pages that were read ahead as one, or else waits for the next.
    async fn next(&mut self) -> Result<Page, AskError> {
        let Some(first) = self.ahead.pop_front() else { return self.read().await };
        let mut page = first?;
        while let Some(Ok(next)) = self.ahead.pop_front_if(|next| next.is_ok()) {
            page.records.extend(next.records);
            page.through = next.through;
        }
        Ok(page)
    }

    fn is_full(&self) -> bool {
        let records = || self.ahead.iter().flatten().flat_map(|page| &page.records);
        self.ahead.len() >= MAX_PAGES_AHEAD
            || self.ahead.back().is_some_and(Result::is_err)
            || records().nth(MAX_RECORDS_AHEAD).is_some()
            || records().map(|it| it.event.payload.len()).sum::<usize>() >= MAX_BYTES_AHEAD
    }

    async fn reading_ahead<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let is_full = self.is_full();
            tokio::select! {
                biased;
                output = &mut work => return output,
                page = self.read(), if !is_full => self.ahead.push_back(page),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_flushes_are_further_apart_up_to_a_limit() {
        let next = |ms| next_flush(Duration::from_millis(16_500), Duration::from_millis(ms));
        assert_eq!([99, 100, 250, 400, 60_000].map(|ms| next(ms).as_secs()), [0, 18, 20, 24, 24]);
    }
}

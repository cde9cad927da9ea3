//! The background task of erasure. Without incomplete erasures, a cluster node only compares a few
//! numbers in memory once a second, and a standalone node waits for its first request.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::FutureExt;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use super::{owner, purge, service::Erasures, state::ErasureState, tenant, wire::Progress};
use crate::{
    config::ErasureSection,
    support::task::{AbortOnDrop, spawn},
};

/// How often the node looks for work, without and with incomplete erasures.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const BUSY_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the task, and makes the node report its progress to the other members.
pub(crate) fn start(service: Arc<Erasures>) -> AbortOnDrop {
    if let Some(cluster) = &service.cluster {
        let service = Arc::downgrade(&service);
        cluster.answer(move |progress: Progress| {
            let service = service.upgrade();
            Box::pin(async move {
                let Some(service) = service else { return Vec::new() };
                purge::report(&service, &progress).await
            })
        });
    }
    AbortOnDrop::new(&spawn(run(service).boxed()))
}

async fn run(service: Arc<Erasures>) {
    let [to_sweep, to_prepare, to_purge, to_complete] = [(); 4].map(|()| Notify::new());
    let sweep = async {
        let mut failing = BTreeSet::new();
        loop {
            to_sweep.notified().await;
            let began = Instant::now();
            for shard in service.shards().filter(|shard| service.epoch(*shard).is_ok()) {
                match tenant::finish(&service, shard).await {
                    Ok(()) => drop(failing.remove(&shard)),
                    Err(error) if failing.insert(shard) => {
                        tracing::warn!(shard = shard.0, %error, "cannot erase a tenant; will retry");
                    }
                    Err(_) => {}
                }
            }
            sleep(began.elapsed().max(IDLE_INTERVAL)).await;
        }
    };
    let prepare = async {
        loop {
            to_prepare.notified().await;
            let began = Instant::now();
            owner::prepare(&service).await;
            let pause = (began.elapsed() * ErasureSection::PAUSE_FACTOR).max(BUSY_INTERVAL);
            sleep(service.settings().limit(pause)).await;
        }
    };
    let complete = async {
        loop {
            to_complete.notified().await;
            owner::complete(&service).await;
        }
    };
    tokio::select! {
        biased;
        () = service.shared.status.closing() => {}
        () = watch(&service, [&to_sweep, &to_prepare, &to_purge, &to_complete]) => {}
        () = sweep => {}
        () = prepare => {}
        () = keep_purging(&service, &to_purge) => {}
        () = complete => {}
    }
}

/// Wakes the parts that have work, and updates the metrics.
async fn watch(service: &Erasures, [to_sweep, to_prepare, to_purge, to_complete]: [&Notify; 4]) {
    let mut interval = Some(IDLE_INTERVAL);
    let mut is_used = false;
    loop {
        is_used |= match interval {
            Some(interval) => timeout(interval, service.changed.notified()).await.is_ok(),
            None => service.changed.notified().map(|()| true).await,
        };
        let (mut pending, mut overdue) = (0, 0);
        // An erasure can commit unannounced: on another node, or after its request has failed.
        let mut must_poll = is_used || service.shared.router.is_some();
        for shard in service.shards() {
            let is_due = purge::is_due(service, shard).await.ok();
            must_poll |= is_due != Some(false);
            if is_due == Some(true) {
                to_purge.notify_one();
            }
            let (Ok(_), Ok(register)) = (service.epoch(shard), service.register(shard).await)
            else {
                must_poll = true;
                continue;
            };
            if !register.unswept.is_empty() {
                must_poll = true;
                to_sweep.notify_one();
            }
            if register.unprepared().next().is_some() {
                to_prepare.notify_one();
            }
            if !register.rounds.is_empty() {
                to_complete.notify_one();
            }
            let is_overdue = |at| service.shared.env.clock.now() > service.deadline(at);
            pending += register.open.len() as u64;
            overdue += register.open.iter().take_while(|open| is_overdue(open.at)).count() as u64;
        }
        let state = service.shared.state::<ErasureState>();
        service.shared.observed.pending_erasures.store(pending, Relaxed);
        if state.overdue.swap(overdue, Relaxed) == 0 && overdue > 0 {
            tracing::error!(overdue, "erasures are overdue");
        }
        interval =
            if pending > 0 { Some(BUSY_INTERVAL) } else { must_poll.then_some(IDLE_INTERVAL) };
    }
}

async fn keep_purging(service: &Erasures, wanted: &Notify) {
    loop {
        wanted.notified().await;
        // Erasures that are requested together are prepared one shard after the other.
        sleep(BUSY_INTERVAL).await;
        let mut is_due = false;
        for shard in service.shards() {
            is_due = is_due || purge::is_due(service, shard).await.unwrap_or(false);
        }
        if !is_due {
            continue;
        }
        let waited = || service.shared.journal.purger().map_or(Duration::ZERO, |it| it.waited());
        let (began, waited_before) = (Instant::now(), waited());
        let error = purge::purge(service).await.err().map(|error| error.to_string());
        if let Some(error) = &error {
            tracing::warn!(error, "failed to purge erased data; will retry");
        }
        let worked = began.elapsed().saturating_sub(waited().saturating_sub(waited_before));
        let settings = service.settings();
        let pause = match error {
            Some(_) => settings.pause_after(Duration::ZERO).max(settings.limit(IDLE_INTERVAL)),
            None => settings.pause_after(worked),
        };
        service.state().purge_error = error;
        sleep(pause).await;
    }
}

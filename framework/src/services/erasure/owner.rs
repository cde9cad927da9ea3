//! Taking erasures through their stages, in the shards that this node owns.

use std::{collections::BTreeMap, iter::successors, sync::Arc, time::Duration};

use duractor_journal::{Member, Seq, ShardId, erasure::Erasure};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{sleep, timeout};

use super::{
    caller::{ask, unexpected},
    elsewhere, purge, references,
    register::{self, HAS_NOTICE, IS_NOTICE, NO_TRANSACTIONS, Open, Step},
    service::{Digests, Erasures},
    wire::{Progress, Purged, Request, Response},
};
use crate::{
    entity::error::AskError,
    runtime::readers::ErasureObstacle,
    services::{
        erasure_notice as notice,
        projection::{inventory::Inventory, monitor::ask_peers},
    },
};

/// The most erasures that are prepared at a time, in all shards and in one.
const MAX_PREPARED: usize = 8192;
const MAX_PER_SHARD: usize = 2048;
/// The time limits for a step of a coordinator scan, for cleaning a shard, and for a report.
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);
const CLEAN_TIMEOUT: Duration = Duration::from_secs(120);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before the backups and the other sites are asked again.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);

/// The erasures of one shard that wait for no projection.
struct Ready {
    shard: ShardId,
    erasures: Vec<Open>,
}

impl Ready {
    fn with_transactions(&self) -> impl Iterator<Item = [u8; 32]> {
        let unsure = self.erasures.iter().filter(|open| open.flags & NO_TRANSACTIONS == 0);
        unsure.map(|open| open.erasure.digest)
    }
}

/// Prepares the erasures that are ready. They share one scan of the coordinators.
pub(super) async fn prepare(service: &Erasures) {
    if !ask_peers(&service.shared, service.cluster.as_ref()).await {
        return;
    }
    let mut all = Vec::new();
    let mut left = MAX_PREPARED;
    for shard in service.shards().filter(|shard| service.epoch(*shard).is_ok()) {
        match ready(service, shard, left.min(MAX_PER_SHARD)).await {
            Ok(ready) if ready.erasures.is_empty() => {}
            Ok(ready) => {
                left -= ready.erasures.len();
                all.push(ready);
            }
            Err(error) => note(service, shard, Err(error)),
        }
    }
    let (scanned, simple): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|it| it.with_transactions().next().is_some());
    let finish = async |ready: Ready, needs: Result<Vec<(ShardId, Seq)>, AskError>| {
        let shard = ready.shard;
        let cleaned = timeout(CLEAN_TIMEOUT, async { clean(service, ready, needs?).await }).await;
        let reason = "removing the references to erased entities timed out".to_owned();
        note(service, shard, cleaned.unwrap_or(Err(AskError::Unavailable { shard, reason })));
    };
    for ready in simple {
        finish(ready, Ok(Vec::new())).await;
    }
    if !scanned.is_empty() {
        let digests: Vec<_> = scanned.iter().flat_map(Ready::with_transactions).collect();
        let map = service.map();
        let needs = try_join_all(map.shards().map(|shard| scan(service, shard, &digests))).await;
        if service.shared.map.count() > map.count() {
            // A split may have hidden coordinators from the scan, so the next round repeats it.
            return;
        }
        for ready in scanned {
            finish(ready, needs.clone()).await;
        }
    }
}

fn note(service: &Erasures, shard: ShardId, result: Result<(), AskError>) {
    let errors = &mut service.state().prepare_errors;
    match result {
        Ok(()) => drop(errors.remove(&shard)),
        Err(error) => {
            if errors.insert(shard, error.to_string()).is_none() {
                tracing::warn!(shard = shard.0, %error, "failed to prepare erasures; will retry");
            }
        }
    }
}

/// Returns up to `max` of a shard's oldest unprepared erasures, as far as they are ready.
async fn ready(service: &Erasures, shard: ShardId, max: usize) -> Result<Ready, AskError> {
    let unprepared: Vec<_> =
        service.register(shard).await?.unprepared().take(max).cloned().collect();
    let mut ready = Ready { shard, erasures: Vec::new() };
    // The request evicts the entity too, unless it failed without knowing its outcome.
    let erased = digests(&unprepared);
    let evict = |entity: &_| erased.contains(entity);
    if !unprepared.is_empty() {
        let feeds = &service.shared.feeds;
        feeds.entities().iter().filter(|it| erased.contains(it)).for_each(|it| feeds.erased(it));
    }
    let kinds = service.shared.all_kinds().ok_or(AskError::ShuttingDown)?;
    if unprepared.is_empty() || kinds.iter().filter(|it| it.evict_erased(&evict)).count() > 0 {
        return Ok(ready);
    }
    if let Some(owned) = service.shared.shard(shard) {
        owned.failures.lock().retain(|(entity, _), _| !erased.contains(entity));
    }
    let inventory = Inventory::read(&service.shared).await?;
    let newest = unprepared.last().map_or(Seq::ZERO, |open| open.seq);
    for open in unprepared {
        let readers = &service.shared.observed.readers;
        let behind = readers.erasure_obstacle(&open.kind, shard, open.position);
        let behind = behind.filter(|_| open.flags & HAS_NOTICE != 0);
        if matches!(behind, Some(ErasureObstacle::Silent(_))) {
            purge_early(service, shard, newest).await?;
        }
        let behind = behind.map(|it| it.to_string());
        let waiting = behind.or_else(|| inventory.obstacle(&service.shared, &open.kind));
        if let Some(waiting) = waiting {
            service.state().prepare_errors.insert(shard, waiting);
            break;
        }
        ready.erasures.push(open);
    }
    Ok(ready)
}

/// Lets the nodes purge the erasures up to an event, although they are not prepared. Only the entities'
/// keys and the references to them then wait for a node that is down.
async fn purge_early(service: &Erasures, shard: ShardId, newest: Seq) -> Result<(), AskError> {
    let (through, to_purge) = service.register(shard).await.map(|it| (it.prepared, it.to_purge))?;
    if to_purge > newest {
        return Ok(());
    }
    let unchanged = Step::Prepared { through, needs: Vec::new(), missed: Vec::new() };
    service.append(shard, vec![unchanged.to_event().map_err(AskError::Codec)?]).await
}

fn digests(erasures: &[Open]) -> Digests {
    Digests(Arc::new(erasures.iter().map(|open| open.erasure.digest).collect()))
}

/// Has a shard's owner redact all of its coordinators. Returns how far its register must be purged.
async fn scan(
    service: &Erasures,
    shard: ShardId,
    digests: &[[u8; 32]],
) -> Result<(ShardId, Seq), AskError> {
    let mut after = None;
    loop {
        let request = Request::Redact { digests: digests.to_vec(), after };
        match ask(&service.shared, shard, request, SCAN_TIMEOUT).await? {
            Response::Redacted { next: None, needs } => return Ok((shard, needs)),
            Response::Redacted { next, .. } => after = next,
            other => return Err(unexpected(shard, other)),
        }
    }
}

/// Cleans a shard's wakeup index, erases the notices, and lets the nodes purge.
async fn clean(
    service: &Erasures,
    ready: Ready,
    mut needs: Vec<(ShardId, Seq)>,
) -> Result<(), AskError> {
    let Ready { shard, erasures } = ready;
    let shards = &service.map();
    references::clean_wakeup_index(service, shard, &digests(&erasures)).await?;
    // The entities' former shards have named them too, and shard 0 has the inbox of a standby.
    let mut others = BTreeMap::from([(ShardId(0), Vec::new())]);
    let former = successors(Some(shard), |it| Some(shards.origin(*it)?.parent)).skip(1);
    others.extend(former.map(|it| (it, erasures.iter().map(|open| open.erasure.digest).collect())));
    for (other, digests) in others {
        match ask(&service.shared, other, Request::CleanIndex { digests }, SCAN_TIMEOUT).await? {
            Response::Redacted { needs: seq, .. } => needs.push((other, seq)),
            response => return Err(unexpected(other, response)),
        }
    }
    let mut events = Vec::new();
    for open in erasures.iter().filter(|open| open.flags & HAS_NOTICE != 0) {
        let notice = Erasure::of(&notice::entity_of(open.erasure, shards)?, shards);
        events.push(register::erased(notice, IS_NOTICE, ""));
    }
    needs.retain(|(of, seq)| *of != shard && *seq > Seq::ZERO);
    let through = erasures.last().map_or(Seq::ZERO, |open| open.seq);
    let prepared = Step::Prepared { through, needs, missed: Vec::new() };
    events.push(prepared.to_event().map_err(AskError::Codec)?);
    service.append(shard, events).await
}

/// Asks every member how far it has purged, and completes the erasures of which no copy is left.
pub(super) async fn complete(service: &Erasures) {
    let mut rounds = Vec::new();
    let mut needs = BTreeMap::new();
    for shard in service.shards().filter(|shard| service.epoch(*shard).is_ok()) {
        let Ok(register) = service.register(shard).await else { continue };
        for (of, seq) in register.rounds.iter().flat_map(|round| &round.needs) {
            let needed: &mut Seq = needs.entry(*of).or_default();
            *needed = (*seq).max(*needed);
        }
        rounds.push((shard, register.rounds.clone()));
    }
    if needs.is_empty() {
        return;
    }
    let reports = reports(service, &Progress { needs: needs.into_iter().collect() }).await;
    service.state().reports = reports;
    let completions = rounds.into_iter().filter_map(|(shard, rounds)| {
        let done = rounds.iter().take_while(|round| service.pending_nodes(Some(round)).is_empty());
        Some(complete_shard(service, shard, done.last()?.through))
    });
    let unconfirmed: BTreeMap<_, _> = join_all(completions).await.into_iter().flatten().collect();
    let must_wait = !unconfirmed.is_empty();
    service.state().unconfirmed = unconfirmed;
    if must_wait {
        sleep(CONFIRM_INTERVAL).await;
    }
}

/// Completes the erasures that the nodes have purged. Returns the copy that holds one up.
async fn complete_shard(
    service: &Erasures,
    shard: ShardId,
    purged: Seq,
) -> Option<(ShardId, String)> {
    let (confirmed, reason) = elsewhere::confirm(service, shard, purged).await;
    if let Some(Ok(event)) = confirmed.map(|through| Step::Completed { through }.to_event()) {
        match service.append(shard, vec![event]).await {
            Ok(()) => tracing::info!(shard = shard.0, "erasures are complete"),
            Err(error) => tracing::debug!(shard = shard.0, %error, "failed to complete erasures"),
        }
    }
    reason.map(|reason| (shard, reason))
}

async fn reports(
    service: &Erasures,
    query: &Progress,
) -> BTreeMap<Member, Result<Vec<Purged>, String>> {
    let report = |member: Member| async move {
        let report = match &service.cluster {
            Some(cluster) => {
                cluster.query(member, query, REPORT_TIMEOUT).await.map_err(|it| it.to_string())
            }
            None => Ok(purge::report(service, query).await),
        };
        (member, report)
    };
    join_all(service.members().into_iter().map(report)).await.into_iter().collect()
}

impl Erasures {
    /// Returns how far the members must purge a shard, and how far all of them have.
    pub(crate) async fn purge_progress(&self, shard: ShardId) -> Result<(Seq, Seq), AskError> {
        let needed = self.register(shard).await?.to_purge;
        let reports = reports(self, &Progress { needs: vec![(shard, needed)] }).await;
        let reached = reports.into_values().map(|report| Some(report.ok()?.first()?.1));
        Ok((needed, reached.min().flatten().unwrap_or_default()))
    }
}

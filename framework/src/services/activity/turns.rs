//! The exchange between the nodes and an activity's [gate](super::gate), which runs on the owner of
//! the shard of the activity's [ledger](super::ledger).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor_journal::{EntityId, ShardId, Term};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    gate::{ASK_AGAIN, Gate, Reply, Report},
    ledger::{Add, Ledger, Read},
    limit::Limit,
    runner::Runner,
};
use crate::{
    entity::{call_options::hash, error::AskError, event_sourced::EventSourced},
    runtime::{dispatch, node_context::NodeContext, service::Inbound},
    support::task::deadline,
};

/// The cluster level from which every member can run a gate.
const LEVEL: u16 = 10;
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// The time that a reply needs to reach its node. With less, its turns wait for the next report.
const REPLY_TIME: Duration = Duration::from_millis(100);
const LEDGER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a gate that may have had a predecessor only collects reports. Within this time, every node
/// that can reach it reports, and the turns that are not stored leave their period.
const GRACE: Duration = Duration::from_millis(1_050);
/// How long reports fail before that is logged, which an ordinary failover does not reach.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The gates that this node has run.
#[derive(Default)]
pub(super) struct Gates(Mutex<BTreeMap<EntityId, Arc<OwnedGate>>>);

struct OwnedGate {
    /// The ownership under which the gate began.
    ownership: (ShardId, Term),
    gate: Mutex<Gate>,
    /// Whether the gate has read its ledger. It is locked from giving turns until they are stored.
    has_read: tokio::sync::Mutex<bool>,
}

/// Confirms that this node owns an entity, and returns its shard and epoch.
async fn confirm(shared: &NodeContext, entity: &EntityId) -> Result<(ShardId, Term), AskError> {
    let shard = shared.map.of(entity);
    shared.confirm(shard).await?;
    let epoch = shared.shard(shard).and_then(|it| it.hold.epoch());
    Ok((shard, epoch.ok_or(AskError::NotOwner { shard, leader: None })?))
}

/// Returns the gate of this node's current ownership.
async fn find(
    shared: &NodeContext,
    entity: &EntityId,
    limits: &[Limit],
) -> Result<Arc<OwnedGate>, AskError> {
    let ownership = confirm(shared, entity).await?;
    let mut gates = shared.state::<Gates>().0.lock();
    let earlier = gates.get(entity);
    if let Some(current) = earlier.filter(|it| it.ownership == ownership) {
        return Ok(current.clone());
    }
    let may_lack_turns = (earlier.is_some() || ownership.1 > Term(1))
        && limits.iter().any(|it| it.rate.is_some() && !it.is_stored());
    let wait = if shared.router.is_some() || may_lack_turns { GRACE } else { Duration::ZERO };
    let gate = Mutex::new(Gate::new(deadline(wait)));
    let new = Arc::new(OwnedGate { ownership, gate, has_read: false.into() });
    gates.insert(entity.clone(), new.clone());
    Ok(new)
}

pub(super) async fn answer(inbound: Inbound<Report>) -> Result<Reply, AskError> {
    let Inbound { shared, entity, shard, options, command: report } = inbound;
    shared.releases.check_level(LEVEL)?;
    let Report { node, limits, .. } = report;
    let reply_by = options.deadline.unwrap_or(deadline(REPORT_TIMEOUT)) - REPLY_TIME;
    let OwnedGate { ownership, gate, has_read } = &*find(&shared, &entity, &limits).await?;
    if !gate.lock().note(report, Instant::now()) {
        return Ok(ASK_AGAIN);
    }
    let Ok(mut has_read) = timeout_at(reply_by, has_read.lock()).await else {
        return Ok(ASK_AGAIN);
    };
    if !*has_read && limits.iter().any(|it| it.is_stored()) {
        let stored =
            dispatch::ask(&shared, &entity, &Read, (true, deadline(LEDGER_TIMEOUT))).await?;
        gate.lock().restore(limits, stored, (Instant::now(), shared.env.clock.now()));
        *has_read = true;
    }
    gate.lock().give_turns(limits, Instant::now());
    let unstored = gate.lock().unstored(limits);
    if let Some(turns) = unstored {
        dispatch::ask(&shared, &entity, &Add(turns), (false, deadline(LEDGER_TIMEOUT))).await?;
        // A successor may have read the ledger before this write.
        if confirm(&shared, &entity).await? != *ownership {
            return Err(AskError::NotOwner { shard, leader: None });
        }
    }
    let (mut gate, now) = (gate.lock(), Instant::now());
    gate.release(limits, now);
    Ok(if now < reply_by { gate.reply(node, now) } else { ASK_AGAIN })
}

/// Answers a report from a gate that only this node uses, and that stores nothing.
fn answer_locally(gate: &mut Gate, report: Report) -> Reply {
    let (node, limits, now) = (report.node, report.limits, Instant::now());
    gate.note(report, now);
    gate.give_turns(limits, now);
    gate.release(limits, now);
    gate.reply(node, now)
}

/// Reports a node's calls to the gate, and starts those that get a turn. Never returns.
pub(super) async fn request(runner: Arc<Runner>, activity: &'static str, shared: Arc<NodeContext>) {
    let address =
        EntityId::new(Ledger::KIND, &format!("{:x}", hash(activity))).expect("the key is short");
    let (node, settings) = (shared.env.entropy.next_u64(), runner.settings);
    let (mut warn_at, mut local) = (None, None);
    runner.changed.notified().await;
    for sequence in 0..u64::MAX {
        let (running, wants) = {
            let queue = runner.queue.lock();
            (Vec::from_iter(queue.running.values().copied()), queue.wants())
        };
        let is_idle = running.is_empty() && wants.is_empty();
        let limits = [settings.limit, settings.limit_per_key];
        let free = settings.concurrency.saturating_sub(running.len());
        let report = Report { node, sequence, limits, running, free, wants };
        let reply = if shared.releases.has_level(LEVEL) {
            local = None;
            dispatch::ask(&shared, &address, &report, (true, deadline(REPORT_TIMEOUT))).await
        } else {
            // The level also falls for a moment whenever a member joins, which the grace outlasts.
            Ok(answer_locally(local.get_or_insert_with(|| Gate::new(deadline(GRACE))), report))
        };
        match reply {
            _ if is_idle => runner.changed.notified().await,
            Ok((turns, pause)) => {
                turns.iter().for_each(|lane| runner.queue.lock().start(lane));
                warn_at = None;
                // The next report follows in either case.
                let _ = timeout(pause, runner.changed.notified()).await;
            }
            Err(error) => {
                if *warn_at.get_or_insert(deadline(WARN_AFTER)) <= Instant::now() {
                    warn_at = Some(deadline(6 * WARN_AFTER));
                    tracing::warn!(activity, %error, "calls wait, because the node that applies their activity's limits does not answer");
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

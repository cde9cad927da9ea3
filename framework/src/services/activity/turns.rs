//! The exchange between the nodes and an activity's [gate](super::gate), which runs on the owner of
//! the shard that the activity's name selects.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor_journal::{EntityId, ShardId, Term};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{
    gate::{Gate, Report},
    lane::Lane,
    runner::Runner,
};
use crate::{
    entity::{call_options::hash, error::AskError},
    runtime::{dispatch, node_context::NodeContext, service::Inbound},
    support::task::deadline,
};

/// The kind of the gates' addresses. It has no entities.
const KIND: &str = "duractor.gate";
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a new gate in a cluster only collects reports. Every node that can reach it reports
/// within this time.
const GRACE: Duration = Duration::from_secs(1);
/// How long reports fail before that is logged, which an ordinary failover does not reach.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The gates that this node has run, each with the ownership under which it began.
#[derive(Default)]
pub(super) struct Gates(Mutex<BTreeMap<EntityId, (Ownership, Gate)>>);

type Ownership = (ShardId, Term);

pub(super) async fn answer(inbound: Inbound<Report>) -> Result<(Vec<Lane>, Duration), AskError> {
    let Inbound { shared, entity, shard, command, .. } = inbound;
    shared.confirm(shard).await?;
    let epoch = shared.shard(shard).and_then(|it| it.hold.epoch());
    let ownership = (shard, epoch.ok_or(AskError::NotOwner { shard, leader: None })?);
    let mut gates = shared.state::<Gates>().0.lock();
    let now = Instant::now();
    let new = || (ownership, Gate::new(if shared.router.is_some() { now + GRACE } else { now }));
    let gate = gates.entry(entity).or_insert_with(new);
    if gate.0 != ownership {
        *gate = new();
    }
    Ok(gate.1.answer(command, now))
}

/// Reports a node's calls to the gate, and starts those that get a turn. Never returns.
pub(super) async fn request(runner: Arc<Runner>, activity: &'static str, shared: Arc<NodeContext>) {
    let address = EntityId::new(KIND, &format!("{:x}", hash(activity))).expect("the key is short");
    let (node, settings) = (shared.env.entropy.next_u64(), runner.settings);
    let mut warn_at = None;
    runner.changed.notified().await;
    for sequence in 0..u64::MAX {
        let (running, wants) = {
            let queue = runner.queue.lock();
            (Vec::from_iter(queue.running.values().copied()), queue.wants())
        };
        let is_idle = running.is_empty() && wants.is_empty();
        let (limit, limit_per_key) = (settings.limit, settings.limit_per_key);
        let free = settings.concurrency.saturating_sub(running.len());
        let report = Report { node, sequence, limit, limit_per_key, running, free, wants };
        match dispatch::ask(&shared, &address, &report, (true, deadline(REPORT_TIMEOUT))).await {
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

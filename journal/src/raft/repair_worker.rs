//! The repair worker, which replaces the files of shards that are reported as damaged, one shard at
//! a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use ractor::ActorRef;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    log_store::Damage,
    peers::Peers,
    registry::ReplicaRegistry,
    repair,
    status::Role,
    supervisor::{Repaired, SupervisorMessage},
    types::stored_membership,
};
use crate::{
    backoff::Backoff,
    id::ShardId,
    log::{group_log::GroupLog, node_log::NodeLog},
    transport::Member,
};

/// Initial and maximum pause between repairs of a shard. The pause doubles after each repair, and
/// resets if the last repair was longer ago than the maximum.
const REPAIR_BACKOFF: Backoff = Backoff::from_millis(1_000, 600_000);

/// The window after a first read error in which another one counts as damage. An earlier repeat may
/// just be a brief outage of the disk.
const READ_ERROR_WINDOW: (Duration, Duration) =
    (Duration::from_secs(10), Duration::from_secs(3600));

/// The most recent repair of a shard.
struct LastRepair {
    ended: Instant,
    /// The number of recent repairs before this one.
    number: u32,
}

/// The repair worker of one node.
#[derive(Clone)]
pub(crate) struct RepairWorker {
    pub(crate) log: Arc<NodeLog>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) registry: Arc<ReplicaRegistry>,
    pub(crate) supervisor: ActorRef<SupervisorMessage>,
}

impl RepairWorker {
    /// Repairs reported shards until the journal closes.
    ///
    /// Reports that arrive too soon after a repair are ignored, because the damage will be found
    /// again. This keeps a shard from being copied endlessly if new files do not help.
    pub(crate) async fn run(self, mut damaged: mpsc::UnboundedReceiver<Damage>) {
        let mut repairs: BTreeMap<ShardId, LastRepair> = BTreeMap::new();
        let mut unreadable = BTreeMap::new();
        while let Some(damage) = damaged.recv().await {
            let Damage { shard, found, .. } = damage;
            let last = repairs.get(&shard);
            if last.is_some_and(|last| found < last.ended + REPAIR_BACKOFF.after(last.number))
                || repair::others(&self.log.group(shard), &self.peers).is_empty()
                || self.log.check_open().is_err()
                || (damage.unreadable && !is_recurring(&mut unreadable, shard, found))
            {
                continue;
            }
            let recent = last.filter(|last| last.ended.elapsed() < REPAIR_BACKOFF.max);
            let number = recent.map_or(0, |last| last.number + 1);
            tracing::error!(
                shard = shard.0,
                "shard files are damaged; replacing them from another replica"
            );
            if let Err(error) = self.repair(shard).await {
                tracing::error!(shard = shard.0, error, "failed to replace damaged shard files");
            }
            repairs.insert(shard, LastRepair { ended: Instant::now(), number });
            unreadable.remove(&shard);
        }
    }

    /// Replaces a shard's files. Its replica is down during the repair, as if the node had failed.
    pub(crate) async fn repair(&self, shard: ShardId) -> Repaired {
        self.check_others(shard).await?;
        let (done, repaired) = oneshot::channel();
        let _ = self.supervisor.cast(SupervisorMessage::Repair(shard, done));
        let shut_down = |_| Err("the journal is shut down".into());
        repaired.await.unwrap_or_else(shut_down)
    }

    /// Checks that other replicas can supply new files and can operate without this one. Otherwise
    /// it is better to keep running on the existing files.
    async fn check_others(&self, shard: ShardId) -> Repaired {
        let log = self.log.group(shard);
        let others = repair::others(&log, &self.peers);
        let responses =
            join_all(others.iter().map(|peer| repair::request_cut(&log, &self.peers, *peer)));
        let responses: Vec<_> = others.iter().zip(responses.await).collect();
        let up = responses.iter().filter(|(_, response)| response.is_ok()).map(|(peer, _)| **peer);
        let up: BTreeSet<Member> = up.collect();
        let leads = self.registry.replica(shard).is_some_and(|it| it.status().role == Role::Leader);
        // With two voters, neither has a quorum alone, but a damaged follower is of little use
        // anyway.
        let all = !up.is_empty() && up.len() == others.len() && !leads;
        if all || is_quorum(&log, &up) {
            return Ok(());
        }
        let silent =
            responses.iter().filter_map(|(peer, response)| Some((peer, response.as_ref().err()?)));
        let silent: String =
            silent.map(|(peer, error)| format!("; node {peer}: {error}")).collect();
        Err(format!("the other replicas do not form a quorum without this one{silent}"))
    }
}

/// Returns whether an earlier read error for this shard falls within the repeat window. Records the
/// time of the first error.
fn is_recurring(first: &mut BTreeMap<ShardId, Instant>, shard: ShardId, now: Instant) -> bool {
    let known = first.entry(shard).or_insert(now);
    let since = now.saturating_duration_since(*known);
    if since > READ_ERROR_WINDOW.1 {
        *known = now;
    }
    (READ_ERROR_WINDOW.0..=READ_ERROR_WINDOW.1).contains(&since)
}

fn is_quorum(log: &GroupLog, up: &BTreeSet<Member>) -> bool {
    let Some(stored) = stored_membership(&log.state().membership) else { return false };
    let is_up = |voter: &&u64| up.contains(&Member::from_u64(**voter));
    let mut configs = stored.membership().get_joint_config().iter().peekable();
    configs.peek().is_some()
        && configs.all(|voters| voters.iter().filter(is_up).count() > voters.len() / 2)
}

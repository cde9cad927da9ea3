//! Taking a consistent cut.
//!
//! The leader asks each shard's owner to hold its writes, and releases them once all have replied.
//! There was then a moment at which no shard accepted a write, so the shards' positions are a state
//! that a crash at that moment could have left. A hold lasts about one round trip. It also ends by
//! itself after a time limit, in which case the cut fails.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor::{Node, cluster::NodeQuery};
use duractor_journal::{Hold, Member, Ownership, Position, ShardId, wait::spawn};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::calls::{Call, Calls};
use crate::{
    error::{BackupError, Result},
    format::manifest::Point,
};

/// The time limit for a hold on a healthy cluster, and the highest limit on a slow one.
const MIN_HOLD: Duration = Duration::from_millis(50);
const MAX_HOLD: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for the writes before a hold to commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type Owners = BTreeMap<ShardId, Member>;
type Positions = Vec<(ShardId, Position)>;

/// The shards that a node holds, by the number of their cut.
type Holds = BTreeMap<u64, Vec<(ShardId, Hold)>>;

/// A node's part in taking cuts.
pub(crate) struct Holder {
    node: Node,
    holds: Mutex<Holds>,
}

impl Holder {
    /// Answers the calls of all cuts, in place of the node's earlier holder.
    pub(crate) fn start(node: &Node) -> Arc<Self> {
        let holder = Arc::new(Self { node: node.clone(), holds: Mutex::default() });
        holder.serve::<Probe, _>();
        holder.serve::<HoldWrites, _>();
        holder.serve::<Release, _>();
        holder
    }

    fn holds(&self) -> MutexGuard<'_, Holds> {
        self.holds.lock()
    }
}

impl Calls for Holder {
    fn node(&self) -> &Node {
        &self.node
    }
}

/// Asks for the shards that a node owns, with their committed positions.
#[derive(Serialize, Deserialize)]
struct Probe {}

impl NodeQuery for Probe {
    const NAME: &'static str = "duractor.backup.probe";
    type Reply = Result<Positions, String>;
}

impl Call<Positions> for Probe {
    type Context = Holder;

    async fn answer(self, context: Arc<Holder>) -> Result<Positions> {
        let journal = context.node.journal();
        let all: Vec<_> = journal.ownerships().take(journal.shards().into()).collect().await;
        let owned = all.into_iter().filter(|(_, it)| matches!(it, Ownership::Mine { .. }));
        let owned: Vec<_> = owned.map(|(shard, _)| shard).collect();
        let barriers: Vec<_> = owned.iter().map(|shard| journal.barrier(*shard)).collect();
        let positions = owned.into_iter().zip(join_all(barriers).await);
        Ok(positions.filter_map(|(shard, position)| Some((shard, position.ok()?))).collect())
    }
}

#[derive(Serialize, Deserialize)]
struct HoldWrites {
    cut: u64,
    shards: Vec<ShardId>,
    limit_ms: u64,
}

impl NodeQuery for HoldWrites {
    const NAME: &'static str = "duractor.backup.hold";
    type Reply = Result<(), String>;
}

impl Call<()> for HoldWrites {
    type Context = Holder;

    async fn answer(self, context: Arc<Holder>) -> Result<()> {
        let journal = context.node.journal();
        let holds = self.shards.iter().map(|shard| journal.hold(*shard).map(|it| (*shard, it)));
        context.holds().insert(self.cut, holds.collect::<Result<_, _>>()?);
        spawn(Box::pin(async move {
            sleep(Duration::from_millis(self.limit_ms).min(MAX_HOLD)).await;
            context.holds().remove(&self.cut);
        }));
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
struct Release {
    cut: u64,
    /// The number of shards in the cut.
    #[serde(default)]
    shards: Option<u16>,
}

impl NodeQuery for Release {
    const NAME: &'static str = "duractor.backup.release";
    type Reply = Result<Positions, String>;
}

impl Call<Positions> for Release {
    type Context = Holder;

    async fn answer(self, context: Arc<Holder>) -> Result<Positions> {
        let holds = context.holds().remove(&self.cut);
        let expired = || BackupError::unavailable("the other nodes did not respond in time");
        let (shards, released): (Vec<_>, Vec<_>) =
            holds.ok_or_else(expired)?.into_iter().map(|(id, hold)| (id, hold.release())).unzip();
        let positions = timeout(COMMIT_TIMEOUT, join_all(released)).await;
        let positions = positions.map_err(|_| BackupError::unavailable("writes do not commit"))?;
        if self.shards.is_some_and(|shards| shards < context.node.journal().shards()) {
            return Err(BackupError::unavailable("a shard was split during the cut"));
        }
        Ok(shards.into_iter().zip(positions.into_iter().collect::<Result<Vec<_>, _>>()?).collect())
    }
}

/// Takes the cuts of one leader.
pub(crate) struct Cutter {
    context: Arc<Holder>,
    /// The owners according to the last probe.
    pub(crate) owners: Owners,
    last: Vec<Position>,
    limit: Duration,
}

impl Cutter {
    pub(crate) fn new(context: Arc<Holder>) -> Self {
        Self { context, owners: Owners::new(), last: Vec::new(), limit: MIN_HOLD }
    }

    /// Finds each shard's owner and position. Writes are held only if this has just succeeded, so
    /// that an unreachable node does not make the others wait.
    pub(crate) async fn probe(&mut self) -> Result<Vec<Position>> {
        let context = self.context.clone();
        let mut replies = FuturesUnordered::new();
        for member in context.members() {
            let reply = context.ask(member, Probe {}, PROBE_TIMEOUT);
            replies.push(async move { (member, reply.await) });
        }
        let shards = context.node.journal().shards();
        let mut positions = BTreeMap::new();
        let mut errors = String::new();
        while let Some(missing) = (0..shards).map(ShardId).find(|it| !positions.contains_key(it)) {
            match replies.next().await {
                Some((member, Ok(mut owned))) => {
                    owned.retain(|(shard, _)| shard.0 < shards);
                    self.owners.extend(owned.iter().map(|(shard, _)| (*shard, member)));
                    positions.extend(owned);
                }
                Some((_, Err(error))) => errors += &format!("; {error}"),
                None => {
                    let reason = format!(
                        "no node that has backup.url or site.name set owns {missing}{errors}"
                    );
                    return Err(BackupError::unavailable(reason));
                }
            }
        }
        Ok(positions.into_values().collect())
    }

    /// Takes a cut, given the positions from a probe that began at `probed`.
    pub(crate) async fn cut(&mut self, positions: Vec<Position>, probed: Instant) -> Result<Point> {
        let context = self.context.clone();
        if positions == self.last || planted!(IndependentCuts) {
            let now = context.node.env().clock.now();
            let time = now.0.saturating_sub(probed.elapsed().as_millis() as u64);
            return Ok(Point { time: duractor::Timestamp(time), positions });
        }
        let limit = self.limit.max(4 * probed.elapsed()).min(MAX_HOLD);
        let mut nodes: BTreeMap<Member, Vec<ShardId>> = BTreeMap::new();
        self.owners.iter().for_each(|(shard, owner)| nodes.entry(*owner).or_default().push(*shard));
        let cut = context.node.env().entropy.next_u64();
        let limit_ms = limit.as_millis() as u64;
        let (mut holding, mut releasing) = (Vec::new(), Vec::new());
        for (member, shards) in nodes {
            holding.push(context.ask(member, HoldWrites { cut, shards, limit_ms }, limit));
            let release = Release { cut, shards: Some(positions.len() as u16) };
            releasing.push(context.ask(member, release, COMMIT_TIMEOUT));
        }
        let held = join_all(holding).await;
        let time = context.node.env().clock.now();
        let released = join_all(releasing).await;
        self.limit = (2 * limit).min(MAX_HOLD);
        held.into_iter().collect::<Result<(), _>>()?;
        let released = released.into_iter().collect::<Result<Vec<_>, _>>()?;
        self.limit = (limit / 2).max(MIN_HOLD);
        let positions: BTreeMap<_, _> = released.into_iter().flatten().collect();
        self.last = positions.into_values().collect();
        Ok(Point { time, positions: self.last.clone() })
    }
}

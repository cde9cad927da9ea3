//! Measuring the workers' lag, and exchanging reports and controls between members.

use std::{sync::Arc, time::Duration};

use duractor_journal::{Member, ShardId};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    controls::control,
    inventory, missed, owner,
    wire::{Gather, Gathered},
};
use crate::{
    cluster::Cluster,
    runtime::{
        actor::deferred::delete_deferred,
        node_context::NodeContext,
        readers::{Reader, Report},
    },
};

/// How often a node measures the lag for its metrics, and reads the controls in case it missed a
/// change.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How often a node asks the others for their positions, while it waits for them.
const PEER_INTERVAL: Duration = Duration::from_secs(1);
/// The time limits for measuring the lag, and for a member's answer.
const LAG_TIMEOUT: Duration = Duration::from_secs(1);
const GATHER_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes the node answer the other members.
pub(super) fn listen(shared: &Arc<NodeContext>, cluster: &Cluster) {
    let shared = Arc::downgrade(shared);
    cluster.answer(move |query: Gather| {
        let shared = shared.upgrade();
        Box::pin(async move {
            match shared {
                Some(shared) => answer(&shared, query).await,
                None => Gathered { is_stopped: true, ..Gathered::default() },
            }
        })
    });
}

async fn answer(shared: &Arc<NodeContext>, query: Gather) -> Gathered {
    let readers = &shared.observed.readers;
    if let Some(controls) = query.controls {
        readers.adopt(controls);
        readers.announce();
    }
    if query.with_lag {
        // The previous figures stay if this takes too long.
        let _ = timeout(LAG_TIMEOUT, measure(shared)).await;
    }
    let workers = shared.projection_workers().into_iter();
    let report = |(reader, shard)| (reader, shard, readers.read(reader, shard, Report::clone));
    let named =
        workers.map(report).map(|(of, shard, it)| (of.name.to_owned(), of.version, shard, it));
    let active = readers.all().iter().map(|it| (it.name.to_owned(), readers.active(it.name)));
    let versions = readers.all().iter().map(|it| (it.name.to_owned(), it.version)).collect();
    Gathered { reports: named.collect(), active: active.collect(), versions, is_stopped: false }
}

/// Asks every member, including this node. Those that do not answer have `None`.
pub(super) async fn gather(
    shared: &Arc<NodeContext>,
    cluster: Option<&Cluster>,
    query: Gather,
) -> Vec<(Member, Option<Gathered>)> {
    let Some(cluster) = cluster else {
        let me = shared.router.as_ref().map_or(Member::new(1, 1), |router| router.me());
        return vec![(me, Some(answer(shared, query).await))];
    };
    let others = cluster.state().present().into_keys().filter(|member| *member != cluster.me());
    let query = &query;
    let ask = |member| async move {
        let answer = cluster.query(member, query, GATHER_TIMEOUT).await.ok();
        (member, answer.filter(|it| !it.is_stopped))
    };
    join_all([cluster.me()].into_iter().chain(others).map(ask)).await
}

/// Asks the other members for their workers' reports. Returns `false` if this node does not know the
/// members yet.
pub(crate) async fn ask_peers(shared: &Arc<NodeContext>, cluster: Option<&Cluster>) -> bool {
    let me = cluster.map(Cluster::me);
    // A state that has this node also has every member that joined before it.
    if cluster.is_some_and(|it| !it.state().present().contains_key(&it.me())) {
        return false;
    }
    let answers = gather(shared, cluster, Gather::default()).await.into_iter();
    let others = answers.filter(|(member, _)| me.is_some_and(|me| me != *member));
    shared
        .observed
        .readers
        .set_peers(others.map(|(of, it)| (of, it.map(|it| it.reports))).collect());
    true
}

async fn measure(shared: &Arc<NodeContext>) {
    let readers = &shared.observed.readers;
    let measure = |(reader, shard): (_, ShardId)| async move {
        let (reached, runs) =
            readers.read(reader, shard, |it| (it.reached, it.has_started && !it.is_retired));
        if runs && let Ok(lag) = owner::backlog(shared, reader, shard, reached).await {
            readers.update(reader, shard, |report| report.lag = lag);
        }
    };
    join_all(shared.projection_workers().into_iter().map(measure)).await;
    missed::mark_skipped(shared).await;
}

/// Keeps the node's view current until it stops. `holds_deletions` says whether a local sink follows
/// a kind that deletes events.
pub(super) async fn run(
    shared: &Arc<NodeContext>,
    cluster: Option<&Cluster>,
    holds_deletions: bool,
) {
    let readers = &shared.observed.readers;
    let refresh = async {
        loop {
            sleep(REFRESH_INTERVAL).await;
            // The next round tries again.
            let _ = control(shared, Vec::new()).await;
            measure(shared).await;
        }
    };
    let list = async {
        let mut unlisted: Vec<_> = readers.all().iter().collect();
        while let Some(reader) = unlisted.pop() {
            if !inventory::add(shared, reader).await {
                unlisted.insert(0, reader);
                sleep(PEER_INTERVAL).await;
            }
        }
        std::future::pending().await
    };
    let delete = async {
        loop {
            sleep(REFRESH_INTERVAL).await;
            delete_deferred(shared).await;
        }
    };
    let follow_peers = async {
        if cluster.is_none() {
            readers.set_peers(Vec::new());
        }
        if cluster.is_none() || !holds_deletions {
            return std::future::pending().await;
        }
        loop {
            ask_peers(shared, cluster).await;
            sleep(PEER_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = shared.status.closing() => {}
        () = refresh => {}
        () = list => {}
        () = delete => {}
        () = follow_peers => {}
    }
}

impl NodeContext {
    /// Returns the projection and the shard of each worker that should run on this node.
    pub(super) fn projection_workers(&self) -> Vec<(&Reader, ShardId)> {
        let owns = |shard| self.shard(shard).is_some_and(|it| it.hold.epoch().is_some());
        let readers = self.observed.readers.all().iter();
        let all = readers.flat_map(|it| (0..self.journal.shards()).map(move |n| (it, ShardId(n))));
        all.filter(|(reader, shard)| reader.is_local || self.admission.is_active() && owns(*shard))
            .collect()
    }
}

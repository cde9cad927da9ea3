//! This node's readiness: whether it can serve, and whether its replicas have caught up.
//!
//! A replica has caught up once it has applied what its leader had committed a moment ago, which is
//! a read barrier. That works under any load, unlike waiting for the lag to reach zero. The result
//! is kept until the node is cut off, so elections, moves and bursts of writes do not change it.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use duractor_journal::{GroupStatus, Member, Role, ShardId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::context::{ClusterContext, TICK};
use crate::cluster::{
    model::{
        readiness::NotReady,
        state::{ClusterState, Phase},
        view::View,
    },
    planner::{desired::placement, safety_checks::spare_voters},
};

/// The delay between checks while the node catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time for which the node waits for a shard that seems to be unavailable. Links and
/// elections need some of it after a start.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(5);
/// A barrier that takes longer is repeated, because the leader has moved on in the meantime.
const SLOW_BARRIER: Duration = Duration::from_millis(500);
/// The number of slow barriers after which a replica is as close to its leader as it can get.
const SLOW_BARRIERS: u8 = 3;

/// The readiness of one cluster node.
pub(crate) struct Readiness {
    shared: Arc<ClusterContext>,
    /// The result of the latest check of the replicas.
    replicas: Mutex<Result<(), NotReady>>,
}

impl Readiness {
    /// Starts tracking the node's replicas until the node stops.
    pub(crate) fn start(shared: &Arc<ClusterContext>) -> Arc<Self> {
        let replicas = Mutex::new(Err(NotReady::Starting));
        let readiness = Arc::new(Self { shared: shared.clone(), replicas });
        shared.spawn(readiness.clone().run());
        readiness
    }

    pub(crate) fn check(&self) -> Result<(), NotReady> {
        let shared = &*self.shared;
        check_member(shared)?;
        // The cluster leader marks only a minority as unhealthy, so the others stay ready for reads
        // if all disks fill up.
        let is_marked =
            || shared.reported_unhealthy().is_some_and(|it| it.contains_key(&shared.me));
        if shared.disk_full_error().is_some() && is_marked() {
            return Err(NotReady::DiskFull);
        }
        self.replicas.lock().clone()?;
        match shared.witness.awaits_seat.load(Ordering::Relaxed) {
            true => Err(NotReady::NotInSync),
            false => Ok(()),
        }
    }

    async fn run(self: Arc<Self>) {
        let shared = &*self.shared;
        let mut is_new = shared.groups.is_fresh();
        loop {
            self.catch_up(is_new).await;
            is_new = false;
            // Peers may still have the report with which the previous process announced its stop.
            // If one of them stopped next, it would not transfer its leaderships to this node.
            shared.report_to_all();
            while !is_cut_off(shared, &shared.state()) {
                sleep(TICK).await;
            }
        }
    }

    async fn catch_up(&self, is_new: bool) {
        let shared = &*self.shared;
        let mut progress = Vec::new();
        loop {
            // A shard may split while the node catches up.
            progress.resize(usize::from(shared.groups.shards()), Progress::default());
            let result = match check_member(shared) {
                Ok(()) => check_replicas(shared, is_new, &mut progress).await,
                Err(reason) => {
                    progress.fill(Progress::default());
                    // `check` finds the reason itself while it holds. Afterwards, it reports this
                    // result until the barriers return, which can take seconds.
                    Err(match reason {
                        NotReady::Starting => reason,
                        _ => NotReady::CatchingUp { shards: replicated_here(shared) },
                    })
                }
            };
            if result.is_ok() && progress.len() < usize::from(shared.groups.shards()) {
                continue;
            }
            self.replicas.lock().clone_from(&result);
            if result.is_ok() {
                return tracing::info!("this node's replicas have caught up");
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the shards of this node's replicas, and shard 0, whose state every node follows.
fn replicated_here(shared: &ClusterContext) -> Vec<ShardId> {
    let groups = shared.all_groups().into_iter();
    let here = groups.filter(|group| group.role != Role::Outside || group.shard == ShardId(0));
    here.map(|group| group.shard).collect()
}

/// Checks everything except the replicas.
fn check_member(shared: &ClusterContext) -> Result<(), NotReady> {
    let state = shared.state();
    if shared.stopping.load(Ordering::Relaxed) {
        return Err(NotReady::Stopping);
    }
    if shared.log_failure().is_some() {
        return Err(NotReady::Failed);
    }
    if shared.second_cluster().is_some() {
        return Err(NotReady::SecondCluster);
    }
    match state.phase_of(shared.me) {
        _ if shared.removal().is_some() => Err(NotReady::Removed),
        Some(Phase::Leaving | Phase::Removing | Phase::Removed) => Err(NotReady::Removed),
        _ if shared.storage.as_ref().is_some_and(|it| it.leases.nodes().is_err()) => {
            Err(NotReady::NoDatabase)
        }
        None | Some(Phase::Joining) => Err(NotReady::Starting),
        Some(Phase::Joined) if shared.cannot_lead() => Err(NotReady::Starting),
        Some(Phase::Joined) if is_cut_off(shared, &state) => Err(NotReady::CutOff),
        Some(Phase::Joined) => Ok(()),
    }
}

/// Returns whether this node reaches too few members to be useful. A minority of the members can
/// still hold the quorums of some shards.
fn is_cut_off(shared: &ClusterContext, state: &ClusterState) -> bool {
    if shared.storage.is_some() {
        return shared.is_isolated.load(Ordering::Relaxed);
    }
    let members = || state.in_phase(&[Phase::Joined, Phase::Leaving]);
    let reached = members().filter(|member| shared.reaches(*member)).count();
    if reached * 2 > members().count() {
        return false;
    }
    let shards = shared.groups.shards();
    let has_quorum = |shard: &ShardId| {
        let voters = shared.groups.group(*shard).voters;
        spare_voters(&voters, |voter| shared.reaches(voter)).is_some()
    };
    let served = (0..shards).map(ShardId).filter(has_quorum).count();
    served == 0 || (reached <= 1 && served * 2 < usize::from(shards))
}

/// One replica's progress in catching up.
#[derive(Clone, Copy, Default)]
struct Progress {
    is_caught_up: bool,
    slow_barriers: u8,
    /// Since when the shard has seemed to be unavailable.
    doubted_since: Option<Instant>,
}

async fn check_replicas(
    shared: &ClusterContext,
    is_new: bool,
    progress: &mut [Progress],
) -> Result<(), NotReady> {
    let outlook = &Outlook::of(shared, is_new);
    let elections = Duration::from_millis(shared.config.timing.election_max_ms) * 10;
    let grace = UNAVAILABLE_AFTER.max(elections);
    let checks = (0..).map(ShardId).zip(progress).map(|(shard, progress)| async move {
        let need = outlook.need(&shared.groups.group(shard));
        let began = Instant::now();
        progress.doubted_since =
            (need == Need::Doubtful).then(|| progress.doubted_since.unwrap_or(began));
        if need == Need::Barrier
            && !progress.is_caught_up
            && shared.groups.barrier(shard).await.is_ok()
        {
            progress.slow_barriers += 1;
            progress.is_caught_up =
                began.elapsed() < SLOW_BARRIER || progress.slow_barriers == SLOW_BARRIERS;
        }
        let is_unavailable = progress.doubted_since.is_some_and(|since| since.elapsed() >= grace);
        let is_done = need == Need::Nothing || progress.is_caught_up || is_unavailable;
        (!is_done).then_some((shard, need))
    });
    let pending = join_all(checks).await.into_iter().flatten();
    let (missing, lagging): (Vec<_>, Vec<_>) = pending.partition(|(_, need)| *need == Need::Vote);
    let shards = |pending: Vec<(ShardId, Need)>| pending.iter().map(|(shard, _)| *shard).collect();
    match (missing.is_empty(), lagging.is_empty()) {
        (true, true) => Ok(()),
        (true, false) => Err(NotReady::CatchingUp { shards: shards(lagging) }),
        (false, _) => Err(NotReady::AwaitingReplicas { shards: shards(missing) }),
    }
}

/// What this node still needs in one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// The shard's quorum does not depend on this node.
    Nothing,
    /// The node must become a voter.
    Vote,
    /// The shard is available, and the replica must find its leader or finish recovering.
    Leader,
    /// The replica must pass a barrier.
    Barrier,
    /// The shard seems to be unavailable, or not to be on this node. It is skipped if that lasts.
    Doubtful,
}

/// What this node knows of the cluster beyond its own replicas.
struct Outlook {
    me: Member,
    /// The shards that the placement gives to this node.
    assigned: BTreeSet<ShardId>,
    /// Whether the node must become a voter in those shards before it is ready.
    must_receive: bool,
    /// The members that this node or another reaches.
    up: BTreeSet<Member>,
    /// The shards that no node reports leading, or `None` if there is no cluster leader to say.
    leaderless: Option<Vec<u16>>,
}

impl Outlook {
    fn of(shared: &ClusterContext, is_new: bool) -> Self {
        let (me, state, overview) = (shared.me, shared.state(), shared.overview());
        let places = (0..).map(ShardId).zip(placement(&state, &View::default()).places());
        let assigned = places.filter(|(_, place)| place.voters.contains(&me.node));
        // The replicas of a lost disk are replaced even while rebalancing is suspended.
        let replaces = state.in_phase(&[Phase::Removing]).any(|old| old.node == me.node);
        let is_reached = |member: &Member| {
            let mut sights = overview.iter().flat_map(|overview| &overview.sights);
            shared.reaches(*member)
                || sights.any(|it| it.member == member.to_string() && !it.reached_by.is_empty())
        };
        Self {
            me,
            assigned: assigned.map(|(shard, _)| shard).collect(),
            must_receive: replaces || (is_new && state.held_back().is_none()),
            up: state.present().into_keys().filter(is_reached).collect(),
            leaderless: overview.map(|overview| overview.unknown),
        }
    }

    fn need(&self, group: &GroupStatus) -> Need {
        let is_assigned = self.assigned.contains(&group.shard);
        let is_voter = group.voters.contains(&self.me);
        let is_led = self.leaderless.as_ref().map(|shards| !shards.contains(&group.shard.0));
        // A leader that has lost its quorum still reports leading.
        let lacks_quorum = !group.voters.is_empty()
            && spare_voters(&group.voters, |voter| self.up.contains(&voter)).is_none();
        if is_assigned && self.must_receive && (!is_voter || group.changing) {
            return if lacks_quorum || is_led == Some(false) { Need::Doubtful } else { Need::Vote };
        }
        // A learner of shard 0 reads the cluster state from its replica.
        let is_followed = group.shard == ShardId(0) && group.role == Role::Learner;
        if !is_voter && !is_followed && group.problem.is_none() {
            // The replica may not have started yet.
            return if is_assigned { Need::Doubtful } else { Need::Nothing };
        }
        match group.leader {
            _ if lacks_quorum => Need::Doubtful,
            Some(_) if group.recovering => Need::Leader,
            Some(_) => Need::Barrier,
            None if is_assigned && is_led == Some(true) => Need::Leader,
            None => Need::Doubtful,
        }
    }
}

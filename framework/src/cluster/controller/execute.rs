//! Execution of planned steps, on whichever node leads the group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use duractor_journal::{GroupStatus, JournalError, Member, NodeId, Role, ShardId, Transport};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::sync::Notify;

use super::{
    context::ClusterContext,
    handoff_hooks::{HandoffHooks, HookLookup},
};
use crate::cluster::{
    model::{
        error::RejectReason,
        view::{GroupReport, MAX_CAUGHT_UP_LAG, View},
    },
    planner::{moves::RunningStep, plan::Step},
    protocol::wire::{Basis, Order, Reply, Request},
};

/// How long a shard is left alone after a failed step.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// How long singletons may take to finish before a handoff. Capped at a quarter of the whole
/// handoff's timeout, so that a singleton that never finishes cannot hold the shard.
const SINGLETON_GRACE: Duration = Duration::from_secs(5);
/// The delay between attempts to transfer this node's leaderships or to drop new replicas.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long a transfer may take during shutdown before the remaining ones start together. It allows
/// for the 300 ms in which the next owner preloads entities.
const SLOW_TRANSFER: Duration = Duration::from_millis(500);
/// The maximum number of hops of a transfer request: to the proposed leader, and on to the current
/// one.
pub(crate) const MAX_HOPS: u8 = 2;

/// Executes a step in the background. The result shows in the groups' reports.
pub(crate) fn execute_step(shared: &Arc<ClusterContext>, revision: u64, step: Step, view: &View) {
    let (shard, leader, order, handing) = match step {
        Step::Record(_) => return,
        Step::Members { shard, leader, voters, learners } => {
            let voters = voters.into_iter().collect();
            let learners = learners.into_iter().collect();
            (shard, leader, Order::Members { voters, learners }, [].into())
        }
        Step::Transfer { shard, leader, to } => {
            (shard, leader, Order::Transfer { to }, [leader, to].into())
        }
    };
    execute_order(shared, revision, (shard, leader), (order, handing), view);
}

/// Has a shard's leader carry out an order in the background, unless the shard has one already.
/// `handing` holds the members between which it moves the leadership.
pub(super) fn execute_order(
    shared: &Arc<ClusterContext>,
    revision: u64,
    (shard, leader): (ShardId, Member),
    (order, handing): (Order, BTreeSet<Member>),
    view: &View,
) {
    let Some(group) = view.groups.get(&shard) else { return };
    let basis = Basis::of(group);
    if !shared.begin(shard, RunningStep { to: receivers(group, &order), handing }) {
        return;
    }
    tracing::info!(shard = shard.0, %leader, ?order, "changing a shard's Raft group");
    let ours = shared.clone();
    shared.spawn(async move {
        let wait = ours.operation_timeout();
        let done = if leader == ours.me {
            run(&ours, shard, order, Some(basis)).await
        } else {
            let basis = Some(basis);
            let request = Request::Order { revision, shard, order, basis, hops: None };
            ours.calls.ask(leader, request, wait).await.map(|_| ())
        };
        let failed = done.is_err();
        // Steps are planned from reports that may be outdated, so a retry is routine.
        let is_routine = |rejection: &RejectReason| {
            matches!(rejection, RejectReason::NotNow { .. } | RejectReason::Stale { .. })
                || !ours.last_step_failed(shard)
        };
        match done {
            Err(rejection) if is_routine(&rejection) => {
                tracing::info!(shard = shard.0, %rejection, "a step failed and will be planned again");
            }
            done => ours.incident(&shard.to_string(), done.err().map(|it| it.to_string())),
        }
        if failed {
            tokio::time::sleep(FAILURE_BACKOFF).await;
        }
        ours.end(shard, failed);
    });
}

/// Returns the members that gain a replica, a vote or the leadership from an order.
fn receivers(group: &GroupReport, order: &Order) -> BTreeSet<Member> {
    match order {
        Order::Transfer { to } => [*to].into(),
        Order::Split { .. } => BTreeSet::new(),
        Order::Members { voters, learners } => {
            let voters = voters.iter().filter(|member| !group.voters.contains(member));
            let learners = learners.iter().filter(|member| !group.has(**member));
            voters.chain(learners).copied().collect()
        }
    }
}

/// Handles another node's order to change a group that this node leads. Responds when the change is
/// complete.
pub(crate) fn order(
    shared: &Arc<ClusterContext>,
    (from, id): (Member, u64),
    revision: u64,
    shard: ShardId,
    (order, basis): (Order, Option<Basis>),
) {
    let known = shared.state().revision;
    let reason = if revision < known {
        format!(
            "the order is based on revision {revision}, but this node already has revision {known}"
        )
    } else if shared.groups.group(shard).role != Role::Leader {
        format!("this node does not lead {shard}")
    } else {
        let ours = shared.clone();
        let work = async move { run(&ours, shard, order, basis).await };
        return respond_after(shared, (from, id), work);
    };
    shared.calls.respond(from, id, Reply::Rejected { rejection: RejectReason::NotNow { reason } });
}

/// Handles an operator's leadership transfer request from another node. Responds when the transfer
/// is complete.
pub(crate) fn handle_transfer_request(
    shared: &Arc<ClusterContext>,
    asked: (Member, u64),
    (shard, to): (ShardId, NodeId),
    hops: u8,
) {
    let ours = shared.clone();
    respond_after(shared, asked, async move { hand_over(&ours, shard, to, hops).await });
}

fn respond_after(
    shared: &Arc<ClusterContext>,
    (from, id): (Member, u64),
    work: impl Future<Output = Result<(), RejectReason>> + Send + 'static,
) {
    let ours = shared.clone();
    shared.spawn(async move {
        let reply = match work.await {
            Ok(()) => Reply::Done,
            Err(rejection) => Reply::Rejected { rejection },
        };
        ours.calls.respond(from, id, reply);
    });
}

/// Changes a group that this node leads, provided that it has not changed since the step was
/// planned. Repeating a completed change has no effect.
pub(super) async fn run(
    shared: &ClusterContext,
    shard: ShardId,
    order: Order,
    basis: Option<Basis>,
) -> Result<(), RejectReason> {
    let Some(cancelled) = shared.execute(shard) else {
        return Err(RejectReason::NotNow { reason: format!("{shard} is already being changed") });
    };
    let _guard = Executing { shared, shard };
    let group = shared.groups.group(shard);
    if let Some(basis) = basis.filter(|_| !planted!(StaleView)) {
        basis.check(&group)?;
    }
    let done = attempt(shared, group, order, &cancelled).await;
    done.map_err(|error| RejectReason::Unfinished { reason: error.to_string() })
}

/// A guard that marks a group as being changed. A guard is needed because the requester may drop
/// the future.
struct Executing<'a> {
    shared: &'a ClusterContext,
    shard: ShardId,
}

impl Drop for Executing<'_> {
    fn drop(&mut self) {
        self.shared.executed(self.shard);
    }
}

/// Cancels the change of a group that this node leads, unless it has begun to take effect. New
/// replicas are dropped or, with `keep`, remain learners until they are promoted.
pub(crate) fn cancel_change(shared: &Arc<ClusterContext>, shard: ShardId, keep: bool) {
    shared.cancel_change(shard);
    // The planner chooses the learners of shard 0.
    if keep || shard == ShardId(0) {
        return;
    }
    let ours = shared.clone();
    shared.spawn(async move {
        // A change that has begun to take effect runs to completion.
        while ours.is_executing(shard) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let group = ours.groups.group(shard);
        if group.role == Role::Leader && !group.changing && !group.learners.is_empty() {
            let voters = group.voters.into_iter().collect();
            let learners = Vec::new();
            let dropped = run(&ours, shard, Order::Members { voters, learners }, None).await;
            tracing::info!(
                shard = shard.0,
                ?dropped,
                "dropping the new replicas of a cancelled change"
            );
        }
    });
}

/// Transfers a group's leadership to another voter, if that voter can serve it immediately. If
/// another node leads the group, forwards the request over at most `hops` nodes.
pub(crate) async fn hand_over(
    shared: &ClusterContext,
    shard: ShardId,
    to: NodeId,
    hops: u8,
) -> Result<(), RejectReason> {
    if shard.0 >= shared.groups.shards() {
        return Err(RejectReason::UnknownShard { shard });
    }
    let group = shared.groups.group(shard);
    if group.role != Role::Leader {
        return request_transfer(shared, &group, to, hops).await;
    }
    let voter = group.voters.iter().copied().find(|voter| voter.node == to);
    let to = voter.ok_or(RejectReason::NoVote { node: to, shard })?;
    check_successor(shared, &group, to)?;
    run(shared, shard, Order::Transfer { to }, None).await
}

/// Asks a group's leader to transfer leadership. A node without a replica does not know the leader,
/// and asks the proposed leader instead, which either has a replica or is not a voter.
async fn request_transfer(
    shared: &ClusterContext,
    group: &GroupStatus,
    to: NodeId,
    hops: u8,
) -> Result<(), RejectReason> {
    let shard = group.shard;
    let next = shared.state().newest(to).ok_or(RejectReason::UnknownNode { node: to })?;
    let target = group.leader.unwrap_or(next);
    if target == shared.me && group.role == Role::Outside {
        return Err(RejectReason::NoVote { node: to, shard });
    }
    if target == shared.me || hops == 0 {
        return Err(RejectReason::NotNow { reason: format!("the leader of {shard} is unknown") });
    }
    let order = Order::Transfer { to: next };
    let hops = Some(hops - 1);
    // The request is not based on a revision, so it is never outdated.
    let request = Request::Order { revision: u64::MAX, shard, order, basis: None, hops };
    let wait = shared.operation_timeout();
    shared.calls.ask(target, request, wait).await.map(drop)
}

/// Checks that a voter can lead the group immediately, as far as this node, the current leader,
/// knows.
fn check_successor(
    shared: &ClusterContext,
    group: &GroupStatus,
    to: Member,
) -> Result<(), RejectReason> {
    let node = to.node;
    if to == shared.me {
        return Ok(());
    }
    if !shared.gate.is_admitted(to) || shared.is_stopping(to) {
        return Err(RejectReason::Unreachable { node });
    }
    if shared.state().drained(to).is_some() {
        return Err(RejectReason::Drained { node });
    }
    let last = group.last_index.unwrap_or(0);
    let has = group.replicated.get(&to).copied().flatten().unwrap_or(0);
    let entries = last.saturating_sub(has);
    let lags = entries > MAX_CAUGHT_UP_LAG;
    if lags { Err(RejectReason::Lags { node, shard: group.shard, entries }) } else { Ok(()) }
}

/// Transfers all of this node's leaderships that other nodes can take.
///
/// Shards that no singleton delays go first. Shard 0 goes last, because its leader decides where
/// the others go. Transfers take turns, so that few shards pause at once, until one is slow or half
/// of `within` has passed. Stops trying `within` after the singletons have finished.
pub(crate) async fn transfer_all(shared: &ClusterContext, within: Duration) {
    let mut given: BTreeMap<Member, usize> = BTreeMap::new();
    let is_finishing = |shard| match shared.hook_registry.present() {
        HookLookup::HandoffHooks(hooks) => hooks.is_finishing(shard),
        HookLookup::NoHooks | HookLookup::Unavailable => false,
    };
    let work = async {
        let began = tokio::time::Instant::now();
        let mut together = false;
        loop {
            // Send a report first, so that two nodes that stop together do not transfer shards to
            // each other.
            for peer in shared.gate.peers() {
                shared.calls.tell(peer, &shared.report(None));
            }
            let mut led: Vec<ShardId> = shared.led().iter().map(|group| group.shard).collect();
            led.retain(|shard| shared.groups.group(*shard).voters.len() > 1);
            led.sort_by_key(|shard| (shard.0 == 0, *shard));
            let (mut has_successor, mut waits) = (false, false);
            let mut running = FuturesUnordered::new();
            for shard in led {
                if is_finishing(shard) || (shard.0 == 0 && waits) {
                    (has_successor, waits) = (true, true);
                    continue;
                }
                let group = shared.groups.group(shard);
                let others = group.voters.iter().copied().filter(|other| *other != shared.me);
                let stays = |other| shared.gate.is_admitted(other) && !shared.is_stopping(other);
                has_successor |= others.clone().any(stays);
                let fit = others.filter(|other| check_successor(shared, &group, *other).is_ok());
                let least = |other: &Member| (given.get(other).copied().unwrap_or(0), *other);
                let Some(to) = fit.min_by_key(least) else { continue };
                // The next leader continues catching up any new replicas.
                if shared.cancel_change(shard) {
                    continue;
                }
                *given.entry(to).or_default() += 1;
                running.push(transfer_before_shutdown(shared, shard, to));
                together = together
                    || began.elapsed() > within / 2
                    || tokio::time::timeout(SLOW_TRANSFER, running.next()).await.is_err();
            }
            while running.next().await.is_some() {}
            if !has_successor {
                return;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    let over = async {
        while shared.led().iter().any(|group| is_finishing(group.shard)) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        tokio::time::sleep(within).await;
    };
    tokio::select! {
        biased;
        () = work => {}
        () = over => tracing::warn!("not all leaderships were transferred before the shutdown \
                                     timeout"),
    }
}

async fn transfer_before_shutdown(shared: &ClusterContext, shard: ShardId, to: Member) {
    let result = run(shared, shard, Order::Transfer { to }, None).await;
    tracing::info!(shard = shard.0, %to, ?result, "attempted a leadership transfer before \
                                                  shutdown");
}

async fn attempt(
    shared: &ClusterContext,
    group: GroupStatus,
    order: Order,
    cancelled: &Notify,
) -> Result<(), JournalError> {
    let shard = group.shard;
    let limit = shared.operation_timeout();
    let hooks = match (shared.hook_registry.present(), &order) {
        (HookLookup::HandoffHooks(hooks), _) => Some(hooks),
        // Transfers are also allowed while the node starts, which can be slow: nothing runs there
        // that must stop, and the shards that it leads are not being served.
        (HookLookup::NoHooks, _) | (HookLookup::Unavailable, Order::Transfer { .. }) => None,
        (HookLookup::Unavailable, Order::Members { .. } | Order::Split { .. }) => {
            let reason = "the entity runtime on the leader's node is not running".into();
            return Err(JournalError::Membership { shard, reason });
        }
    };
    let finish = SINGLETON_GRACE.min(limit / 4);
    let work = async {
        match order {
            Order::Members { voters, learners } => {
                let voters = voters.into_iter().collect();
                let learners = learners.into_iter().collect();
                if group.voters == voters && group.learners == learners && !group.changing {
                    return Ok(());
                }
                change_members(shared, hooks, &group, (voters, learners), cancelled).await
            }
            Order::Transfer { to } => transfer(shared, hooks, (shard, to), finish).await,
            Order::Split { shards } => {
                super::split::run(shared, hooks, (shard, shards), finish).await
            }
        }
    };
    limited(shard, limit, work).await
}

/// Awaits a change of a group, for at most `limit`.
pub(super) async fn limited(
    shard: ShardId,
    limit: Duration,
    work: impl Future<Output = Result<(), JournalError>>,
) -> Result<(), JournalError> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
        let reason = format!("the change took longer than {} ms", limit.as_millis());
        Err(JournalError::Membership { shard, reason })
    })
}

/// Changes a group's members: first adds and catches up the replicas, then synchronizes the data
/// outside the log, and finally changes the voters. It can be cancelled until the last step.
async fn change_members(
    shared: &ClusterContext,
    hooks: Option<Arc<dyn HandoffHooks>>,
    group: &GroupStatus,
    (voters, learners): (BTreeSet<Member>, BTreeSet<Member>),
    cancelled: &Notify,
) -> Result<(), JournalError> {
    let shard = group.shard;
    if group.voters == voters {
        if let Some(hooks) = hooks {
            hooks.cancel_preparation(shard);
        }
        return shared.groups.change_members(shard, voters, learners).await;
    }
    let joining: BTreeSet<_> = voters.difference(&group.voters).copied().collect();
    let replicas: BTreeSet<_> = group.learners.union(&joining).copied().collect();
    if replicas != group.learners {
        shared.groups.change_members(shard, group.voters.clone(), replicas).await?;
    }
    let rejected = |reason| JournalError::Membership { shard, reason };
    let prepare = async {
        shared.groups.catch_up(shard, joining.clone()).await?;
        let Some(hooks) = hooks else { return Ok(None) };
        let prepared = hooks.prepare(shard, group.term, voters.clone(), joining);
        let prepared = prepared.await.map_err(rejected)?;
        // Another leader may delete events whose snapshots the new voters were not asked to fetch.
        if shared.groups.group(shard).term != group.term {
            return Err(rejected("the leadership changed during the operation".into()));
        }
        Ok(Some(prepared))
    };
    let prepared = tokio::select! {
        biased;
        // A requested cancellation is not a failure, so it is not reported and needs no backoff.
        () = cancelled.notified() => return Ok(()),
        prepared = prepare => prepared,
    }?;
    let changed = shared.groups.change_members(shard, voters, learners).await;
    drop(prepared);
    changed
}

/// Transfers leadership. Local work stops before the other node is elected, so that nothing runs on
/// two nodes at once.
async fn transfer(
    shared: &ClusterContext,
    hooks: Option<Arc<dyn HandoffHooks>>,
    (shard, to): (ShardId, Member),
    finish: Duration,
) -> Result<(), JournalError> {
    let Some(hooks) = hooks else { return shared.groups.transfer_leadership(shard, to).await };
    let _kept = hooks.hand_over(shard, to, finish).await;
    shared.groups.transfer_leadership(shard, to).await
}

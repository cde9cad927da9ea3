//! Operator actions on a running cluster: draining nodes, moving shards, and dry runs.

use std::{
    collections::BTreeSet,
    sync::{Weak, atomic::Ordering},
    time::Duration,
};

use duractor_journal::{Member, NodeId, ShardId, wait::Boxed};
use tokio::time::Instant;

use super::{
    controller::{execute::transfer_all, witness},
    handle::Cluster,
    model::{
        error::{ClusterError, RejectReason},
        properties::{Affinity, DrainMode},
    },
    planner::{
        dry_run::{RebalancePlan, WhatIf},
        redundancy::spare,
        safety_checks::DrainStatus,
    },
    protocol::wire::{Operation, Reply, Request},
};
use crate::cluster::model::load::Load;

/// The polling interval while waiting for progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Draining nodes, for maintenance or permanently.
impl Cluster {
    /// Moves a node's leaderships, or all its replicas, to other nodes, and returns when that is
    /// done. Can be called on any node.
    ///
    /// The node gets nothing back until it is [resumed](Self::resume), even if nodes restart in the
    /// meantime. [`DrainStatus::safe_to_stop`] reports whether it can be stopped now.
    ///
    /// Leaderships move to other voters that are caught up, with one transfer at a time per node,
    /// or all together if the node is unhealthy or its log is slow. Replicas move as in any other
    /// rebalancing, a few shards at a time. A node that is drained of leaderships is in maintenance
    /// and is expected to return, so rebalancing is suspended meanwhile.
    ///
    /// # Errors
    ///
    /// Nothing has been done after these errors:
    ///
    /// - [`RejectReason::WouldBreakQuorum`] if the named shards would have no quorum without this
    ///   node and all others that are drained or down.
    /// - [`RejectReason::NobodyTakesOver`] if no other node is up and not drained.
    /// - [`RejectReason::UnknownNode`] if the node is not a member.
    ///
    /// After [`ClusterError::TimedOut`], the drain continues. Call this method again to keep
    /// waiting, or [`resume`](Self::resume) to cancel it.
    pub async fn drain(
        &self,
        node: NodeId,
        mode: DrainMode,
        reason: &str,
    ) -> Result<DrainStatus, ClusterError> {
        self.drain_boxed(node, mode, reason).await
    }

    #[inline(never)]
    fn drain_boxed<'f>(
        &'f self,
        node: NodeId,
        mode: DrainMode,
        reason: &'f str,
    ) -> Boxed<'f, Result<DrainStatus, ClusterError>> {
        Boxed::new(async move {
            let until = Instant::now() + self.shared.operation_timeout();
            self.operate("draining a node", Operation::Drain { node, mode }, reason).await?;
            loop {
                match self.draining(node).await? {
                    Some(status) if status.done => return Ok(status),
                    Some(status) if Instant::now() < until => drop(status),
                    Some(status) => return Err(self.timed_out("draining a node", status.why)),
                    None => {
                        let reason = format!("node {node} was resumed during the drain");
                        return Err(RejectReason::NotNow { reason }.into());
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
    }

    /// Returns the progress of a node's drain as seen by the leader of shard 0, or `None` if the
    /// node is not drained.
    ///
    /// # Errors
    ///
    /// - [`RejectReason::UnknownNode`] if the node is not a member.
    /// - [`ClusterError::TimedOut`] if shard 0 has no leader.
    pub async fn draining(&self, node: NodeId) -> Result<Option<DrainStatus>, ClusterError> {
        let what = "querying a node's drain status";
        match self.ask_leader(what, Request::Draining { node }).await? {
            Reply::Draining { status } => Ok(status),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns a drained node to service, so that it gets its leaderships and replicas back.
    ///
    /// # Errors
    ///
    /// Fails with [`RejectReason::UnknownNode`] if the node is not a member. Nothing was done.
    pub async fn resume(&self, node: NodeId, reason: &str) -> Result<(), ClusterError> {
        self.operate("resuming a node", Operation::Resume { node }, reason).await
    }

    /// Transfers all of this node's leaderships to other nodes, in preparation for stopping it.
    ///
    /// Returns when that is done or `within` has elapsed. If singletons were asked to finish,
    /// `within` starts once they have. The node receives no further leaderships until it is
    /// restarted, and does not take over through a witness.
    ///
    /// Shutting down a [`Node`](crate::Node) calls this automatically, unless
    /// `cluster.hand_over_ms` is 0.
    pub async fn step_down(&self, within: Duration) {
        self.step_down_boxed(within).await
    }

    #[inline(never)]
    fn step_down_boxed(&self, within: Duration) -> Boxed<'_, ()> {
        Boxed::new(async move {
            self.shared.stopping.store(true, Ordering::Relaxed);
            witness::resign(&self.shared);
            transfer_all(&self.shared, within).await;
        })
    }

    /// Steps down with the configured timeout. Called when the `Node` shuts down.
    pub(crate) async fn step_down_as_configured(&self) {
        let within = Duration::from_millis(self.shared.settings().cluster.hand_over_ms);
        if !within.is_zero() {
            self.step_down(within).await;
        }
    }

    /// Returns whether this node's shards keep a quorum of these other members, without those that
    /// are known to be down or stopping.
    pub(crate) fn can_go_on(&self, others: &[Member]) -> bool {
        let shared = &self.shared;
        let stays =
            |it: Member| others.contains(&it) && shared.reaches(it) && !shared.is_stopping(it);
        let state = shared.state();
        let is_covered = shared.witness.peer_can_take_over.load(Ordering::Relaxed);
        let keeps_quorum = |voters: &BTreeSet<Member>| {
            let staying = voters.iter().filter(|it| stays(**it)).count();
            voters.is_empty() || spare(&state, voters.len(), staying + 1, is_covered) > 0
        };
        others.iter().any(|it| stays(*it))
            && (state.has_shared_storage()
                || shared.all_groups().iter().all(|group| keeps_quorum(&group.voters)))
    }
}

/// Moving shards.
impl Cluster {
    /// Performs a dry run of rebalancing: returns the moves that the current state requires, with
    /// their reasons. The result implements `Display`.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::TimedOut`] if shard 0 has no leader.
    pub async fn plan(&self) -> Result<RebalancePlan, ClusterError> {
        self.dry_run(WhatIf::Nothing).await
    }

    /// Performs a dry run of a hypothetical change: returns the moves that it would cause, without
    /// making it.
    ///
    /// # Errors
    ///
    /// Fails like [`plan`](Self::plan), or with [`RejectReason::UnknownNode`] if the node is not a
    /// member.
    pub async fn dry_run(&self, what_if: WhatIf) -> Result<RebalancePlan, ClusterError> {
        match self.ask_leader("planning", Request::Forecast { what_if }).await? {
            Reply::Forecast { forecast } => Ok(forecast),
            _ => Err(unexpected_response()),
        }
    }

    /// Pauses rebalancing until [`rebalance_resume`](Self::rebalance_resume) is called, even if
    /// nodes restart in the meantime.
    ///
    /// Moves in progress are completed. Operations that an operator requested explicitly continue:
    /// draining, leaving, removing, and replacing a lost disk.
    ///
    /// # Errors
    ///
    /// After [`ClusterError::TimedOut`], the call may have taken effect. It is safe to repeat.
    pub async fn rebalance_pause(&self, reason: &str) -> Result<(), ClusterError> {
        self.operate("pausing", Operation::Pause, reason).await
    }

    /// Pauses rebalancing like [`rebalance_pause`](Self::rebalance_pause), and cancels the moves in
    /// progress.
    ///
    /// Replicas that are still catching up are dropped. A voter change that has already started is
    /// completed.
    ///
    /// # Errors
    ///
    /// See [`rebalance_pause`](Self::rebalance_pause).
    pub async fn rebalance_cancel(&self, reason: &str) -> Result<(), ClusterError> {
        self.operate("cancelling", Operation::Cancel, reason).await
    }

    /// Resumes rebalancing.
    ///
    /// # Errors
    ///
    /// See [`rebalance_pause`](Self::rebalance_pause).
    pub async fn rebalance_resume(&self, reason: &str) -> Result<(), ClusterError> {
        self.operate("resuming", Operation::Unpause, reason).await
    }

    /// Sets the number of nodes that store each event, from 1 to 9. Can be called on any node.
    ///
    /// Returns once the new factor is recorded. Rebalancing then adds or removes replicas, a few
    /// shards at a time, unless it is suspended; [`plan`](Self::plan) shows what remains. A cluster
    /// with fewer nodes than `factor` keeps a replica on each, and adds more as nodes join.
    ///
    /// # Errors
    ///
    /// Nothing has been done after these errors:
    ///
    /// - [`RejectReason::InvalidReplication`] if the factor is out of range.
    /// - [`RejectReason::WouldBreakQuorum`] if, with a lower factor, the named shards would depend
    ///   on a node that is down or drained.
    ///
    /// After [`ClusterError::TimedOut`], the call may have taken effect. It is safe to repeat.
    pub async fn set_replication(&self, factor: u8, reason: &str) -> Result<(), ClusterError> {
        let operation = Operation::Replication { factor };
        self.operate("setting the replication factor", operation, reason).await
    }

    /// Sets a shard's affinity for certain nodes, or removes it with `None`. If too few nodes
    /// match, the remaining replicas go to other nodes.
    ///
    /// # Errors
    ///
    /// Fails with [`RejectReason::UnknownShard`] if the shard does not exist. Nothing was done.
    pub async fn bind_shard(
        &self,
        shard: ShardId,
        affinity: Option<Affinity>,
        reason: &str,
    ) -> Result<(), ClusterError> {
        self.operate("binding a shard", Operation::Bind { shard, affinity }, reason).await
    }

    /// Sets a shard's preferred leader among its replicas, or removes the preference with `None`.
    ///
    /// Without a preference, rebalancing undoes a manual [leadership transfer](Self::hand_over).
    ///
    /// # Errors
    ///
    /// Fails with [`RejectReason::UnknownShard`] or [`RejectReason::UnknownNode`] if the shard or
    /// the node does not exist. Nothing was done.
    pub async fn prefer_leader(
        &self,
        shard: ShardId,
        node: Option<NodeId>,
        reason: &str,
    ) -> Result<(), ClusterError> {
        self.operate("setting a preferred leader", Operation::PreferLeader { shard, node }, reason)
            .await
    }

    /// Sets whether each shard is led, if possible, only by those of its replicas that have the
    /// newest `node.version`. Intended for rolling upgrades. Off by default.
    ///
    /// # Errors
    ///
    /// See [`rebalance_pause`](Self::rebalance_pause).
    pub async fn prefer_newest(&self, on: bool, reason: &str) -> Result<(), ClusterError> {
        self.operate("setting the version preference", Operation::PreferNewest { on }, reason).await
    }

    /// Sets whether shards are placed round-robin, ignoring node properties. Off by default.
    ///
    /// Intended for tests that need to know where a shard is. Almost every replica moves when this
    /// setting changes or, while it is on, when a node joins or leaves.
    ///
    /// # Errors
    ///
    /// See [`rebalance_pause`](Self::rebalance_pause).
    #[doc(hidden)]
    pub async fn round_robin_placement(&self, on: bool, reason: &str) -> Result<(), ClusterError> {
        self.operate("setting the placement strategy", Operation::Modulo { on }, reason).await
    }

    pub(super) async fn operate(
        &self,
        what: &'static str,
        operation: Operation,
        reason: &str,
    ) -> Result<(), ClusterError> {
        let reason = reason.to_owned();
        self.ask_leader(what, Request::Operate { operation, reason }).await.map(drop)
    }

    /// Returns the error for an operation that exceeded the operation timeout.
    pub(super) fn timed_out(&self, what: &'static str, last: String) -> ClusterError {
        let after_ms = self.shared.settings().timing.operation_timeout_ms;
        ClusterError::TimedOut { what, after_ms, last }
    }

    /// Registers the load counters of this node's entities.
    pub(crate) fn measure(&self, load: Weak<Load>) {
        // Only one `Node` is ever set up on a cluster handle.
        let _ = self.shared.load.set(load);
    }
}

fn unexpected_response() -> ClusterError {
    RejectReason::NotNow { reason: "unexpected response from the cluster leader".into() }.into()
}

//! Decisions reserved for the leader of shard 0: admitting and removing members, and operator
//! requests.

use std::{sync::Arc, time::Duration};

use duractor_journal::{Member, NodeId, ShardId};

use super::{
    context::ClusterContext, execute::cancel_change, founding::may_decide, split,
    state_store::StateStore,
};
use crate::cluster::{
    model::{
        error::{ClusterError, RejectReason, list},
        event::{ClusterEvent, OLDEST_LEVEL},
        properties::{Affinity, DrainMode, MemberReport},
        state::{LeaderPreference, Phase},
    },
    planner::{
        auto_events::description,
        dry_run::forecast,
        safety_checks::{
            check_drain, check_removal, check_replication, check_rest, drain_status, lost_without,
        },
    },
    protocol::wire::{Message, Operation, Reply, Request},
};

/// The time within which a group that has a leader is reported.
pub(super) const REPORT_GRACE: Duration = Duration::from_secs(1);

/// Makes cluster decisions and records them as events.
pub(crate) struct Decider {
    pub(crate) shared: Arc<ClusterContext>,
    pub(crate) records: StateStore,
}

impl Decider {
    pub(crate) async fn moved(
        &mut self,
        member: Member,
        address: String,
    ) -> Result<(), ClusterError> {
        let known = self.records.state.members.get(&member);
        if known.is_some_and(|known| known.address != address) {
            let reason = "reported by the node".to_owned();
            self.records.record(&ClusterEvent::Moved { member, address, reason }).await?;
        }
        Ok(())
    }

    /// Handles a request that only the leader of shard 0 can decide.
    pub(crate) async fn response(&mut self, from: Member, request: Request) -> Reply {
        match self.decide(from, request).await {
            Ok(reply) => reply,
            Err(ClusterError::Refused(rejection)) => Reply::Rejected { rejection },
            Err(error) => {
                let reason = error.to_string();
                let rejection = match error.commit_status() {
                    duractor_journal::CommitStatus::None => RejectReason::NotNow { reason },
                    duractor_journal::CommitStatus::Unknown => RejectReason::Unfinished { reason },
                };
                Reply::Rejected { rejection }
            }
        }
    }

    async fn decide(&mut self, from: Member, request: Request) -> Result<Reply, ClusterError> {
        if !self.shared.leads() || !may_decide(&self.shared, &request) {
            let leader = self.shared.leader();
            let present = self.records.state.present();
            let address = leader.and_then(|leader| present.get(&leader).cloned());
            let address = address.filter(|address| *address != self.shared.address);
            return Err(RejectReason::NotLeader { address }.into());
        }
        self.records.refresh_all().await?;
        self.shared.set_state(&self.records.state);
        self.check_reports(&request)?;
        let done = |()| Reply::Done;
        match request {
            Request::Join { .. } if self.shared.storage.is_some() => {
                let reason = "this cluster's data is in a database; set journal.url as on its \
                              other nodes";
                Err(RejectReason::OtherCluster { reason: reason.into() }.into())
            }
            Request::Join { node, address, token, about, only_if_new } => {
                self.join(node, address, token, about, only_if_new).await
            }
            Request::Leave => self.leave(from).await.map(done),
            Request::Remove { node, force, reason } => {
                self.remove(node, force, reason).await.map(done)
            }
            Request::Moved { address } => self.moved(from, address).await.map(done),
            Request::MembershipStatus { member } => {
                let phase = self.records.state.phase_of(member);
                Ok(Reply::MembershipStatus { present: phase.is_some_and(|p| p != Phase::Removed) })
            }
            Request::Operate { operation, reason } => {
                self.operate(operation, reason).await.map(done)
            }
            Request::Forecast { what_if } => {
                let forecast = forecast(&self.records.state, &self.shared.view(), what_if)?;
                Ok(Reply::Forecast { forecast })
            }
            Request::Draining { node } => {
                let state = &self.records.state;
                let unknown = RejectReason::UnknownNode { node };
                let member = state.newest(node).ok_or(unknown)?;
                let status = drain_status(state, &self.shared.view(), member);
                Ok(Reply::Draining { status })
            }
            // The request handler or the manager has already handled these.
            Request::Which
            | Request::Intent
            | Request::Probe { .. }
            | Request::Mirror { .. }
            | Request::Query { .. }
            | Request::Order { .. }
            | Request::CallOff { .. } => Ok(Reply::Done),
        }
    }

    /// Defers a request that needs all groups' reports while a group has been silent only briefly.
    /// Its report is probably imminent, because the group has a new leader or this node has just
    /// become cluster leader.
    fn check_reports(&self, request: &Request) -> Result<(), RejectReason> {
        let needs = matches!(
            request,
            Request::Leave
                | Request::Remove { .. }
                | Request::Forecast { .. }
                | Request::Operate { operation: Operation::Drain { .. }, .. }
        );
        let silent = self.shared.silent_for(&self.shared.view().groups);
        if needs && silent.iter().any(|(_, silent)| *silent < REPORT_GRACE) {
            let shards: Vec<ShardId> = silent.into_iter().map(|(shard, _)| shard).collect();
            let reason = format!("no node has reported leading {} yet", list(&shards));
            return Err(RejectReason::NotNow { reason });
        }
        Ok(())
    }

    /// Admits a node with an empty disk as that node's next incarnation.
    async fn join(
        &mut self,
        node: NodeId,
        address: String,
        token: u64,
        about: Option<MemberReport>,
        only_if_new: bool,
    ) -> Result<Reply, ClusterError> {
        let about = about.filter(|about| about.level >= OLDEST_LEVEL);
        let about = about.ok_or_else(|| RejectReason::unsupported_release(node))?;
        let newest = self.records.state.newest(node);
        let newest = newest.and_then(|m| Some((m, self.records.state.members.get(&m)?.clone())));
        let mut reason = "a new node".to_owned();
        let mut incarnation = 1;
        if let Some((member, known)) = newest {
            if known.token == token && known.phase != Phase::Removed {
                return Ok(self.welcome(member));
            }
            incarnation = member.incarnation + 1;
            if known.phase != Phase::Removed {
                if member == self.shared.me || self.shared.session(member).is_some() {
                    return Err(RejectReason::StillUp { node }.into());
                }
                if only_if_new {
                    return Err(RejectReason::WouldReplaceDisk { node }.into());
                }
                // Once the next incarnation is admitted, the old disk can never count again.
                let lost = lost_without(&self.records.state, &self.shared.view(), member);
                if !lost.is_empty() {
                    let reason = format!(
                        "{} may need the old disk of node {node} for a quorum; start the node \
                         with that disk if it still exists, or wait until the other nodes have \
                         all their replicas",
                        list(&lost)
                    );
                    return Err(RejectReason::NotNow { reason }.into());
                }
                reason = format!("replaces {member}, whose disk was lost");
                let event = ClusterEvent::Removing { member, reason: "its disk was lost".into() };
                self.records.record(&event).await?;
            }
        }
        let member = Member { node, incarnation };
        // Record the properties at once, so that the node's share of the shards is right from the
        // start, and so that it does not lower the cluster's level in between.
        let joining = ClusterEvent::Joining { member, address, token, reason };
        let events = [joining, description(member, about)];
        for batch in events.chunks(self.shared.config.log.max_batch_events) {
            self.records.record_all(batch).await?;
        }
        Ok(self.welcome(member))
    }

    fn welcome(&self, member: Member) -> Reply {
        let state = &self.records.state;
        Reply::Welcome {
            cluster_id: self.shared.identity().cluster_id,
            incarnation: member.incarnation,
            shards: self.records.map.initial(),
            members: state.present().into_iter().filter(|(other, _)| *other != member).collect(),
        }
    }

    async fn leave(&mut self, member: Member) -> Result<(), ClusterError> {
        let state = &self.records.state;
        match state.phase_of(member) {
            Some(Phase::Joined | Phase::Joining) => {}
            Some(Phase::Leaving | Phase::Removing | Phase::Removed) => return Ok(()),
            None => return Err(RejectReason::UnknownNode { node: member.node }.into()),
        }
        check_rest(state, &self.shared.view(), member)?;
        let reason = "the node asked to leave".to_owned();
        self.records.record(&ClusterEvent::Leaving { member, reason }).await
    }

    async fn remove(
        &mut self,
        node: NodeId,
        force: bool,
        reason: String,
    ) -> Result<(), ClusterError> {
        let member = self.member(node)?;
        let state = &self.records.state;
        if state.phase_of(member) == Some(Phase::Removing) {
            return Ok(());
        }
        check_removal(state, &self.shared.view(), member, force)?;
        self.records.record(&ClusterEvent::Removing { member, reason }).await
    }

    /// Executes an operator request. Records nothing if the requested state already holds.
    async fn operate(&mut self, operation: Operation, reason: String) -> Result<(), ClusterError> {
        let settings = &self.records.state.settings;
        let is_shared = self.records.state.has_shared_storage();
        let event = match operation {
            Operation::Replication { .. } if is_shared => {
                return Err(RejectReason::needs_embedded("setting the replication factor").into());
            }
            Operation::Split { .. } if is_shared && !self.shared.groups.can_split() => {
                return Err(RejectReason::needs_embedded("splitting a shard").into());
            }
            Operation::Split { shard, .. } if !self.shared.groups.can_split() => {
                let reason = "the journal does not implement splits".into();
                return Err(RejectReason::CannotSplit { shard, reason }.into());
            }
            Operation::Drain { node, mode } => return self.drain(node, mode, reason).await,
            Operation::Replication { factor } => return self.replicate(factor, reason).await,
            Operation::Split { shard, depth } => {
                return split::start(&mut self.records, (shard, depth), reason).await;
            }
            Operation::Resume { node } => {
                let member = self.member(node)?;
                if self.records.state.drained(member).is_none() {
                    return Ok(());
                }
                ClusterEvent::Resumed { member, reason }
            }
            Operation::Pause | Operation::Cancel => {
                if settings.paused.is_none() {
                    self.records.record(&ClusterEvent::Paused { reason }).await?;
                }
                if operation == Operation::Cancel {
                    for shard in (0..self.records.state.shards).map(ShardId) {
                        self.cancel_change(shard, false);
                    }
                }
                return Ok(());
            }
            Operation::Unpause if settings.paused.is_none() => return Ok(()),
            Operation::Unpause => ClusterEvent::Unpaused { reason },
            Operation::Modulo { on } if settings.modulo == on => return Ok(()),
            Operation::Modulo { on } => ClusterEvent::PlacementChosen { modulo: on, reason },
            Operation::PreferNewest { on } if settings.newest_leads == on => {
                return Ok(());
            }
            Operation::PreferNewest { on } => ClusterEvent::NewestPreferred { on, reason },
            Operation::Bind { shard, .. } | Operation::PreferLeader { shard, .. }
                if shard.0 >= self.records.state.shards =>
            {
                return Err(RejectReason::UnknownShard { shard }.into());
            }
            Operation::Bind { shard, affinity } => {
                if settings.affinity.get(&shard) == affinity.as_ref() {
                    return Ok(());
                }
                bound(shard, affinity, reason)
            }
            Operation::PreferLeader { shard, node } => {
                if settings.leaders.get(&shard).copied()
                    == node.map(|node| LeaderPreference { node, pinned: true })
                {
                    return Ok(());
                }
                if let Some(node) = node {
                    self.member(node)?;
                }
                ClusterEvent::LeaderPreferred { shard, node, pinned: true, reason }
            }
        };
        self.records.record(&event).await
    }

    async fn drain(
        &mut self,
        node: NodeId,
        mode: DrainMode,
        reason: String,
    ) -> Result<(), ClusterError> {
        let member = self.member(node)?;
        let state = &self.records.state;
        if state.drained(member) == Some(mode) {
            return Ok(());
        }
        if state.phase_of(member) != Some(Phase::Joined) {
            let reason = format!("node {node} is joining or leaving");
            return Err(RejectReason::NotNow { reason }.into());
        }
        check_drain(state, &self.shared.view(), member, mode)?;
        let decommission = mode == DrainMode::Decommission;
        self.records.record(&ClusterEvent::Draining { member, decommission, reason }).await?;
        // Cancel changes in progress: leadership is not transferred while a shard waits for new
        // replicas.
        for shard in self.shared.running_steps().into_keys() {
            self.cancel_change(shard, true);
        }
        Ok(())
    }

    async fn replicate(&mut self, factor: u8, reason: String) -> Result<(), ClusterError> {
        let state = &self.records.state;
        let view = self.shared.view();
        if state.replication == factor {
            return Ok(());
        }
        check_replication(state, &view, factor)?;
        self.records.record(&ClusterEvent::ReplicationChanged { factor, reason }).await
    }

    /// Returns a node's current incarnation.
    fn member(&self, node: NodeId) -> Result<Member, RejectReason> {
        let state = &self.records.state;
        let member = state.newest(node).ok_or(RejectReason::UnknownNode { node })?;
        match state.phase_of(member) {
            Some(Phase::Removed) | None => Err(RejectReason::UnknownNode { node }),
            Some(_) => Ok(member),
        }
    }

    /// Cancels a group's change on whichever node leads the group. New replicas are dropped unless
    /// `keep` is set.
    fn cancel_change(&self, shard: ShardId, keep: bool) {
        match self.shared.view().groups.get(&shard).map(|group| group.leader) {
            Some(leader) if leader != self.shared.me => {
                let message = Message::Ask { id: 0, request: Request::CallOff { shard, keep } };
                // No response is needed: the result shows in the groups' reports.
                self.shared.calls.tell(leader, &message);
            }
            _ => cancel_change(&self.shared, shard, keep),
        }
    }
}

fn bound(shard: ShardId, affinity: Option<Affinity>, reason: String) -> ClusterEvent {
    let mut nodes = Vec::new();
    let mut role = String::new();
    let mut zone = String::new();
    match affinity {
        Some(Affinity::Nodes(of)) => nodes = of,
        Some(Affinity::Role(of)) => role = of,
        Some(Affinity::Zone(of)) => zone = of,
        None => {}
    }
    ClusterEvent::Bound { shard, nodes, role, zone, reason }
}

//! The cluster manager: an actor on every node that tracks the cluster state, handles other nodes'
//! requests, and makes decisions while this node leads shard 0.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use duractor_journal::{JournalError, Member, Role, ShardId, Transport};
use ractor::{ActorProcessingErr, ActorRef};
use tokio::{
    sync::oneshot,
    time::{Duration, Instant},
};

use super::{
    context::{ClusterContext, TICK},
    decide::{Decider, REPORT_GRACE},
    execute::{cancel_change, execute_order, execute_step, handle_transfer_request, order},
    founding,
    handoff_hooks::HookLookup,
    handshake::{check_membership, check_release, notify_clients, reject_peer, send_hello},
    leasing::{self, Candidate},
    lineage_store, mirroring,
    probe::Prober,
    slow_links::LinkProber,
    split,
    state_store::StateStore,
};
use crate::{
    cluster::{
        data_dir::identity::Stage,
        model::{
            error::{ClusterError, list},
            event::ClusterEvent,
            mirror::Offer,
            state::Phase,
            view::View,
        },
        planner::{
            balance::{Balancer, Rules},
            balance_status::{digest, overview},
            desired::placement,
            health::HealthTracker,
            moves::MoveTracker,
            placement::Place,
            plan::{Step, plan_within},
            reachability::HealthSummary,
            redundancy::failures_survived,
        },
        protocol::wire::{Message, Order, Overview, Reply, Request, encode},
    },
    net::link::JOINING_INCARNATION,
};

/// The interval at which an essentially unchanged balance status is resent. The next leader
/// continues from a status received in the last 2 seconds, and an election uses part of that time.
const OVERVIEW_INTERVAL: Duration = Duration::from_millis(500);
/// How long ticks must fail before that is reported. One can fail at any handoff of shard 0.
const FAILURE_GRACE: Duration = Duration::from_millis(500);

/// A message to the manager.
pub(crate) enum ManagerMessage {
    /// Run one iteration of the control loop.
    Tick,
    /// A request from another node.
    Asked {
        /// The requesting node.
        from: Member,
        /// The request id.
        id: u64,
        /// The request.
        request: Request,
    },
    /// A request from this node.
    Local {
        /// The request.
        request: Request,
        /// The channel for the response.
        reply: oneshot::Sender<Reply>,
    },
}

// Local only: never sent to another node.
impl ractor::Message for ManagerMessage {}

/// The cluster manager actor.
pub(crate) struct Manager;

/// The manager's state.
pub(crate) struct ManagerState {
    shared: Arc<ClusterContext>,
    decider: Decider,
    rules: Rules,
    balancer: Balancer,
    health: HealthTracker,
    moves: MoveTracker,
    /// The digest of the last balance status that was sent, and when it was sent.
    last_overview: Option<(u64, Instant)>,
    /// The offer in that status.
    offer: Option<Offer>,
    /// Whether this node led shard 0 at the last tick.
    leading: bool,
    /// Since when every tick has failed.
    failing_since: Option<Instant>,
    prober: Prober,
    link_prober: LinkProber,
    candidate: Candidate,
    ticking: Arc<AtomicBool>,
    reached: BTreeSet<String>,
    /// The revision of the placement that the router has.
    placed: Option<u64>,
}

// The flag in the arguments is set while a tick is queued.
#[ractor::actor(
    message = ManagerMessage,
    state = ManagerState,
    arguments = (Arc<ClusterContext>, StateStore, Arc<AtomicBool>, Rules),
)]
impl Manager {
    async fn pre_start(
        &self,
        _: ActorRef<ManagerMessage>,
        (shared, records, ticking, rules): Self::Arguments,
    ) -> Result<ManagerState, ActorProcessingErr> {
        Ok(ManagerState {
            decider: Decider { shared: shared.clone(), records },
            shared,
            rules,
            balancer: Balancer::default(),
            health: HealthTracker::default(),
            moves: MoveTracker::default(),
            last_overview: None,
            offer: None,
            leading: false,
            failing_since: None,
            prober: Prober::default(),
            link_prober: LinkProber::default(),
            candidate: Candidate::default(),
            ticking,
            reached: BTreeSet::new(),
            placed: None,
        })
    }

    async fn handle(
        &self,
        _: ActorRef<ManagerMessage>,
        message: ManagerMessage,
        state: &mut ManagerState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            ManagerMessage::Tick => {
                state.ticking.store(false, Ordering::Relaxed);
                let problem = state.tick().await.err().map(|error| error.to_string());
                let since = state.failing_since.unwrap_or_else(Instant::now);
                state.failing_since = problem.is_some().then_some(since);
                let lasts = since.elapsed() >= FAILURE_GRACE;
                state.shared.problem("the cluster state", problem.filter(|_| lasts));
            }
            ManagerMessage::Asked { from, id, request } => state.answer(from, id, request).await,
            ManagerMessage::Local { request, reply } => {
                let me = state.shared.me;
                // The requester may have stopped waiting.
                let _ = reply.send(state.decider.response(me, request).await);
            }
        }
        Ok(())
    }
}

impl ManagerState {
    /// Handles another node's request.
    async fn answer(&mut self, from: Member, id: u64, request: Request) {
        let shared = &self.shared;
        match request {
            Request::Order { shard, order: Order::Transfer { to }, hops: Some(hops), .. } => {
                handle_transfer_request(shared, (from, id), (shard, to.node), hops);
            }
            Request::Order { revision, shard, order: what, basis, .. } => {
                order(shared, (from, id), revision, shard, (what, basis));
            }
            Request::CallOff { shard, keep } => {
                cancel_change(shared, shard, keep);
                shared.calls.respond(from, id, Reply::Done);
            }
            request => shared.calls.respond(from, id, self.decider.response(from, request).await),
        }
    }

    async fn tick(&mut self) -> Result<(), ClusterError> {
        self.candidate.update(&self.shared);
        if self.shared.removal().is_some() {
            return Ok(());
        }
        self.finish_forming().await?;
        self.decider.records.refresh().await?;
        // A full disk must not stop cluster management, so a failure is only reported.
        let adopted = split::adopt(&self.shared, &self.decider.records).await;
        self.shared.problem("the shard map", adopted.err().map(|error| error.to_string()));
        self.follow();
        // Only the next start needs this, so a full disk must not stop cluster management.
        let remembered = self.remember_peers().await.err();
        let what = remembered.map(|error| format!("could not be saved: {error}"));
        self.shared.problem("the members' addresses", what);
        self.link_prober.look(&self.shared);
        self.report();
        if self.shared.leads() && self.shared.identity().stage == Stage::Member {
            self.lead().await?;
        } else {
            self.leading = false;
            self.shared.set_unhealthy(BTreeMap::new());
            // Only the current leader reports this problem.
            self.shared.problem("shards", None);
        }
        Ok(())
    }

    /// Applies the cluster state on this node: which addresses to dial, and which peers to admit.
    fn follow(&mut self) {
        let shared = &self.shared;
        let state = &self.decider.records.state;
        shared.set_state(state);
        *shared.splitting.lock() = self.decider.records.splitting;
        if let HookLookup::HandoffHooks(hooks) = shared.hook_registry.present() {
            hooks.set_mixed(state.is_mixed());
            hooks.set_level(state.common_level(shared.me));
            if self.placed.replace(state.revision) != Some(state.revision) {
                let members = state.sharing();
                let replicas = |place: &Place| {
                    let nodes = [&place.preferred].into_iter().chain(&place.voters);
                    nodes.filter_map(|node| members.get(node).copied()).collect()
                };
                hooks.set_placement(
                    placement(state, &View::default()).places().iter().map(replicas).collect(),
                );
            }
        }
        let mut present = state.present();
        present.extend(shared.live_nodes().into_iter().map(|node| (node.member, node.address)));
        let others = present.iter().filter(|(member, _)| **member != shared.me);
        let wanted: BTreeSet<String> = others.map(|(_, address)| address.clone()).collect();
        shared.gate.redial(&self.reached, &wanted);
        self.reached = wanted;
        notify_clients(shared);
        for peer in shared.sessions().into_keys() {
            match check_membership(state, peer) {
                Err(rejection) if peer.incarnation != JOINING_INCARNATION => {
                    reject_peer(shared, peer, rejection);
                }
                // The first hello may have been lost.
                _ if !shared.gate.is_admitted(peer) => send_hello(shared, peer),
                _ => {
                    if let Err(rejection) = check_release(shared, state, peer) {
                        reject_peer(shared, peer, rejection);
                    }
                }
            }
        }
        if let Err(rejection) = check_membership(state, shared.me) {
            shared.rejected_by(shared.me, rejection);
        }
    }

    /// Saves the members' addresses for the next start.
    async fn remember_peers(&self) -> Result<(), ClusterError> {
        let shared = &self.shared;
        let present = self.decider.records.state.present();
        let peers: Vec<_> =
            present.into_iter().filter(|(member, _)| *member != shared.me).collect();
        if self.decider.records.state.revision == 0
            || shared.identity().peers == peers
            || shared.storage.is_some()
        {
            return Ok(());
        }
        shared.change_identity(|it| it.peers = peers).await
    }

    /// Reports the groups that this node leads, and its address, to the leader of shard 0.
    fn report(&self) {
        let shared = &self.shared;
        let leader = shared.leader();
        let to_all = match leader {
            // Any peer may be the leader. Otherwise a node that is outside shard 0 but leads
            // another group would get no orders for it, and no node could take that group over.
            None => !shared.led().is_empty(),
            // One of the peers leads next, and would otherwise immediately return shards that this
            // node should not lead.
            Some(leader) => leader == shared.me && shared.about().stopping,
        };
        if to_all {
            shared.report_to_all();
        }
        let Some(leader) = leader.filter(|leader| *leader != shared.me) else { return };
        shared.calls.tell(leader, &shared.report(Some(leader)));
        let known = self.decider.records.state.members.get(&shared.me);
        if known.is_some_and(|known| known.address != shared.address) {
            let request = Request::Moved { address: shared.address.clone() };
            // No response is needed: the result shows in the state.
            shared.calls.tell(leader, &Message::Ask { id: 0, request });
        }
    }

    /// Runs one iteration as the leader of shard 0.
    async fn lead(&mut self) -> Result<(), ClusterError> {
        self.decider.records.refresh_all().await?;
        leasing::admit(&self.shared, &mut self.decider.records).await?;
        let address = self.shared.address.clone();
        self.decider.moved(self.shared.me, address).await?;
        if !std::mem::replace(&mut self.leading, true) {
            self.health =
                HealthTracker::after(self.shared.reported_unhealthy().unwrap_or_default());
        }
        let bound = mirroring::bound(&self.shared, &self.decider.records.state);
        let offer = match bound {
            Some(_) => Some(mirroring::offer(&self.shared, self.offer.as_ref()).await),
            None => None,
        };
        if offer != self.offer {
            (self.offer, self.last_overview) = (offer, None);
        }
        let mut view = self.shared.view();
        view.sick = self.check_health(&view);
        self.prober.look(&self.shared, &view);
        // Send this before any transfer, because the next leader continues from it.
        self.send_overview(&view);
        let mut recorded = Ok(());
        let has_witness = self.shared.witness.status.lock().is_some();
        for step in plan_within(&self.decider.records.state, &view, bound, has_witness) {
            match step {
                Step::Record(event) if recorded.is_ok() => {
                    recorded = self.decider.records.record(&event).await;
                }
                // Transfer even if recording failed: a full disk is exactly when other nodes should
                // lead.
                step if recorded.is_ok() || matches!(step, Step::Transfer { .. }) => {
                    execute_step(&self.shared, self.decider.records.state.revision, step, &view);
                }
                _ => {}
            }
        }
        recorded?;
        split::record(&self.shared, &mut self.decider.records).await?;
        split::start_if_outgrown((&self.shared, &mut self.decider.records), &view).await?;
        let StateStore { state, splitting, .. } = &self.decider.records;
        if let Some(group) =
            splitting.and_then(|shard| view.groups.get(&shard)).filter(|it| !it.changing)
        {
            let order = (Order::Split { shards: state.shards }, BTreeSet::new());
            execute_order(&self.shared, state.revision, (group.shard, group.leader), order, &view);
        }
        self.balance(&view).await?;
        // Ignore groups that have been silent only briefly, which are about to have a new leader.
        let silent =
            self.shared.silent_for(&view.groups).into_iter().filter(|(_, since)| *since > 2 * TICK);
        let silent: Vec<_> = silent.map(|(shard, _)| shard).collect();
        let what = format!("no node reports leading {}", list(&silent));
        self.shared.problem("shards", (!silent.is_empty()).then_some(what));
        Ok(())
    }

    /// Updates and returns the unhealthy members, which should not lead for a while.
    fn check_health(&mut self, view: &View) -> BTreeMap<Member, String> {
        let now_ms = self.shared.started.elapsed().as_millis() as u64;
        let state = &self.decider.records.state;
        let unhealthy = self.health.look(state, view, &self.shared.measurements(), now_ms);
        for (member, reason) in
            unhealthy.iter().filter(|(member, _)| !view.sick.contains_key(member))
        {
            tracing::warn!(%member, reason, "node marked unhealthy; it will not lead shards until \
                                          it recovers");
        }
        for member in view.sick.keys().filter(|member| !unhealthy.contains_key(member)) {
            tracing::info!(%member, "node is healthy again and may lead shards");
        }
        self.shared.set_unhealthy(unhealthy.clone());
        unhealthy
    }

    /// Moves a leadership to balance load, if a move is due.
    async fn balance(&mut self, view: &View) -> Result<(), ClusterError> {
        let now_ms = self.shared.started.elapsed().as_millis() as u64;
        let state = &self.decider.records.state;
        match self.balancer.look(state, view, self.rules, now_ms) {
            Some(event) => self.decider.records.record(&event).await,
            None => Ok(()),
        }
    }

    /// Sends the balance status to every member.
    fn send_overview(&mut self, view: &View) {
        let shared = &self.shared;
        let state = &self.decider.records.state;
        let term = shared.groups.group(ShardId(0)).term;
        let gist = digest(term, state, view);
        if self
            .last_overview
            .is_some_and(|(last, at)| last == gist && at.elapsed() < OVERVIEW_INTERVAL)
        {
            return;
        }
        self.last_overview = Some((gist, Instant::now()));
        let moves = self.moves.look(view, &shared.running_steps(), shared.env.clock.now().0);
        let mut status = overview(state, view, moves);
        // A group also goes unreported for a moment whenever its leader changes.
        let is_silent = shared.silent_for(&view.groups).iter().any(|it| it.1 >= REPORT_GRACE);
        let is_protected = shared.witness.status.lock().is_some_and(|it| it.protected);
        let survived = || failures_survived(state, view, &shared.impaired(), is_protected);
        status.failures_survived = Some(if is_silent { 0 } else { survived() });
        let health = Some(HealthSummary::of(state.in_phase(&[Phase::Joined]), view));
        let overview =
            Overview { term, status: Box::new(status), health, mirror: self.offer.clone() };
        shared.take_overview(shared.me, overview.clone());
        let frame = encode(&Message::Overview(overview));
        for member in shared.gate.peers().into_iter().filter(|it| state.members.contains_key(it)) {
            shared.calls.tell_encoded(member, frame.clone());
        }
    }

    /// Completes an unfinished bootstrap or forced recovery.
    async fn finish_forming(&mut self) -> Result<(), ClusterError> {
        let shared = self.shared.clone();
        let identity = shared.identity();
        if identity.stage == Stage::Member {
            return Ok(());
        }
        let is_founding = identity.stage == Stage::Founding;
        if is_founding && founding::is_complete(&shared) {
            return shared.change_identity(|it| it.stage = Stage::Member).await;
        }
        for shard in (0..shared.groups.shards()).map(ShardId) {
            if shared.groups.group(shard).role == Role::Outside {
                match shared.groups.initialize(shard, [shared.me].into()).await {
                    // The group is already initialized, and its replica is still starting.
                    Ok(()) | Err(JournalError::Membership { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        if !shared.leads() {
            return Ok(());
        }
        self.decider.records.refresh_all().await?;
        let cluster_id = identity.cluster_id;
        let member = shared.me;
        let address = shared.address.clone();
        let event = match self.decider.records.state.cluster_id {
            Some(id) if id == cluster_id => None,
            Some(_) => {
                let reason = "an operator forced a new cluster from this node".to_owned();
                Some(ClusterEvent::Recovered { cluster_id, member, address, reason })
            }
            None => Some(ClusterEvent::Formed {
                cluster_id,
                name: identity.cluster.clone(),
                shards: shared.groups.shard_map().initial(),
                // A factor of 0 would mean that a database stores the data.
                replication: shared.config.cluster.replication.max(1),
                member,
                address,
                reason: match is_founding {
                    true => "formed by cluster.bootstrap_expect".into(),
                    false => "formed by an operator".into(),
                },
            }),
        };
        if let Some(event) = event {
            // This goes first, so that a node with the new cluster's state also has its lineage.
            if identity.stage == Stage::Forced {
                let term = shared.groups.group(ShardId(0)).term;
                lineage_store::record_forced(&*shared.groups, term, shared.env.clock.now()).await?;
            }
            self.decider.records.record(&event).await?;
        }
        split::record(&shared, &mut self.decider.records).await?;
        if is_founding && !founding::complete(&shared, &mut self.decider.records).await? {
            return Ok(());
        }
        shared.change_identity(|it| it.stage = Stage::Member).await
    }
}

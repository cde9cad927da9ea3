//! The task with which one of two nodes continues alone, if its witness lets it.
//!
//! Both nodes vote in every group, so each write is on both disks and neither node has a quorum by
//! itself. A node that loses its peer [claims](crate::cluster::model::witness) the record, and then
//! makes itself the only voter of each group. The planner returns the peer's votes as it would
//! give them to a new member. Once that is complete, the node ends its claim.
//!
//! ```text
//!            the peer grants a seat        the peer is lost, and this node claims first
//!   started ───────────────────────► seated ──────────────────────────────────────────► alone
//!                                      ▲                                                  │
//!                                      └──────── the peer votes in every group again ─────┘
//! ```
//!
//! One task does all of this in turn, so a node never excludes its peer while it ends its claim.
//!
//! A peer whose disk is full or stalls counts as lost. A record that is older than one that this
//! process has seen grants nothing, and is replaced by a newer one.

mod client;
mod lease;
pub(crate) mod start;
mod status;
mod takeover;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duractor_journal::{GroupStatus, Member, ShardId, Transport};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use self::{
    client::{Client, Version},
    lease::Lease,
};
use super::context::{ClusterContext, TICK};
use crate::{
    cluster::{
        data_dir::claim::Claim,
        model::{
            error::RejectReason,
            state::Phase,
            witness::{Record, Seat, Standing},
        },
        planner::redundancy::can_write,
        protocol::wire::Message,
    },
    config::witness::WitnessStore,
    support::lease_clock,
};

/// The interval between reads of the record while the node is alone or waits for a change.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between two checks that the witness accepts conditional writes.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// The time limit for one attempt to confirm that this node has caught up.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn run(
    shared: Arc<ClusterContext>,
    store: Arc<dyn WitnessStore>,
    claim: Option<Claim>,
) {
    let max_gap = Duration::from_millis(shared.config.witness.max_gap_ms);
    let mut task = Task {
        client: Client::new(store, shared.identity().cluster_id),
        seat: Seat { member: shared.me, token: shared.env.entropy.next_u64() },
        lease: Lease::new(max_gap, lease_clock::now(&*shared.env.clock)),
        shared,
        claim,
        known: Version::default(),
        floor: 0,
        read_at: None,
        probed_at: None,
        is_starting: true,
        is_reachable: false,
        is_caught_up: false,
        reached_at: Instant::now(),
        unseated_since: None,
        is_replacing_seat: false,
        grant_at: None,
    };
    while task.shared.removal().is_none() && task.shared.log_failure().is_none() {
        task.step().await;
        sleep(TICK).await;
    }
}

/// Lets the other node take over without notice. This node must already be marked as stopping.
pub(crate) fn resign(shared: &ClusterContext) {
    if shared.config.witness.store().is_some() {
        tell_peer(shared, &Message::Resigned);
    }
}

fn tell_peer(shared: &ClusterContext, message: &Message) {
    for peer in shared.gate.peers() {
        shared.calls.tell(peer, message);
    }
}

struct Task {
    shared: Arc<ClusterContext>,
    client: Client,
    seat: Seat,
    /// The claim in the data directory.
    claim: Option<Claim>,
    /// When that claim can be granted, if this process has written it to the record.
    grant_at: Option<Instant>,
    /// The version that this process has read or written last.
    known: Version,
    /// The number that a version needs to count, after the witness has gone back.
    floor: u64,
    read_at: Option<Instant>,
    /// When the witness was last found to accept conditional writes. `None` if one has failed since.
    probed_at: Option<Instant>,
    /// Whether this process has yet to be protected or alone for the first time.
    is_starting: bool,
    is_reachable: bool,
    /// Whether this process has met its peer, which would have exposed an old copy, and has then
    /// applied what every group had committed.
    is_caught_up: bool,
    /// When the peer was last reachable, or this process started.
    reached_at: Instant,
    /// Since when this process has been waiting for its seat.
    unseated_since: Option<Instant>,
    lease: Lease,
    /// Whether this process lacks a seat only because the last one has expired.
    is_replacing_seat: bool,
}

/// What this node's groups say about its peer.
enum Situation {
    /// Both nodes vote in every group and are linked.
    Together(Member),
    /// The peer is unreachable or cannot write, and these groups need its vote.
    Lost(Member, Vec<ShardId>),
    /// The groups have voters on three or more nodes.
    Larger,
    /// This node is the only voter, or the groups are starting or changing.
    Other,
}

impl Situation {
    fn of(shared: &ClusterContext) -> Self {
        let groups = shared.all_groups();
        let mut others: BTreeSet<Member> =
            groups.iter().flat_map(|it| &it.voters).copied().collect();
        others.remove(&shared.me);
        // While a replaced node catches up, some groups still have its earlier incarnation.
        let nodes = BTreeSet::from_iter(others.iter().chain([&shared.me]).map(|it| it.node));
        if nodes.len() > 2 {
            return Self::Larger;
        }
        let Some(peer) = others.pop_first().filter(|_| others.is_empty()) else {
            return Self::Other;
        };
        let pair = BTreeSet::from([shared.me, peer]);
        // The standing of a node that was alone may be from before it ended its claim.
        let is_unfit = shared.peer_standing().is_some_and(|(_, it)| it.is_unfit && !it.is_alone);
        if !shared.reaches(peer) || is_unfit {
            let shared_groups = groups.iter().filter(|group| group.voters == pair);
            return Self::Lost(peer, shared_groups.map(|group| group.shard).collect());
        }
        let is_whole = |group: &GroupStatus| {
            group.voters == pair && !group.changing && !group.recovering && group.problem.is_none()
        };
        // A split that was applied meanwhile may have created a group with one voter.
        let is_complete = groups.len() == usize::from(shared.groups.shards());
        if groups.iter().all(is_whole) && is_complete { Self::Together(peer) } else { Self::Other }
    }
}

/// Describes the problem if a request to the witness has failed.
fn unusable<T>(result: &Result<T, String>) -> Option<String> {
    let reason = result.as_ref().err()?;
    Some(format!("unusable, so a node failure or a broken link would stop writes: {reason}"))
}

impl Task {
    async fn step(&mut self) {
        let situation = Situation::of(&self.shared);
        let is_larger = matches!(situation, Situation::Larger);
        if !is_larger {
            self.tell_standing();
        }
        if let Some(other) = self.rival() {
            return self.stop(other).await;
        }
        let done = match &situation {
            Situation::Together(peer) => self.together(*peer).await,
            Situation::Lost(peer, shards) if !shards.is_empty() => self.lost(*peer).await,
            _ => {
                let is_urgent = self.is_rolled_back() || (self.is_alone() && !is_larger);
                let interval = if is_urgent { RETRY_INTERVAL } else { self.lease.idle_interval() };
                if self.refresh(interval).await && self.is_alone() {
                    self.move_on().await;
                }
                Ok(())
            }
        };
        // An earlier release or an interrupted takeover leaves the claim without this mark.
        let done = done.and(self.mark_alone().await);
        let situation = Situation::of(&self.shared);
        if !matches!(situation, Situation::Lost(..)) && !self.is_alone() {
            self.reached_at = Instant::now();
        }
        self.report(&situation, done.err());
    }

    fn is_alone(&self) -> bool {
        self.claim.is_some_and(|claim| claim.granted.is_some())
    }

    /// Returns whether this node may claim the record.
    fn is_in_sync(&self) -> bool {
        self.is_alone() || self.is_seated()
    }

    fn is_seated(&self) -> bool {
        self.known.1.has_seat(self.seat)
            && !self.is_rolled_back()
            && !self.lease.is_over(self.now())
    }

    /// Returns whether this node would have a seat if that had not expired.
    fn is_expired(&self) -> bool {
        let is_over = self.known.1.has_seat(self.seat) && self.lease.is_over(self.now());
        !self.is_alone() && (is_over || self.is_replacing_seat)
    }

    fn now(&self) -> Instant {
        lease_clock::now(&*self.shared.env.clock)
    }

    fn is_rolled_back(&self) -> bool {
        self.known.0 < self.floor
    }

    fn tell_standing(&self) {
        let shared = &self.shared;
        let is_unfit = !can_write(&shared.about());
        let standing = Standing {
            is_alone: self.is_alone(),
            is_in_sync: self.is_in_sync(),
            is_unfit,
            max_gap_ms: shared.config.witness.max_gap_ms,
        };
        tell_peer(shared, &Message::Standing(standing));
    }

    /// Returns the other node if both have been granted a claim.
    fn rival(&self) -> Option<Member> {
        let granted = self.claim?.granted?;
        let met = self.shared.peer_standing().filter(|(_, it)| it.is_alone).map(|(peer, _)| peer);
        let recorded = self.known.1.holder().filter(|_| self.known.0 >= granted);
        met.or(recorded).filter(|other| *other != self.shared.me)
    }

    /// Takes this node out of service, also after a restart.
    async fn stop(&mut self, other: Member) {
        let mut claim = self.claim;
        claim.iter_mut().for_each(|it| it.rival = Some(other));
        if let Err(error) = self.save(claim).await {
            tracing::error!(error, "cannot record that both nodes have continued alone");
        }
        // The other node stops too once it has received this node's standing.
        sleep(TICK).await;
        self.shared.rejected_by(other, RejectReason::BothAlone { other });
        self.shared.groups.shutdown().await;
    }

    /// Makes a record that has gone back newer than any that this process has seen. The result has
    /// this node's claim if it is alone, and otherwise no seats.
    async fn move_on(&mut self) {
        if !self.is_rolled_back() || self.rival().is_some() {
            return;
        }
        let claim = self.claim.filter(|_| self.is_alone());
        let record = claim.map_or_else(Record::default, |it| it.record(self.seat.token));
        // The first write competes with a peer that has not noticed.
        if self.write(record.clone()).await && self.is_rolled_back() {
            self.create((self.floor, record)).await;
        }
    }

    /// Records the outcome of a request to the witness.
    fn note<T>(&mut self, result: Result<T, String>) -> Option<T> {
        self.is_reachable = result.is_ok();
        self.shared.problem("the witness", unusable(&result));
        result.ok()
    }

    /// Reads the record if the last attempt is this old. Returns whether this call has both sent a
    /// request and received its response.
    async fn refresh(&mut self, interval: Duration) -> bool {
        let interval = if self.is_reachable { interval } else { RETRY_INTERVAL };
        if self.read_at.is_some_and(|at| at.elapsed() < interval) {
            return false;
        }
        let asked_at = self.now();
        let read = self.client.read().await;
        self.read_at = Some(Instant::now());
        let Some(version) = self.note(read) else { return false };
        let is_fresh = !self.client.has_resumed;
        let is_expired = is_fresh && !self.lease.renew(asked_at, self.now()) && !self.is_alone();
        let is_excluded = version.1.holder().is_some_and(|it| it != self.shared.me);
        let is_news = version != self.known && !planted!(OldRecordAccepted);
        self.is_replacing_seat |= is_expired && self.known.1.has_seat(self.seat);
        if is_expired || (is_excluded && is_news) {
            // No earlier record has this token, so the peer must grant a new seat.
            self.seat.token = self.shared.env.entropy.next_u64();
        }
        self.is_replacing_seat &= !is_excluded && !version.1.has_seat(self.seat);
        if version.0 <= self.known.0 && is_news {
            tracing::error!(seen = self.known.0, found = version.0, "the witness has gone back");
            self.floor = self.floor.max(self.known.0.saturating_add(1));
        }
        self.known = version;
        is_fresh
    }

    /// Writes the successor of the known version. Returns whether it was certainly this write that
    /// created it.
    async fn write(&mut self, record: Record) -> bool {
        self.create((self.known.0.saturating_add(1), record)).await
    }

    async fn create(&mut self, next: Version) -> bool {
        let created = self.client.create(&next).await;
        self.probed_at.take_if(|_| created.is_err());
        let is_created = self.note(created) == Some(true);
        if is_created {
            self.known = next;
        }
        is_created
    }

    /// Checks that the witness accepts conditional writes, if that is due, and returns the result.
    async fn probe(&mut self) -> bool {
        if self.probed_at.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL) {
            let created = self.client.create(&Version::default()).await;
            let problem = unusable(&created);
            self.probed_at = problem.is_none().then(Instant::now);
            self.shared.problem("writing the witness", problem);
        }
        self.probed_at.is_some()
    }

    /// Records a granted claim in the identity, so that a start notices if the claim is lost.
    async fn mark_alone(&mut self) -> Result<(), String> {
        if !self.is_alone() || self.shared.identity().is_alone {
            return Ok(());
        }
        self.shared.change_identity(|it| it.is_alone = true).await.map_err(|it| it.to_string())
    }

    async fn save(&mut self, claim: Option<Claim>) -> Result<(), String> {
        let shared = &self.shared;
        let _turn = shared.copy_check.saving.lock().await;
        let disk = shared.env.disk.clone();
        let dir = shared.config.node.data_dir.clone();
        let saved = shared.env.offload(move || Claim::save(claim, &*disk, &dir)).await;
        let saved = saved.unwrap_or_else(|| Err(std::io::ErrorKind::Interrupted.into()));
        saved.map_err(|error| format!("cannot change the file log/WITNESS: {error}"))?;
        (self.claim, self.grant_at) = (claim, None);
        Ok(())
    }

    /// Asks the peer for a seat, and grants the peer its own.
    async fn together(&mut self, peer: Member) -> Result<(), String> {
        let shared = self.shared.clone();
        if !self.is_caught_up {
            let barriers = (0..shared.groups.shards()).map(|it| shared.groups.barrier(ShardId(it)));
            let passed = timeout(BARRIER_TIMEOUT, try_join_all(barriers)).await;
            self.is_caught_up = matches!(passed, Ok(Ok(_)));
        }
        // The nodes agree on the lifetime of a seat before either asks for one or grants one.
        if let Some((_, standing)) = shared.peer_standing().filter(|(from, _)| *from == peer) {
            let max_gap_ms = standing.max_gap_ms.max(shared.config.witness.max_gap_ms);
            self.lease.set_length(Duration::from_millis(max_gap_ms), self.now());
        } else {
            self.refresh(self.lease.idle_interval()).await;
            return Ok(());
        }
        // A record that seats a node with a claim would make its directory look like an old copy.
        if self.is_caught_up && !self.is_alone() {
            let is_seated = self.can_take_over();
            shared.calls.tell(peer, &Message::InSync { token: self.seat.token, is_seated });
        }
        let theirs = shared.seat_of(peer).map(|(seat, _)| seat);
        let is_granted = |record: &Record, seat| record.holder().is_none() && record.has_seat(seat);
        let record = &self.known.1;
        let is_settled = self.claim.is_none()
            && !self.is_rolled_back()
            && can_write(&shared.about())
            && theirs.is_none_or(|it| is_granted(record, it) && is_granted(record, self.seat));
        let interval = if is_settled { self.lease.idle_interval() } else { RETRY_INTERVAL };
        let is_usable = self.refresh(interval).await && self.probe().await;
        let Some(theirs) = theirs.filter(|_| is_usable) else { return Ok(()) };
        // This node's groups can be outdated if another node holds a claim.
        let is_other =
            |it: Member| it != shared.me && shared.state().phase_of(it) != Some(Phase::Removed);
        if self.known.1.holder().is_some_and(is_other) {
            return Ok(());
        }
        self.move_on().await;
        if self.is_rolled_back() {
            return Ok(());
        }
        let own = self.is_in_sync().then_some(self.seat);
        // The write may take effect even if it fails, so the claim ends first.
        if self.claim.is_some() {
            shared.change_identity(|it| it.is_alone = false).await.map_err(|it| it.to_string())?;
            self.save(None).await?;
            // The next counter lets the peer expose any copy that still has the claim.
            shared.copy_check.changed.notify_one();
        }
        if !is_granted(&self.known.1, theirs) && self.write(Record::seating(theirs, own)).await {
            tracing::info!(%peer, "recorded in the witness that the other node is in sync");
        }
        Ok(())
    }
}

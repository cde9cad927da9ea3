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

mod client;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duractor_journal::{GroupStatus, Member, ShardId, Transport, transport::ProtocolVersion};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep, timeout};

use self::client::{Client, Version};
use super::context::{ClusterContext, TICK};
use crate::{
    cluster::{
        data_dir::{claim::Claim, identity::Identity},
        model::{
            error::ClusterError,
            state::Phase,
            witness::{Record, Seat, WitnessStatus},
        },
        protocol::wire::Message,
    },
    config::witness::WitnessStore,
    support::locks::lock,
};

/// The interval between reads of the record while the node waits for a change.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval otherwise. These reads only keep the status current.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// How long two nodes may take to seat each other before that is reported.
const SEATING_GRACE: Duration = Duration::from_secs(10);
/// The time limit for one attempt to confirm that this node has caught up.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether the record has moved on from a granted claim, which shows that the directory
/// with that claim is an old copy. Such a node is the only voter, so no peer would stop it.
pub(crate) async fn is_outdated(
    store: Arc<dyn WitnessStore>,
    identity: &Identity,
    claim: Option<Claim>,
) -> Result<bool, ClusterError> {
    let Some(Claim { id, granted: Some(granted), .. }) = claim else { return Ok(false) };
    let read = Client::new(store, identity.cluster_id).read().await;
    let (number, record) = read.map_err(|reason| ClusterError::WitnessUnreadable { reason })?;
    Ok(number > granted && !record.has_claim(id) && !planted!(OldClaimAccepted))
}

/// Runs until the node stops.
pub(crate) async fn run(
    shared: Arc<ClusterContext>,
    store: Arc<dyn WitnessStore>,
    claim: Option<Claim>,
) {
    let mut task = Task {
        client: Client::new(store, shared.identity().cluster_id),
        seat: Seat { member: shared.me, token: shared.env.entropy.next_u64() },
        shared,
        claim,
        known: Version::default(),
        read_at: None,
        is_reachable: false,
        is_caught_up: false,
        reached_at: Instant::now(),
        unseated_since: None,
    };
    while task.shared.removal().is_none() && task.shared.log_failure().is_none() {
        task.step().await;
        sleep(TICK).await;
    }
}

struct Task {
    shared: Arc<ClusterContext>,
    client: Client,
    seat: Seat,
    /// The claim in the data directory.
    claim: Option<Claim>,
    /// The newest version that this process has read or written.
    known: Version,
    read_at: Option<Instant>,
    is_reachable: bool,
    /// Whether this process has met its peer, which would have exposed an old copy, and has then
    /// applied what every group had committed.
    is_caught_up: bool,
    /// When the peer was last reachable, or this process started.
    reached_at: Instant,
    /// Since when this process has been waiting for its seat.
    unseated_since: Option<Instant>,
}

/// What this node's groups say about its peer.
enum Situation {
    /// Both nodes vote in every group and are linked.
    Together(Member),
    /// The peer is unreachable, and these groups need its vote.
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
        let Some(peer) = others.pop_first() else { return Self::Other };
        if !others.is_empty() {
            return Self::Larger;
        }
        let pair = BTreeSet::from([shared.me, peer]);
        if !shared.reaches(peer) {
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

impl Task {
    async fn step(&mut self) {
        let situation = Situation::of(&self.shared);
        let done = match &situation {
            Situation::Together(peer) => self.together(*peer).await,
            Situation::Lost(peer, shards) if !shards.is_empty() => self.lost(*peer).await,
            _ => {
                self.refresh(IDLE_INTERVAL).await;
                Ok(())
            }
        };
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
        let record = &self.known.1;
        let has_claim = self.claim.is_some_and(|claim| record.has_claim(claim.id));
        self.is_alone() || has_claim || record.has_seat(self.seat)
    }

    /// Records the outcome of a request to the witness.
    fn note<T>(&mut self, result: Result<T, String>) -> Option<T> {
        self.is_reachable = result.is_ok();
        let problem = result.as_ref().err().map(|reason| {
            format!("unusable, so a node failure or a broken link would stop writes: {reason}")
        });
        self.shared.problem("the witness", problem);
        result.ok()
    }

    /// Reads the record if the last attempt is this old. Returns whether it has been read.
    async fn refresh(&mut self, interval: Duration) -> bool {
        let interval = if self.is_reachable { interval } else { RETRY_INTERVAL };
        if self.read_at.is_some_and(|at| at.elapsed() < interval) {
            return false;
        }
        let read = self.client.read().await;
        self.read_at = Some(Instant::now());
        self.note(read).map(|version| self.known = version).is_some()
    }

    /// Writes the successor of the known version. Returns whether it was certainly this write that
    /// created it.
    async fn write(&mut self, record: Record) -> bool {
        let next = (self.known.0.saturating_add(1), record);
        let created = self.client.create(&next).await;
        let is_created = self.note(created) == Some(true);
        if is_created {
            self.known = next;
        }
        is_created
    }

    async fn save(&mut self, claim: Option<Claim>) -> Result<(), String> {
        let shared = &self.shared;
        let _turn = shared.copy_check.saving.lock().await;
        let disk = shared.env.disk.clone();
        let dir = shared.config.node.data_dir.clone();
        let saved = shared.env.offload(move || Claim::save(claim, &*disk, &dir)).await;
        let saved = saved.unwrap_or_else(|| Err(std::io::ErrorKind::Interrupted.into()));
        saved.map_err(|error| format!("cannot change the file log/WITNESS: {error}"))?;
        self.claim = claim;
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
        if self.is_caught_up && shared.gate.version(peer) >= ProtocolVersion::V6 {
            let is_seated = self.is_reachable && self.known.1.has_seat(self.seat);
            shared.calls.tell(peer, &Message::InSync { token: self.seat.token, is_seated });
        }
        let theirs = shared.seat_of(peer).map(|(seat, _)| seat);
        let is_granted = |record: &Record, seat| record.holder().is_none() && record.has_seat(seat);
        let record = &self.known.1;
        let is_settled = self.claim.is_none()
            && theirs.is_none_or(|it| is_granted(record, it) && is_granted(record, self.seat));
        let is_read = self.refresh(if is_settled { IDLE_INTERVAL } else { RETRY_INTERVAL }).await;
        let Some(theirs) = theirs.filter(|_| is_read) else { return Ok(()) };
        // This node's groups can be outdated if another node holds a claim.
        let is_other =
            |it: Member| it != shared.me && shared.state().phase_of(it) != Some(Phase::Removed);
        if self.known.1.holder().is_some_and(is_other) {
            return Ok(());
        }
        let own = self.is_in_sync().then_some(self.seat);
        // The write may take effect even if it fails, so the claim ends first.
        if self.claim.is_some() {
            self.save(None).await?;
        }
        if !is_granted(&self.known.1, theirs) && self.write(Record::seating(theirs, own)).await {
            tracing::info!(%peer, "recorded in the witness that the other node is in sync");
        }
        Ok(())
    }

    /// Continues without the peer, once it has been away for long enough.
    async fn lost(&mut self, peer: Member) -> Result<(), String> {
        let shared = self.shared.clone();
        let delay = Duration::from_millis(shared.config.witness.takeover_ms);
        if self.reached_at.elapsed() < delay && !shared.is_stopping(peer) {
            return Ok(());
        }
        if !self.is_alone() && !self.try_claim().await? {
            return Ok(());
        }
        // The peer may have returned meanwhile.
        let Situation::Lost(peer, shards) = Situation::of(&shared) else { return Ok(()) };
        let each = shards.into_iter().map(|shard| shared.groups.continue_without(shard, peer));
        let excluded: Result<(), _> = join_all(each).await.into_iter().collect();
        excluded.map_err(|error| format!("cannot continue without node {peer}: {error}"))
    }

    /// Claims the record if this node is in sync, and returns whether that succeeded.
    async fn try_claim(&mut self) -> Result<bool, String> {
        if !self.refresh(RETRY_INTERVAL).await || !(self.is_in_sync() || planted!(StaleTakesOver)) {
            return Ok(false);
        }
        let new = || Claim::new(&self.shared.identity(), self.shared.env.entropy.next_u64());
        let mut claim = self.claim.unwrap_or_else(new);
        // The next process needs the id if this one ends before it learns the outcome.
        self.save(Some(claim)).await?;
        // Reading the claim back is not enough, because a write that ends it may still arrive.
        if !self.write(Record::claimed(self.seat, claim.id)).await {
            return Ok(false);
        }
        claim.granted = Some(self.known.0);
        self.save(Some(claim)).await?;
        tracing::warn!(
            "recorded in the witness that only this node is in sync; it continues alone"
        );
        Ok(true)
    }

    /// Updates the status and the problems.
    fn report(&mut self, situation: &Situation, failure: Option<String>) {
        let is_waiting = matches!(situation, Situation::Together(_)) && !self.is_in_sync();
        let since = self.unseated_since.unwrap_or_else(Instant::now);
        self.unseated_since = (is_waiting && self.is_reachable).then_some(since);
        let shared = &self.shared;
        let record = &self.known.1;
        let holder = record.holder().filter(|holder| *holder != shared.me);
        let obstacle = match (situation, holder) {
            (Situation::Larger, _) => {
                Some("the cluster has more than two nodes; remove witness.url".to_owned())
            }
            (Situation::Lost(..), Some(holder)) => Some(format!(
                "this node is not in sync, because node {holder} has continued alone; start that \
                 node, or repair the link to it"
            )),
            (Situation::Lost(peer, _), None) if self.is_reachable && !self.is_in_sync() => {
                Some(format!(
                    "this node cannot continue alone, because node {peer} has not recorded it as \
                     in sync since it started; start that node, or repair the link to it"
                ))
            }
            (Situation::Together(peer), _) if since.elapsed() >= SEATING_GRACE => Some(format!(
                "node {peer} has not recorded this node as in sync; check that witness.url names \
                 the same shared location on both nodes"
            )),
            _ => None,
        };
        shared.problem("failover", failure.or(obstacle));
        let is_peer_seated = |peer| {
            let asked = shared.seat_of(peer);
            asked.is_some_and(|(seat, is_seated)| is_seated && record.has_seat(seat))
        };
        let protected = self.is_reachable
            && record.has_seat(self.seat)
            && matches!(situation, Situation::Together(peer) if is_peer_seated(*peer));
        *lock(&shared.witness.status) =
            Some(WitnessStatus { single_copy: false, reachable: self.is_reachable, protected });
    }
}

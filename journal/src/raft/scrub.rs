//! The background scrub. Each pass verifies the checksums of all files and then compares each shard
//! with its other replicas.
//!
//! A damaged file is [rewritten](crate::log::read::condemned). A shard that is
//! [outvoted](Verdict::Outvoted) is replaced with a copy from another replica.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

use super::{
    compare::{Incomplete, Verdict, digests, judge},
    log_store::DamageReporter,
    repair_worker::RepairWorker,
    replica::Replica,
    status::Role,
};
use crate::{
    error::JournalError,
    id::ShardId,
    log::{
        file_scrub::FileScrub,
        format::progress::{Progress, Step},
        read::digest::first_range,
    },
    scrub::ScrubStatus,
    transport::{Member, Transport},
};

/// How long the scrub leaves the disk to a node that has just started.
const START_DELAY: Duration = Duration::from_secs(60);

/// The scrub of one node.
pub(crate) struct Scrub {
    files: FileScrub,
    repairs: RepairWorker,
    transport: Arc<dyn Transport>,
    damage_reporter: DamageReporter,
    state: Mutex<State>,
    /// Ends the pause between passes.
    requested: Notify,
}

#[derive(Default)]
struct State {
    status: ScrubStatus,
    /// The shards that differ from other replicas and are not repaired, each with a description.
    differing: BTreeMap<ShardId, String>,
}

impl Scrub {
    pub(crate) fn new(
        repairs: RepairWorker,
        transport: Arc<dyn Transport>,
        damage_reporter: DamageReporter,
    ) -> Arc<Self> {
        let files = repairs.log.file_scrub();
        let state = Mutex::default();
        Arc::new(Self {
            files,
            repairs,
            transport,
            damage_reporter,
            state,
            requested: Notify::new(),
        })
    }

    /// Returns the current status, or `None` if the scrub is disabled.
    pub(crate) fn status(&self) -> Option<ScrubStatus> {
        self.interval()?;
        let mut unrepaired: Vec<_> = self.files.damaged().iter().map(ToString::to_string).collect();
        let state = self.state.lock();
        unrepaired.extend(state.differing.values().cloned());
        Some(ScrubStatus { unrepaired, ..state.status.clone() })
    }

    /// Starts a pass now, or after the current one. Returns `false` if the scrub is disabled.
    pub(crate) fn request(&self) -> bool {
        self.requested.notify_one();
        self.interval().is_some()
    }

    /// Waits for `time`, or until a pass is requested. Returns whether one was.
    async fn pause(&self, time: Duration) -> bool {
        timeout(time, self.requested.notified()).await.is_ok()
    }

    fn interval(&self) -> Option<Duration> {
        let interval_ms = self.repairs.log.config().scrub_interval_ms;
        (interval_ms > 0).then(|| Duration::from_millis(interval_ms))
    }

    /// Runs until the log stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let Some(interval) = self.interval() else { return };
        tokio::select! {
            biased;
            _ = self.repairs.log.stopped() => {}
            () = self.passes(interval) => {}
        }
    }

    async fn passes(&self, interval: Duration) {
        let is_requested = self.pause(START_DELAY.min(interval)).await;
        let mut progress = self.files.load().await;
        self.state.lock().status.last_pass = progress.completed;
        if is_requested {
            progress.next = Step::Begin;
        } else if let (Step::Begin, Some(completed)) = (&progress.next, progress.completed) {
            // The wait is at most one interval, even if the clock has stepped back.
            let elapsed = self.files.env().clock.now().since(completed);
            self.pause(interval.saturating_sub(elapsed)).await;
        }
        loop {
            progress.next = self.step(progress.next).await;
            let is_complete = progress.next == Step::Begin;
            if is_complete {
                self.complete(&mut progress);
            }
            // Findings are kept in memory only. While there are any, the stored progress stays
            // before them, so that they are found again soon after a restart.
            if self.status().is_some_and(|status| status.unrepaired.is_empty()) {
                self.files.save(&progress).await;
            }
            if is_complete {
                self.pause(interval).await;
            }
        }
    }

    fn complete(&self, progress: &mut Progress) {
        progress.completed = Some(self.files.env().clock.now());
        let mut state = self.state.lock();
        state.status.passes += 1;
        state.status.last_pass = progress.completed;
        drop(state);
        match self.status().map(|status| status.unrepaired).unwrap_or_default() {
            unrepaired if unrepaired.is_empty() => tracing::info!("the scrub completed a pass"),
            unrepaired => tracing::error!(
                ?unrepaired,
                "the log is damaged: the scrub completed a pass, and this damage is not repaired \
                 yet; if no other node has a replica, restore the data directory from a copy"
            ),
        }
    }

    /// Performs one step and returns the next.
    async fn step(&self, step: Step) -> Step {
        let compare = |shard: u16| match shard < self.repairs.log.shards() {
            true => Step::Compare(ShardId(shard), first_range()),
            false => Step::Begin,
        };
        match step {
            Step::Begin => {
                let found = self.files.verify_meta().await;
                self.state.lock().status.found += u64::from(found);
                Step::Verify(self.files.first_place())
            }
            Step::Verify(at) => {
                let verified = self.files.verify(at).await;
                let status = &mut self.state.lock().status;
                status.verified_bytes += verified.bytes;
                status.found += u64::from(verified.found);
                verified.next.map_or_else(|| compare(0), Step::Verify)
            }
            Step::Compare(shard, from) => match self.compare(shard, &from).await {
                Ok(Some(next)) => Step::Compare(shard, next),
                Ok(None) => compare(shard.0.saturating_add(1)),
                Err(reason) => {
                    if let Incomplete::Local(error) = &reason {
                        self.damage_reporter.report(shard, error);
                    }
                    tracing::info!(
                        shard = shard.0,
                        %reason,
                        "the scrub could not compare replicas"
                    );
                    self.state.lock().status.skipped += 1;
                    compare(shard.0.saturating_add(1))
                }
            },
        }
    }

    /// Compares one range of a shard with the other voters. Returns the next range, if any.
    async fn compare(&self, shard: ShardId, from: &Bytes) -> Result<Option<Bytes>, Incomplete> {
        let Some(replica) = self.repairs.registry.replica(shard) else { return Ok(None) };
        let group = replica.status();
        let voters = self.others(group.voters.iter())?;
        if group.role == Role::Outside || voters.is_empty() {
            self.state.lock().differing.remove(&shard);
            return Ok(None);
        }
        let digests = digests(&replica, &voters, from).await?;
        if !digests.differing().is_empty() {
            self.settle(&replica).await?;
        } else if digests.mine.next.is_some() {
            return Ok(digests.mine.next);
        } else {
            self.state.lock().differing.remove(&shard);
        }
        self.state.lock().status.compared += 1;
        Ok(None)
    }

    /// Returns these members without this node, if all of them are connected.
    fn others<'a>(
        &self,
        members: impl Iterator<Item = &'a Member>,
    ) -> Result<Vec<Member>, Incomplete> {
        let check = |member: &Member| match self.transport.peers().contains(member) {
            true => Ok(*member),
            false => Err(Incomplete::Peer(*member, "it is not connected".into())),
        };
        members.filter(|member| **member != self.transport.me()).map(check).collect()
    }

    /// Confirms a difference by comparing the whole shard again, this time with every replica that
    /// could be the source of a repair, and acts on the result.
    async fn settle(&self, replica: &Replica) -> Result<(), Incomplete> {
        let (shard, group) = (replica.shard, replica.status());
        let others = self.others(group.voters.union(&group.learners))?;
        let verdict = judge(replica, &others, &group.voters).await?;
        let now = replica.status();
        if now.changing || (now.voters, now.learners) != (group.voters, group.learners) {
            let reason = "its membership is changing".into();
            return Err(JournalError::Unavailable { shard, reason }.into());
        }
        let names = |members: &BTreeSet<Member>| {
            members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        };
        let problem = match verdict {
            Verdict::Equal => None,
            Verdict::OthersDiffer(members) => {
                let members = names(&members);
                tracing::warn!(shard = shard.0, members, "other replicas differ from the majority");
                None
            }
            Verdict::Outvoted => {
                self.state.lock().status.found += 1;
                tracing::error!(
                    shard = shard.0,
                    "replicas differ: all others agree, so this one is being replaced"
                );
                let failed = self.repairs.repair(shard).await.err();
                failed.map(|error| format!("{shard} differs from all other replicas: {error}"))
            }
            Verdict::Disputed(members) => {
                self.state.lock().status.found += 1;
                let members = names(&members);
                Some(format!(
                    "{shard} differs on {members}; it is unknown which replica is correct"
                ))
            }
        };
        match problem {
            Some(problem) => {
                tracing::error!(problem, "replicas differ, and this one was not repaired");
                self.state.lock().differing.insert(shard, problem)
            }
            None => self.state.lock().differing.remove(&shard),
        };
        Ok(())
    }
}

//! Finding the links that cannot keep up with replication.
//!
//! Small commands share the data lane with log entries, so they wait behind a follower's backlog. If
//! a voter is far behind, its leader measures that wait with a request on the same lane. The group's
//! other voters are sent the same entries, so their links show whether the cause is the load.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use duractor_journal::{Member, transport::Priority};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::context::ClusterContext;
use crate::cluster::{planner::health::SLOW_LINK, protocol::wire::Request};

/// The wait from which a link is slow, and the interval between measurements. A link that carries
/// more than 4 MB/s empties its window in less.
const SLOW: Duration = Duration::from_secs(1);
/// The longest wait on a link that keeps up.
const FAST: Duration = Duration::from_millis(250);
/// How long no link is blamed after a quorum's links were slow. They clear their backlogs at
/// different times.
const AFTER_OVERLOAD: Duration = Duration::from_secs(30);

/// A voter that is far behind, with the other followers that vote in its group.
type Suspect = (Member, BTreeSet<Member>);

/// The schedule and the results of a node's measurements.
#[derive(Debug, Default)]
pub(crate) struct LinkProber {
    next: Option<Instant>,
    findings: Arc<Mutex<Findings>>,
}

#[derive(Debug, Default)]
struct Findings {
    overloaded: Option<Instant>,
}

impl LinkProber {
    /// Starts a measurement if one is due. Sends nothing unless a connected voter is far behind.
    pub(crate) fn look(&mut self, shared: &Arc<ClusterContext>) {
        let now = Instant::now();
        if self.next > Some(now) {
            return;
        }
        self.next = Some(now + SLOW);
        let lagging = shared.lagging().into_iter().filter(|(_, member)| shared.reaches(*member));
        let suspects: BTreeSet<Suspect> = lagging
            .map(|(shard, member)| {
                let mut others = shared.groups.group(shard).voters;
                others.retain(|voter| ![member, shared.me].contains(voter));
                (member, others)
            })
            .collect();
        if suspects.is_empty() {
            return;
        }
        let (ours, findings) = (shared.clone(), self.findings.clone());
        shared.spawn(async move {
            let waits = measure(&ours, &suspects).await;
            let slow = findings.lock().update(&ours, &suspects, &waits);
            ours.record_slow_links(ours.me, slow);
        });
    }
}

/// Returns the round trips on the data lanes of the suspects' groups, except those that are slow.
async fn measure(
    shared: &ClusterContext,
    suspects: &BTreeSet<Suspect>,
) -> BTreeMap<Member, Duration> {
    let began = Instant::now();
    let mut peers = BTreeSet::<Member>::new();
    for (member, others) in suspects {
        peers.extend(others.iter().chain([member]));
    }
    let probe = |peer| async move {
        let response = shared.calls.ask_on(Priority::Data, peer, Request::Which, SLOW).await;
        response.ok().map(|_| (peer, began.elapsed()))
    };
    let waits = join_all(peers.into_iter().map(probe)).await;
    // A full lane fails at once. Each result must still arrive before the previous one expires.
    sleep_until(began + SLOW).await;
    waits.into_iter().flatten().collect()
}

impl Findings {
    /// Returns the suspects whose links are slow although those to a quorum are fast.
    fn update(
        &mut self,
        shared: &ClusterContext,
        suspects: &BTreeSet<Suspect>,
        waits: &BTreeMap<Member, Duration>,
    ) -> BTreeSet<Member> {
        let is_quorum_within = |others: &BTreeSet<Member>, limit| {
            let prompt = others.iter().filter(|it| waits.get(it).is_some_and(|it| *it <= limit));
            2 * (prompt.count() + 1) > others.len() + 2
        };
        let is_silent = |member: &Member| !waits.contains_key(member) && shared.reaches(*member);
        if suspects.iter().any(|(it, others)| is_silent(it) && !is_quorum_within(others, SLOW)) {
            self.overloaded = Some(Instant::now());
        }
        let may_blame = self.overloaded.is_none_or(|at| at.elapsed() >= AFTER_OVERLOAD);
        let unhealthy = shared.reported_unhealthy().unwrap_or_default();
        let is_slow = |(member, others): &&Suspect| {
            // The lane also clears when a checkpoint replaces the entries, so only a member that
            // keeps up shows that its link has recovered. Another leader may have measured it.
            unhealthy.get(member).is_some_and(|reason| reason.ends_with(SLOW_LINK))
                || may_blame && is_silent(member) && is_quorum_within(others, FAST)
        };
        suspects.iter().filter(is_slow).map(|(member, _)| *member).collect()
    }
}

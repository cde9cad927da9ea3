//! Reporting this node's state, and the task that polls all members for theirs.

use std::{
    collections::BTreeMap,
    future::ready,
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use duractor_journal::{Backpressure, Member, NodeId, Role, ShardId, Term};
use futures_util::{FutureExt, future::join_all};
use tokio::time::{Instant, sleep};

use super::{
    event::NodeEventId,
    feed::{Feed, NodeEvents},
    observer::{Observer, Round},
    report::{Cursor, GetReport, Replica, Report},
};
use crate::{
    cluster::Cluster,
    node::{parts::Lifecycle, problems},
    runtime::node_context::NodeContext,
};

/// The pause between rounds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a member has to send its report.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The allowance for a query's time in transit when deciding whether a quarantine is older than the
/// first subscription.
const TRANSIT_MS: u64 = 100;

/// The source of a node's events. It runs no task before the first subscription.
pub(crate) struct EventSource {
    shared: Arc<NodeContext>,
    cluster: Option<Cluster>,
    lifecycle: Arc<Lifecycle>,
    feed: Arc<Feed>,
    started: Once,
    /// Whether a component beside the node, such as the admin API, has problems.
    pub(in crate::node) has_outside_problems: AtomicBool,
}

impl EventSource {
    /// Creates the source, and makes the node answer the polls of other members.
    pub(in crate::node) fn new(
        shared: Arc<NodeContext>,
        cluster: Option<Cluster>,
        lifecycle: Arc<Lifecycle>,
    ) -> Arc<Self> {
        let me = cluster.as_ref().map_or(NodeId(1), |cluster| cluster.me().node);
        let feed = Arc::new(Feed::new(me, shared.env.clock.clone()));
        let (started, has_outside_problems) = (Once::new(), AtomicBool::new(false));
        let source =
            Arc::new(Self { shared, cluster, lifecycle, feed, started, has_outside_problems });
        if let Some(cluster) = &source.cluster {
            let source = Arc::downgrade(&source);
            cluster.answer(move |query: GetReport| {
                ready(source.upgrade().map(|source| source.report(&query))).boxed()
            });
        }
        source
    }

    pub(super) fn subscribe(
        self: &Arc<Self>,
        after: Option<NodeEventId>,
        group: Option<&str>,
    ) -> NodeEvents {
        let events = self.feed.subscribe(after, group);
        self.started.call_once(|| {
            // Take the starting point now, so that nothing that happens after this call is missed.
            let since = Instant::now();
            let me = self.feed.me;
            let own = self.report(&GetReport { after: None, watching_ms: 0 });
            let observer = Observer::new(me, &self.round([(me, own)].into()));
            self.shared.runtime.spawn(self.clone().watch(observer, since).boxed());
        });
        events
    }

    async fn watch(self: Arc<Self>, mut observer: Observer, since: Instant) {
        let poll = async {
            loop {
                let round = self.poll(&observer, since).await;
                let shards = usize::from(self.shared.journal.shards());
                self.feed.publish(observer.observe(&round, shards));
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = self.lifecycle.stopping() => self.feed.close(),
            () = poll => {}
        }
    }

    async fn poll(&self, observer: &Observer, since: Instant) -> Round {
        let query = |node| GetReport {
            after: observer.cursor(node),
            watching_ms: since.elapsed().as_millis() as u64,
        };
        let me = self.feed.me;
        let mut reports = BTreeMap::new();
        if let Some(cluster) = &self.cluster {
            let others = self.members().into_values().filter(|member| member.node != me);
            let replies = others.map(|member| {
                let query = query(member.node);
                async move {
                    let report = cluster.query(member, &query, POLL_TIMEOUT).await;
                    Some((member.node, report.ok()??))
                }
            });
            reports.extend(join_all(replies).await.into_iter().flatten());
        }
        reports.insert(me, self.report(&query(me)));
        self.round(reports)
    }

    /// Returns the newest incarnation of each member.
    fn members(&self) -> BTreeMap<NodeId, Member> {
        let all = self.cluster.iter().flat_map(|cluster| cluster.state().present().into_keys());
        all.map(|member| (member.node, member)).collect()
    }

    fn round(&self, reports: BTreeMap<NodeId, Report>) -> Round {
        let peers = self.cluster.as_ref().map_or_else(Vec::new, |it| it.transport().peers());
        let linked = |(node, member): (NodeId, Member)| (node, peers.contains(&member));
        let mut members: BTreeMap<_, _> = self.members().into_iter().map(linked).collect();
        members.insert(self.feed.me, true);
        Round { members, reports }
    }

    fn report(&self, query: &GetReport) -> Report {
        let journal = &self.shared.journal;
        let run = self.feed.run;
        let is_open = self.shared.status.check_open().is_ok();
        let disk_full =
            journal.shortage(ShardId(0)).as_ref().is_some_and(Backpressure::is_disk_full);
        let has_problems = self.has_outside_problems.load(SeqCst)
            || !problems::list(&self.shared, self.cluster.as_ref()).is_empty();
        let shards = (0..journal.shards()).filter_map(|it| self.replica(ShardId(it), is_open));
        let shards = shards.collect();
        // A stopping node no longer observes anything, so others must take its groups over.
        let groups = (!self.lifecycle.is_stopping()).then(|| self.feed.groups());
        let log = self.shared.observed.quarantine_log.lock();
        let (missed, entries) =
            log.after(query.after.filter(|it| it.run == run).map_or(0, |it| it.number));
        let max_age = Duration::from_millis(query.watching_ms.saturating_add(TRANSIT_MS));
        let is_new = |at: &Instant| query.after.is_some() || at.elapsed() <= max_age;
        let entries = entries.filter(|(at, _)| is_new(at));
        Report {
            shards,
            has_problems: has_problems
                || disk_full
                || !is_open
                || self.shared.site().readiness().is_err(),
            disk_full,
            quarantined: entries.map(|(_, entity)| entity.clone()).collect(),
            missed: if query.after.is_some() { missed } else { 0 },
            cursor: Cursor { run, number: log.last() },
            groups: groups.unwrap_or_default(),
            handled: self.feed.handled(),
        }
    }

    fn replica(&self, shard: ShardId, is_open: bool) -> Option<Replica> {
        let Some(cluster) = &self.cluster else {
            let me = self.feed.me;
            let term = Term(0);
            return Some(Replica { shard, term, leader: is_open.then_some(me), voters: vec![me] });
        };
        let group = cluster.groups().group(shard);
        (group.role != Role::Outside).then(|| Replica {
            shard,
            term: group.term,
            leader: group.leader.map(|leader| leader.node),
            voters: group.voters.iter().map(|voter| voter.node).collect(),
        })
    }
}

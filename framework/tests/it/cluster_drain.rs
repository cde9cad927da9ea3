//! Tests of draining, resuming, pausing, replacing an unreachable node, and dry runs of these.

use crate::{
    cluster_world::{self, Place, balanced, balanced_cluster, new_cluster, start_all, stop_all},
    common::*,
};

#[tokio::test(start_paused = true)]
async fn drained_node_leads_nothing_until_resumed() {
    let (place, mut clusters) = balanced_cluster(9, 3).await;
    let member = clusters[2].me();
    assert!(place.led(member) > 0);
    // Send the request to a node that is neither the cluster leader nor the one being drained.
    let status = clusters[1].drain(NodeId(3), DrainMode::Leaderships, "a new fan").await.unwrap();
    assert!(status.done && status.safe_to_stop && status.leads.is_empty(), "{status:?}");
    assert_eq!((place.led(member), place.kept(member), status.keeps.len()), (0, 9, 9));
    let sees_drain = |cluster: &Cluster| {
        let balance = cluster.status().balance;
        balance.is_some_and(|b| b.drains.iter().any(|d| d.node == 3 && d.safe_to_stop))
    };
    place.until("all nodes to see the drain", || clusters.iter().all(sees_drain)).await;
    // The drain survives a restart of any node.
    for at in [2, 0, 1] {
        let node = at as u32 + 1;
        clusters[at].shutdown().await;
        clusters[at] = place.start(node).await.unwrap();
        sleep(secs(2)).await;
        place.until("the drained node to lead nothing", || place.led(member) == 0).await;
    }
    let status = clusters[0].status();
    let row = status.members.iter().find(|member| member.node == 3).unwrap();
    assert_eq!(row.drain.as_ref().map(|drain| drain.reason.as_str()), Some("a new fan"));
    assert_eq!(status.balance.unwrap().held_back.as_deref(), Some("node 3 is in maintenance"));
    clusters[1].resume(NodeId(3), "done").await.unwrap();
    balanced(&clusters[0]).await;
    assert!(place.led(member) > 0);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn cluster_history_is_readable_on_any_node() {
    let (place, clusters) = new_cluster(3, 3).await;
    clusters[0].drain(NodeId(3), DrainMode::Leaderships, "a new fan").await.unwrap();
    let revision = clusters[0].state().revision;
    place.until("the change to replicate", || clusters[1].state().revision >= revision).await;
    let all = clusters[1].history(1, 100).await.unwrap();
    assert!((1..).zip(&all).all(|(n, change)| change.revision == n), "{all:#?}");
    assert_eq!(all[0].what, "node 1.1 formed the cluster: 3 shards, 3 replicas");
    let drained = all.iter().find(|change| change.reason == "a new fan").unwrap();
    assert_eq!(drained.what, "node 3.1 was drained of its leaderships");
    assert_eq!(clusters[2].history(2, 2).await.unwrap(), all[1..3]);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn drain_that_would_break_quorum_is_rejected() {
    let (_place, clusters) = balanced_cluster(6, 3).await;
    clusters[0].drain(NodeId(3), DrainMode::Leaderships, "first").await.unwrap();
    // Both drained nodes could then be stopped, and the one remaining node of three is not a
    // quorum.
    let error = clusters[0].drain(NodeId(2), DrainMode::Leaderships, "second").await;
    match &error {
        Err(ClusterError::Refused(rejection @ RejectReason::WouldBreakQuorum { node, shards })) => {
            assert_eq!((*node, shards.len()), (NodeId(2), 6));
            assert!(rejection.to_string().contains("or resume drained nodes"), "{rejection}");
        }
        other => panic!("{other:?}"),
    }
    let is_undrained = clusters[0].state().drained(Member::new(2, 1)).is_none();
    assert!(is_undrained, "the rejected drain had no effect");
    clusters[0].resume(NodeId(3), "done").await.unwrap();
    let result = clusters[0].drain(NodeId(9), DrainMode::Leaderships, "who").await;
    assert_err!(result, ClusterError::Refused(RejectReason::UnknownNode { .. }));
    stop_all(clusters).await;

    let alone = Place::new(2);
    let cluster = alone.bootstrap().await;
    for mode in [DrainMode::Leaderships, DrainMode::Decommission] {
        let error = cluster.drain(NodeId(1), mode, "why").await;
        assert_err!(error, ClusterError::Refused(RejectReason::NobodyTakesOver { node, shards })
            if (*node, shards.len()) == (NodeId(1), 2));
    }
    cluster.shutdown().await;
}

/// A node can depart only if the remaining nodes form a quorum without those in maintenance.
#[tokio::test(start_paused = true)]
async fn departure_cannot_rely_on_node_in_maintenance() {
    let (_place, clusters) = balanced_cluster(6, 3).await;
    clusters[0].drain(NodeId(3), DrainMode::Leaderships, "a new fan").await.unwrap();
    let sold = clusters[0].drain(NodeId(2), DrainMode::Decommission, "sold").await.map(drop);
    for rejected in [sold, clusters[1].leave().await] {
        assert_err!(rejected, ClusterError::Refused(RejectReason::WouldBreakQuorum { node, shards })
            if (*node, shards.len()) == (NodeId(2), 6));
    }
    stop_all(clusters).await;
}

/// Returns the leaders of shards that are adding a replica. Skips shard 0, which every node
/// replicates.
fn begun(place: &Place) -> Vec<Member> {
    let groups = place.world.groups().into_iter().skip(1);
    groups.filter(|group| !group.learners.is_empty()).filter_map(|group| group.leader).collect()
}

/// Starts four nodes, the last of which is stalled while receiving its replicas. Also returns the
/// leader of one of those shards.
async fn waiting_for_replicas(place: &Place) -> (Vec<Cluster>, Member) {
    let mut clusters = place.cluster(3).await;
    balanced(&clusters[0]).await;
    place.world.stalled.store(true, SeqCst);
    clusters.push(place.start(4).await.expect("node 4 should join"));
    place.until("a replica copy to start", || !begun(place).is_empty()).await;
    let leader = begun(place)[0];
    (clusters, leader)
}

/// The next leader takes over adding the replica, so a long copy does not delay a drain or
/// shutdown.
#[tokio::test(start_paused = true)]
async fn shard_is_handed_off_while_adding_replica() {
    let place = Place::new(6);
    let (clusters, leader) = waiting_for_replicas(&place).await;
    let began = Instant::now();
    clusters[0].drain(leader.node, DrainMode::Leaderships, "a new fan").await.unwrap();
    assert!(began.elapsed() < secs(10), "{:?}", began.elapsed());
    assert_eq!(place.led(leader), 0);
    assert!(!begun(&place).is_empty(), "the partial copy is kept");
    stop_all(clusters).await;

    let place = Place::new(6);
    let (clusters, leader) = waiting_for_replicas(&place).await;
    let stops = clusters.iter().find(|cluster| cluster.me() == leader).unwrap();
    stops.step_down(secs(5)).await;
    assert_eq!(place.led(leader), 0);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn cancel_drops_incomplete_replicas() {
    let place = Place::new(6);
    let (clusters, _) = waiting_for_replicas(&place).await;
    clusters[0].rebalance_cancel("not now").await.unwrap();
    place.until("the incomplete replicas to be dropped", || begun(&place).is_empty()).await;
    place.world.stalled.store(false, SeqCst);
    sleep(secs(5)).await;
    assert!(begun(&place).is_empty() && place.kept(clusters[3].me()) == 0, "no copy restarts");
    clusters[0].rebalance_resume("now").await.unwrap();
    balanced(&clusters[0]).await;
    assert!(place.kept(clusters[3].me()) > 0);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn decommissioned_node_loses_replicas_and_regains_them_on_resume() {
    let (place, clusters) = balanced_cluster(8, 4).await;
    let (node, member) = (NodeId(2), clusters[1].me());
    let before = place.world.groups();
    let dry = clusters[0].dry_run(WhatIf::Drain { node, mode: DrainMode::Decommission }).await;
    let dry = dry.unwrap();
    let text = dry.to_string();
    assert!(text.contains("-2.1") && text.contains("2.1 is decommissioned"), "{text}");
    let json = serde_json::to_value(&dry).unwrap();
    assert_eq!(json["moves"][0]["what"], "replicas", "{json}");
    assert_eq!(place.kept(member), 6, "a dry run moves nothing");
    let status = clusters[0].drain(node, DrainMode::Decommission, "sold").await.unwrap();
    assert!(status.done && status.safe_to_stop && status.keeps.is_empty(), "{status:?}");
    assert_eq!((place.led(member), place.kept(member)), (0, 0));
    // The number of moves matches the dry run.
    let voters = |groups: &[cluster_world::Group]| -> Vec<BTreeSet<Member>> {
        groups.iter().map(|group| group.voters.clone()).collect()
    };
    let after = place.world.groups();
    let moved = voters(&before).iter().zip(voters(&after)).filter(|(b, a)| **b != *a).count();
    let replicas = |m: &&duractor::cluster::forecast::Move| {
        matches!(m.change, duractor::cluster::forecast::Change::Replicas { .. })
    };
    assert_eq!(moved, dry.moves.iter().filter(replicas).count());
    clusters[0].resume(node, "not sold").await.unwrap();
    balanced(&clusters[0]).await;
    assert_eq!(voters(&place.world.groups()), voters(&before));
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn new_node_gets_no_replicas_while_rebalancing_is_paused() {
    let (place, mut clusters) = balanced_cluster(6, 3).await;
    clusters[0].rebalance_pause("the auditors are here").await.unwrap();
    clusters.push(place.start(4).await.unwrap());
    sleep(secs(10)).await;
    let new = Member::new(4, 1);
    assert_eq!(place.kept(new), 0);
    let plan = clusters[1].plan().await.unwrap();
    assert!(!plan.moves.is_empty());
    assert!(plan.to_string().contains("only essential moves are executed: the auditors are here"));
    let balance = clusters[0].status().balance.unwrap();
    assert!(!balance.waiting.is_empty() && balance.moving.is_empty(), "{balance:?}");
    // Explicitly requested moves still proceed.
    clusters[0].drain(NodeId(2), DrainMode::Decommission, "sold").await.unwrap();
    assert!(place.kept(new) > 0, "the new node takes over the replicas of node 2");
    clusters[0].resume(NodeId(2), "not sold").await.unwrap();
    clusters[0].rebalance_resume("they have gone").await.unwrap();
    balanced(&clusters[0]).await;
    stop_all(clusters).await;
}

fn with_fast_replacement(place: &Place, node: u32) -> ClusterComponents {
    let mut config = place.config(node);
    config.cluster.replace_after_ms = 5_000;
    place.parts_of(config)
}

#[tokio::test(start_paused = true)]
async fn long_absent_node_loses_replicas_until_it_returns() {
    let place = Place::new(8);
    let mut clusters = start_all(4, |node| with_fast_replacement(&place, node)).await;
    place.settled(3).await;
    balanced(&clusters[0]).await;
    let before: Vec<_> = place.world.groups().iter().map(|group| group.voters.clone()).collect();
    let fourth = clusters.pop().unwrap();
    let member = fourth.me();
    fourth.shutdown().await;
    sleep(secs(4)).await;
    assert_eq!(place.kept(member), 6, "replicas are kept while the node may still return");
    place.until("its replicas to be moved away", || place.kept(member) == 0).await;
    place.settled(3).await;
    let absent = |cluster: &Cluster| cluster.status().balance.map(|balance| balance.absent);
    let is_absent = || absent(&clusters[0]) == Some(vec!["4.1".into()]);
    place.until("the node to be reported as absent", is_absent).await;
    // Replacing this node too would leave only two nodes, and having fewer replicas gains nothing.
    let third = clusters.pop().unwrap();
    third.shutdown().await;
    sleep(secs(20)).await;
    assert!(place.kept(Member::new(3, 1)) > 0);
    clusters.push(Cluster::start_with(with_fast_replacement(&place, 3)).await.unwrap());
    clusters.push(Cluster::start_with(with_fast_replacement(&place, 4)).await.unwrap());
    place.until("its replicas to be back", || place.kept(member) == 6).await;
    balanced(&clusters[0]).await;
    let after: Vec<_> = place.world.groups().iter().map(|group| group.voters.clone()).collect();
    assert_eq!(before, after);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn node_in_maintenance_is_not_replaced() {
    let place = Place::new(4);
    let mut clusters =
        vec![Cluster::bootstrap_with(with_fast_replacement(&place, 1)).await.unwrap()];
    for node in 2..=4 {
        clusters.push(Cluster::start_with(with_fast_replacement(&place, node)).await.unwrap());
    }
    place.settled(3).await;
    balanced(&clusters[0]).await;
    let fourth = clusters.pop().unwrap();
    let has = place.kept(fourth.me());
    clusters[0].drain(NodeId(4), DrainMode::Leaderships, "a new fan").await.unwrap();
    let member = fourth.me();
    fourth.shutdown().await;
    sleep(secs(30)).await;
    assert_eq!(place.kept(member), has);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_only_to_eligible_nodes() {
    let (place, clusters) = balanced_cluster(3, 4).await;
    let groups = place.world.groups();
    let leader = groups[1].leader.unwrap();
    let at = clusters.iter().position(|cluster| cluster.me() == leader).unwrap();
    let outside = clusters.iter().map(Cluster::me).find(|m| !groups[1].voters.contains(m)).unwrap();
    let result = clusters[at].hand_over(ShardId(1), outside.node).await;
    assert_err!(result, ClusterError::Refused(RejectReason::NoVote { .. }));
    let result = clusters[at].hand_over(ShardId(99), outside.node).await;
    assert_err!(result, ClusterError::Refused(RejectReason::UnknownShard { .. }));
    let other = groups[1].voters.iter().copied().find(|voter| *voter != leader).unwrap();
    // The request can go to any node: a follower of the shard, or a node without a replica of it.
    for (asked, to) in [(other, other), (outside, leader)] {
        let asked = clusters.iter().find(|cluster| cluster.me() == asked).unwrap();
        asked.hand_over(ShardId(1), to.node).await.unwrap();
        assert_eq!(place.world.group_of(1).leader, Some(to));
        let result = asked.hand_over(ShardId(1), outside.node).await;
        assert_err!(result, ClusterError::Refused(RejectReason::NoVote { .. }));
    }
    // Leadership moves to the preferred node and stays there.
    clusters[0].prefer_leader(ShardId(1), Some(other.node), "test").await.unwrap();
    let is_preferred = || place.world.group_of(1).leader == Some(other);
    place.until("the preferred node to lead", is_preferred).await;
    balanced(&clusters[0]).await;
    sleep(secs(5)).await;
    assert_eq!(place.world.group_of(1).leader, Some(other));
    clusters[0].prefer_leader(ShardId(1), None, "test").await.unwrap();
    // Bind the shard to the node that had no replica of it.
    let bound = Some(Affinity::Nodes(vec![outside.node]));
    clusters[0].bind_shard(ShardId(1), bound, "test").await.unwrap();
    place.until("the bound node to lead", || place.world.group_of(1).leader == Some(outside)).await;
    stop_all(clusters).await;
}

/// A shard counts as changing only until its handoff ends, even if the caller stops waiting.
#[tokio::test(start_paused = true)]
async fn cancelled_handoff_does_not_block_later_moves() {
    let (place, clusters) = balanced_cluster(3, 3).await;
    let leader = place.world.group_of(1).leader.unwrap();
    let leads = clusters.iter().find(|cluster| cluster.me() == leader).unwrap();
    let to = clusters.iter().map(Cluster::me).find(|member| *member != leader).unwrap();
    let is_pending = leads.hand_over(ShardId(1), to.node).now_or_never().is_none();
    assert!(is_pending, "the handoff should not complete immediately");
    leads.hand_over(ShardId(1), to.node).await.unwrap();
    assert_eq!(place.world.group_of(1).leader, Some(to));
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_steps_down_gets_no_leadership_back() {
    let (place, clusters) = balanced_cluster(9, 3).await;
    // Use the cluster leader, which has the most to hand off.
    let leader = place.world.group_of(0).leader.unwrap();
    let stepping = clusters.iter().find(|cluster| cluster.me() == leader).unwrap();
    stepping.step_down(secs(10)).await;
    assert_eq!(place.led(leader), 0);
    sleep(secs(10)).await;
    assert_eq!(place.led(leader), 0, "no leadership returns to it");
    stop_all(clusters).await;
}

/// A node that has not read its snapshot store yet hands off shards immediately, because nothing is
/// running that would have to stop. It also reports that it should not lead, even if it leads shard
/// 0.
#[tokio::test(start_paused = true)]
async fn starting_node_hands_off_shards_it_was_elected_to_lead() {
    let (place, mut clusters) = new_cluster(3, 3).await;
    clusters.pop().unwrap().shutdown().await;
    // The node is configured to run entities, but they have not started yet.
    let parts = ClusterComponents { entities: true, ..place.parts(3) };
    clusters.push(Cluster::start_with(parts).await.unwrap());
    sleep(secs(5)).await;
    balanced(&clusters[0]).await;
    let member = clusters[2].me();
    assert_eq!(place.led(member), 0);
    let leader = place.world.group_of(1).leader.unwrap();
    let leads = clusters.iter().find(|cluster| cluster.me() == leader).unwrap();
    // Transfer leadership in the journal only, as an election would.
    leads.groups().transfer_leadership(ShardId(1), member).await.unwrap();
    place.until("another node to lead", || place.led(member) == 0).await;
    stop_all(clusters).await;
}

/// Starts the entity runtime on a member, whose group changes are then coordinated with its
/// entities.
async fn with_entities(place: &Place, clusters: &[Cluster]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for cluster in clusters {
        nodes.push(place.entities(cluster).register(Counter).start().await.unwrap());
    }
    nodes
}

async fn stop_with_entities(nodes: &[Node], clusters: Vec<Cluster>) {
    for node in nodes {
        node.shutdown().await;
    }
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_transfers_leaderships_first() {
    let (place, clusters) = new_cluster(6, 3).await;
    let nodes = with_entities(&place, &clusters).await;
    balanced(&clusters[0]).await;
    let member = clusters[2].me();
    assert!(place.led(member) > 0);
    nodes[2].shutdown().await;
    assert_eq!(place.led(member), 0, "leaderships moved before the links closed");
    clusters[2].shutdown().await;
    stop_with_entities(&nodes[..2], clusters).await;
}

/// A worker's start or end: shard, node, fencing token, and whether it is the end.
type WorkerEvent = (u16, u32, u64, bool);

/// Starts a node with one worker per shard. Each worker takes 2 s to finish.
async fn with_workers(
    place: &Place,
    cluster: &Cluster,
    work: &Arc<Mutex<Vec<WorkerEvent>>>,
) -> Node {
    let (node, work) = (cluster.me().node.0, work.clone());
    let run = move |worker: Singleton| {
        let work = work.clone();
        async move {
            let of = (worker.shard().0, node, worker.token());
            let note = |end| work.lock().unwrap().push((of.0, of.1, of.2, end));
            note(false);
            worker.ending().await;
            sleep(secs(2)).await;
            if worker.is_current() {
                note(true);
            }
            Ok(())
        }
    };
    place.entities(cluster).shard_workers("tender", run).start().await.unwrap()
}

/// A draining or stopping node notifies a shard's singletons and keeps the shard until they finish.
#[tokio::test(start_paused = true)]
async fn singletons_finish_before_shard_handoff() {
    const SHARDS: u16 = 6;
    let (place, clusters) = balanced_cluster(SHARDS, 3).await;
    let (work, mut nodes) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
    for cluster in &clusters {
        nodes.push(with_workers(&place, cluster, &work).await);
    }
    let begun = || work.lock().unwrap().iter().filter(|(.., end)| !end).count();
    place.until("all workers to start", || begun() >= usize::from(SHARDS)).await;
    let member = clusters[2].me();
    let leads = place.led(member);
    assert!(leads > 0);
    clusters[0].drain(NodeId(3), DrainMode::Leaderships, "a new fan").await.unwrap();
    let have_restarted = || begun() >= usize::from(SHARDS) + leads;
    place.until("its workers to restart elsewhere", have_restarted).await;
    clusters[0].resume(NodeId(3), "done").await.unwrap();
    balanced(&clusters[0]).await;
    assert!(place.led(member) > 0);
    nodes[2].shutdown().await;
    assert_eq!(place.led(member), 0);
    clusters[2].shutdown().await;
    stop_with_entities(&nodes[..2], clusters).await;
    let work = work.lock().unwrap().clone();
    for shard in 0..SHARDS {
        let of: Vec<WorkerEvent> = work.iter().filter(|(at, ..)| *at == shard).copied().collect();
        let whole = |run: &[WorkerEvent]| matches!(run, [(.., a, false), (.., b, true)] if a == b);
        let are_whole = of.chunks(2).all(whole);
        assert!(are_whole, "every run should finish, and none should overlap: {of:?}");
        let tokens: Vec<u64> = of.chunks(2).map(|run| run[0].2).collect();
        assert!(tokens.windows(2).all(|two| two[0] < two[1]), "{tokens:?}");
    }
}

/// A singleton that ignores the request to finish delays a handoff only for a limited time.
#[tokio::test(start_paused = true)]
async fn singletons_that_never_finish_are_dropped() {
    let (place, clusters) = balanced_cluster(3, 3).await;
    let (begun, mut nodes) = (Arc::new(AtomicUsize::new(0)), Vec::new());
    for cluster in &clusters {
        let begun = begun.clone();
        let run = move |_: Singleton| {
            begun.fetch_add(1, SeqCst);
            std::future::pending()
        };
        let builder = place.entities(cluster).shutdown_timeout(secs(8));
        nodes.push(builder.shard_workers("tender", run).start().await.unwrap());
    }
    place.until("all workers to start", || begun.load(SeqCst) == 3).await;
    let member = clusters[2].me();
    let leader = |shard| place.world.group_of(shard).leader;
    let shard = (1..3).find(|shard| leader(*shard) != Some(member)).unwrap();
    let (from, to) = match leader(shard) == Some(clusters[0].me()) {
        true => (&clusters[0], &clusters[1]),
        false => (&clusters[1], &clusters[0]),
    };
    let began = Instant::now();
    from.hand_over(ShardId(shard), to.me().node).await.unwrap();
    let took = began.elapsed();
    assert!((3..6).contains(&took.as_secs()), "expected a quarter of 15 s: {took:?}");

    assert!(place.led(member) > 0);
    let (began, stopping) = (Instant::now(), nodes[2].clone());
    let stopping = tokio::spawn(async move { stopping.shutdown().await });
    place.until("the node to hand off its shards", || place.led(member) == 0).await;
    let took = began.elapsed();
    assert!((4..7).contains(&took.as_secs()), "expected half of 8 s: {took:?}");
    stopping.await.unwrap();
    clusters[2].shutdown().await;
    stop_with_entities(&nodes[..2], clusters).await;
}

/// Evicting the entities of a handed-off shard must not stall the old owner's other shards.
#[tokio::test(start_paused = true)]
async fn entities_are_evicted_gradually_after_handoff() {
    let (place, clusters) = balanced_cluster(3, 3).await;
    let nodes = with_entities(&place, &clusters).await;
    let leader = place.world.group_of(1).leader;
    let from = clusters.iter().position(|cluster| Some(cluster.me()) == leader).unwrap();
    let counters = (0..).map(|n| nodes[from].entity::<Counter>(&n.to_string()).unwrap());
    for counter in counters.filter(|counter| counter.id().shard(3) == ShardId(1)).take(100) {
        counter.ask(Add { by: 1 }).await.unwrap();
    }
    clusters[from].hand_over(ShardId(1), clusters[(from + 1) % 3].me().node).await.unwrap();
    let mut active = Vec::new();
    for _ in 0..2000 {
        active.push(nodes[from].active_entity_count::<Counter>().unwrap());
        sleep(millis(1)).await;
    }
    active.dedup();
    assert!(matches!(active[..], [100, .., 0]), "{active:?}");
    assert!(active.windows(2).all(|two| two[0].abs_diff(two[1]) <= 2), "{active:?}");
    stop_with_entities(&nodes, clusters).await;
}

#[tokio::test(start_paused = true)]
async fn hot_entities_and_shards_are_reported() {
    let (place, clusters) = new_cluster(3, 1).await;
    let node = with_entities(&place, &clusters).await.remove(0);
    let (hot, cold) =
        (node.entity::<Counter>("hot").unwrap(), node.entity::<Counter>("cold").unwrap());
    for second in 0..15 {
        for n in 0..400 {
            hot.ask(Add { by: 1 }).await.unwrap();
            if n % 40 == second {
                cold.ask(Add { by: 1 }).await.unwrap();
            }
        }
        sleep(secs(1)).await;
    }
    let balance = clusters[0].status().balance.unwrap();
    let names: Vec<_> = balance.hot_entities.iter().map(|hot| hot.entity.as_str()).collect();
    assert_eq!(names, ["counter/hot"], "{balance:?}");
    assert!((250..=550).contains(&balance.hot_entities[0].commands_per_s), "{balance:?}");
    assert!((300..=450).contains(&balance.commands_per_s), "{balance:?}");
    let shard = hot.id().shard(3);
    assert!(balance.hot_shards.iter().all(|hot| hot.shard == shard.0), "{balance:?}");
    node.shutdown().await;
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn node_properties_and_their_changes_are_recorded() {
    let place = Place::new(6);
    let described = |node: u32, zone: &str, version: &str| {
        let mut config = place.config(node);
        config.node.zone = zone.into();
        config.node.version = version.into();
        config.node.roles = vec!["web".into()];
        place.parts_of(config)
    };
    let zone = |node| if node <= 2 { "a" } else { "b" };
    let mut clusters = start_all(4, |node| described(node, zone(node), "1.0.0")).await;
    balanced(&clusters[0]).await;
    let zones = |group: &cluster_world::Group| {
        group.voters.iter().map(|voter| voter.node.0 <= 2).collect::<BTreeSet<_>>().len()
    };
    let is_spread = place.world.groups().iter().all(|group| zones(group) == 2);
    assert!(is_spread, "every shard has replicas in both zones");
    let known = clusters[0].state().members[&Member::new(3, 1)].clone();
    // The mock groups cannot split shards, which level 6 requires.
    assert_eq!((known.properties.zone.as_str(), known.level), ("b", 5));
    // Restart the node with a newer version, and prefer the newest version for leadership.
    clusters[2].shutdown().await;
    clusters[2] = Cluster::start_with(described(3, "b", "1.1.0")).await.unwrap();
    let version = || clusters[0].state().members[&Member::new(3, 1)].properties.version.clone();
    place.until("the new version", || version() == "1.1.0").await;
    clusters[0].prefer_newest(true, "an upgrade").await.unwrap();
    balanced(&clusters[0]).await;
    let keeps = |group: &cluster_world::Group| group.voters.contains(&Member::new(3, 1));
    let groups = place.world.groups();
    assert!(groups.iter().filter(|g| keeps(g)).all(|g| g.leader == Some(Member::new(3, 1))));
    clusters[0].round_robin_placement(true, "a test").await.unwrap();
    balanced(&clusters[0]).await;
    let voters: Vec<u32> = place.world.group_of(2).voters.iter().map(|m| m.node.0).collect();
    assert_eq!(voters, [1, 3, 4]);
    stop_all(clusters).await;
}

//! A cluster node that starts from an old copy of its data directory.

use duractor::planted::{Defect, plant_defect};

use crate::{cluster_world::*, common::*};

/// Copies a data directory, whose node may be running.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else if let Err(error) = fs::copy(entry.path(), to) {
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
        }
    }
}

fn put_back(copy: &Path, dir: &Path) {
    wipe(dir);
    fs::rename(copy, dir).unwrap();
}

/// Returns a node's counter for a peer, which is `own` or `heard`.
fn counter(place: &Place, (node, peer): (u32, u32), which: &str) -> u64 {
    let text = fs::read_to_string(place.data(node).join("log/PEERS")).unwrap_or_default();
    let file: serde_json::Value =
        serde_json::from_str(text.lines().next().unwrap_or("{}")).unwrap();
    file["peers"][Member::new(peer, 1).to_u64().to_string()][which].as_u64().unwrap_or(0)
}

/// Waits until node 3 has stored a counter of node 2 above `known`.
async fn witnessed(place: &Place, known: u64) {
    place.until("node 2's next counter", || counter(place, (3, 2), "heard") > known).await;
}

/// Starts node 2, and expects that it does not take part.
async fn expect_outdated(parts: ClusterComponents) {
    let cluster = Cluster::start_with(parts).await.unwrap();
    let is_refused = || cluster.readiness().is_err_and(|it| !matches!(it, NotReady::Starting));
    while !(is_refused() && cluster.status().problems.concat().contains("old copy")) {
        assert!(cluster.readiness().is_err(), "the old copy is ready");
        sleep(millis(10)).await;
    }
    let error = cluster.wait_ready(secs(1)).await;
    assert_err!(error, ClusterError::Refused(RejectReason::OutdatedDirectory { .. }));
    assert_eq!(cluster.transport().peers(), []);
    cluster.shutdown().await;
}

/// Returns a cluster whose node 2 is stopped, and has the directory that it had one run earlier.
async fn rolled_back() -> (Place, Vec<Cluster>) {
    let (place, mut clusters) = new_cluster(2, 3).await;
    witnessed(&place, 0).await;
    clusters.remove(1).shutdown().await;
    let old = place.dir.path().join("copy");
    copy(&place.data(2), &old);
    let known = counter(&place, (2, 3), "own");
    let second = place.start(2).await.unwrap();
    witnessed(&place, known).await;
    second.shutdown().await;
    put_back(&old, &place.data(2));
    (place, clusters)
}

#[tokio::test(start_paused = true)]
async fn old_copy_stops_and_rejoins_as_a_new_disk() {
    let (place, mut clusters) = rolled_back().await;
    timeout(secs(60), expect_outdated(place.parts(2))).await.unwrap();
    let second = place.start(2).await.unwrap();
    assert_eq!(second.me(), Member::new(2, 2));
    assert!(place.dir.path().join("node-2.damaged-1/log/PEERS").exists());
    let audit = fs::read_to_string(place.data(2).join("audit.log")).unwrap();
    assert_mentions(&audit, &["has seen a later state"]);
    clusters.push(second);
    stop_all(clusters).await;
}

#[tokio::test(start_paused = true)]
async fn damaged_counters_do_not_condemn_a_directory() {
    let (place, mut clusters) = new_cluster(2, 3).await;
    witnessed(&place, 0).await;
    clusters.remove(1).shutdown().await;
    fs::write(place.data(2).join("log/PEERS"), "{}\ncrc32c 0\n").unwrap();
    for _ in 0..2 {
        let known = counter(&place, (3, 2), "heard");
        let second = place.start(2).await.unwrap();
        witnessed(&place, known).await;
        assert_eq!(second.me(), Member::new(2, 1));
        second.shutdown().await;
    }
    stop_all(clusters).await;
}

/// Later releases read this file, and must not mistake its node for an old copy.
#[tokio::test(start_paused = true)]
async fn counters_match_golden_text() {
    let (place, clusters) = new_cluster(2, 2).await;
    place.until("the counters", || counter(&place, (1, 2), "heard") > 0).await;
    let cluster_id = clusters[0].state().cluster_id.unwrap();
    stop_all(clusters).await;
    let [own, heard] = ["own", "heard"].map(|which| counter(&place, (1, 2), which));
    let line = format!(
        r#"{{"format":1,"cluster_id":{cluster_id},"member":{{"node":1,"incarnation":1}},"peers":{{"8589934593":{{"own":{own},"heard":{heard}}}}},"incomplete":false,"outdated_by":null}}"#
    );
    let golden = format!("{line}\ncrc32c {:08x}\n", crc32c::crc32c(line.as_bytes()));
    assert_eq!(fs::read_to_string(place.data(1).join("log/PEERS")).unwrap(), golden);
}

mod slow {
    use duractor::cluster::connect::FileJournalOpener;

    use super::*;

    /// Returns the components of a node with a real log.
    fn parts(place: &Place, node: u32) -> ClusterComponents {
        let mut parts = place.parts(node);
        parts.config.log.segment_bytes = 1 << 16;
        ClusterComponents { open: Arc::new(FileJournalOpener), ..parts }
    }

    fn order() -> EntityId {
        EntityId::new("order", "17").unwrap()
    }

    /// Waits for a leader, and returns it with its epoch and the order's last event.
    async fn lead(clusters: &[Cluster]) -> (Arc<dyn Journal>, Term, Seq) {
        for journal in clusters.iter().map(Cluster::journal).cycle().take(3_000) {
            if let Ok(epoch) = journal.claim(ShardId(0)).await {
                let last = journal.head(&order()).await.unwrap().last_seq;
                return (journal, epoch, last);
            }
            sleep(millis(10)).await;
        }
        panic!("no node leads");
    }

    /// Copies node 2's directory while it runs, and later stores the order's first event without
    /// node 3. Then stops all nodes, and puts the copy back.
    async fn roll_back_an_acknowledged_write() -> Place {
        let place = Place::new(1);
        let mut clusters = start_all(3, |node| parts(&place, node)).await;
        let is_voter = |it: &Cluster| {
            let group = it.groups().group(ShardId(0));
            group.voters.len() == 3 && !group.changing
        };
        place.until("three voters", || clusters.iter().all(is_voter)).await;
        let old = place.dir.path().join("copy");
        copy(&place.data(2), &old);
        let known = counter(&place, (2, 3), "own");
        lead(&clusters).await;
        witnessed(&place, known).await;
        clusters.remove(2).shutdown().await;
        while let (journal, epoch, Seq::ZERO) = lead(&clusters).await {
            // The next round finds out whether this took effect.
            let event = NewEvent::new("placed", 1, "");
            let _ = journal.append(batch(&order(), epoch, Seq::ZERO, event)).await;
        }
        stop_all(clusters).await;
        put_back(&old, &place.data(2));
        place
    }

    async fn start(place: &Place, node: u32) -> Cluster {
        Cluster::start_with(parts(place, node)).await.unwrap()
    }

    /// A node started from an old copy of its directory must not help elect a leader that lacks a
    /// write that the node acknowledged.
    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn old_copy_does_not_elect_a_leader_without_its_writes() {
        let place = roll_back_an_acknowledged_write().await;
        let mut clusters = vec![start(&place, 3).await];
        timeout(secs(60), expect_outdated(parts(&place, 2))).await.unwrap();
        clusters.push(start(&place, 1).await);
        clusters.push(start(&place, 2).await);
        clusters[2].wait_ready(secs(60)).await.unwrap();
        assert_eq!(clusters[2].me(), Member::new(2, 2));
        assert_eq!(lead(&clusters).await.2, Seq(1));
        stop_all(clusters).await;
    }

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn accepted_old_copy_loses_the_write() {
        let place = roll_back_an_acknowledged_write().await;
        plant_defect(Some(Defect::OldCopyAccepted));
        let clusters = vec![start(&place, 3).await, start(&place, 2).await];
        // The copy of a running node may end in a torn write.
        let is_waiting = |it: &Cluster| !it.groups().group(ShardId(0)).waiting_for.is_empty();
        let has_leader = |it: &Cluster| it.groups().group(ShardId(0)).role == Role::Leader;
        place
            .until("a decision", || is_waiting(&clusters[1]) || clusters.iter().any(has_leader))
            .await;
        clusters[1].skip_absent_voters();
        assert_eq!(lead(&clusters).await.2, Seq::ZERO);
        plant_defect(None);
        stop_all(clusters).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow; .ci/full runs it"]
    async fn node_fails_on_an_old_copy_and_serves_again_after_a_restart() {
        let place = Place::new(1);
        let ca = DevCa::create(place.dir.path().join("ca"), "test").unwrap();
        let start = async |node: u32, seeds: &str| {
            let settings = loopback_settings(&ca.node(node).unwrap(), 1, seeds);
            let settings = settings.set("log.segment_bytes", "65536");
            let builder = Node::clustered(node_config(settings, node, &place.data(node)));
            builder.bootstrap(node == 1).register(Counter).start().await
        };
        let first = start(1, "").await.unwrap();
        let seed = first.cluster().unwrap().address().to_owned();
        let second = start(2, &seed).await.unwrap();
        let third = start(3, &seed).await.unwrap();
        place.until("three voters", || second.readiness().and(third.readiness()).is_ok()).await;
        let old = place.dir.path().join("copy");
        copy(&place.data(2), &old);
        let known = counter(&place, (2, 3), "own");
        let add =
            async |node: &Node| node.entity::<Counter>("one").unwrap().ask(Add { by: 1 }).await;
        add(&first).await.unwrap();
        witnessed(&place, known).await;
        second.shutdown().await;
        put_back(&old, &place.data(2));
        // The start may finish before the first peer is linked.
        match start(2, &seed).await {
            Ok(node) => {
                place.until("the node to fail", || node.readiness() == Err(NotReady::Failed)).await;
                node.shutdown().await;
            }
            Err(error) => assert_mentions(&error.to_string(), &["is an old copy"]),
        }
        let second = start(2, &seed).await.unwrap();
        assert_eq!(second.cluster().unwrap().me(), Member::new(2, 2));
        assert_eq!(add(&second).await.unwrap(), 2);
        for node in [first, second, third] {
            node.shutdown().await;
        }
    }
}

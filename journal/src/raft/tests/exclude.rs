//! Tests of one of two voters that continues without the other.

use super::*;

/// Starts three nodes, of which two vote. Returns the leader and the follower.
async fn pair() -> (Cluster, Arc<LogJournal>, Arc<LogJournal>, Term) {
    let mut cluster = Cluster::default();
    for n in 1..=3 {
        cluster.nodes.push(cluster.open(n, &CrashDisk::default(), n.into()).await);
    }
    cluster.initialize(2).await;
    let (owner, epoch) = cluster.claim().await;
    let follower = cluster.nodes[1 - cluster.index_of(&owner)].clone();
    owner.append(batch(epoch, 0, "a")).await.expect("has a quorum");
    (cluster, owner, follower, epoch)
}

fn id(cluster: &Cluster, node: &Arc<LogJournal>) -> Member {
    member(cluster.index_of(node) as u32 + 1)
}

#[tokio::test(start_paused = true)]
async fn follower_keeps_every_commit_and_outwaits_the_lease() {
    let (cluster, old, new, epoch) = pair().await;
    let both = [id(&cluster, &old), id(&cluster, &new)];
    old.barrier(SHARD).await.expect("leads");
    cluster.net.cut.lock().insert(both[0]);
    let lost = old.append(batch(epoch, 1, "lost"));
    assert!(new.continue_without(SHARD, member(3)).await.is_err(), "node 3 is not its peer");
    new.continue_without(SHARD, both[0]).await.expect("has every commit");
    until(&new, |group| group.role == crate::Role::Leader).await;
    assert!(!old.is_confirmed(SHARD, epoch) && !old.has_lease(SHARD));
    let newer = claimed(&new, SHARD).await;
    assert!(newer > epoch);
    new.append(batch(newer, 1, "b")).await.expect("is the only voter");
    assert!(lost.await.is_err());

    cluster.net.cut.lock().clear();
    change(&new, SHARD, both.into(), [].into()).await;
    until_readable(&old).await;
    assert_eq!(payloads(&old).await, ["a", "b"]);
    cluster.end().await;
}

/// Without joint consensus, the leader would commit either change while the follower is cut off.
#[tokio::test(start_paused = true)]
async fn two_voters_do_not_change_without_each_other() {
    for grows in [false, true] {
        let (cluster, owner, follower, _) = pair().await;
        let both = [id(&cluster, &owner), id(&cluster, &follower)];
        change(&owner, SHARD, both.into(), [member(3)].into()).await;
        cluster.net.cut.lock().insert(both[1]);
        let voters = if grows { (1..=3).map(member).collect() } else { [both[0]].into() };
        assert!(owner.change_members(SHARD, voters, [].into()).await.is_err());
        assert!(owner.continue_without(SHARD, both[1]).await.is_err(), "its voters are changing");
        cluster.end().await;
    }
}

//! Tests of clusters whose nodes run different releases.

use duractor::cluster::event::state_entity;

use crate::{
    cluster_world::{Place, new_cluster, stop_all},
    common::*,
};

#[derive(duractor::Event)]
enum Sent {
    Once,
}

#[derive(Command)]
#[command(reply = ())]
struct Send;

/// Sends one letter for each command.
struct Sender;

impl EventSourced for Sender {
    const KIND: &'static str = "sender";
    type State = u64;
    type Event = Sent;
    type Commands = (Send,);

    fn apply(state: &mut u64, _: &Sent) {
        *state += 1;
    }
}

handler!(Sender, Send, |_, _, _| {
    Effect::persist(Sent::Once).deliver::<Counter, _>("box", Add { by: 1 }).no_reply()
});

async fn cluster(place: &Place, node: u32) -> Cluster {
    let parts = place.parts_of(place.config(node));
    let started = match node {
        1 => Cluster::bootstrap_with(parts).await,
        _ => Cluster::start_with(parts).await,
    };
    let cluster = started.unwrap();
    cluster.wait_ready(secs(20)).await.unwrap();
    cluster
}

/// Delivers one letter to a kind that node 1 does not know. Node 1 leads for ten minutes, and then
/// node 2, which knows the kind, takes over.
///
/// Returns the numbers of delivered and dead-lettered letters.
async fn sent_to_an_older_node() -> (i64, u64) {
    let place = Place::new(1);
    let clusters = [cluster(&place, 1).await, cluster(&place, 2).await, cluster(&place, 3).await];
    place.settled(3).await;
    let mut nodes = vec![place.entities(&clusters[0]).register(Sender).start().await.unwrap()];
    for cluster in &clusters[1..] {
        let builder = place.entities(cluster).register(Sender).register(Counter);
        nodes.push(builder.start().await.unwrap());
    }
    clusters[0].rebalance_pause("a test").await.unwrap();
    let leads = async |node: u32| {
        let leader = || place.world.group_of(0).leader.map(|leader| leader.node.0);
        if let Some(from) = leader().filter(|leader| *leader != node) {
            clusters[from as usize - 1].hand_over(ShardId(0), NodeId(node)).await.unwrap();
        }
        place.until("the next leader", || leader() == Some(node)).await;
    };
    leads(1).await;
    nodes[0].entity::<Sender>("a").unwrap().ask(Send).await.unwrap();
    sleep(secs(600)).await;
    leads(2).await;
    sleep(secs(60)).await;
    let letters = nodes[1].entity::<Counter>("box").unwrap().ask(Get {}).await.unwrap();
    let dead = nodes[1].entity::<Sender>("a").unwrap().pending_work().await.unwrap().dead;
    for (node, cluster) in nodes.into_iter().zip(clusters) {
        node.shutdown().await;
        cluster.shutdown().await;
    }
    (letters, dead)
}

#[tokio::test(start_paused = true)]
async fn member_that_last_ran_an_older_release_blocks_nothing_and_can_return() {
    let (place, mut clusters) = new_cluster(1, 3).await;
    clusters[2].shutdown().await;
    // Let the node's last report expire, and record that it last ran a release of level 2.
    sleep(secs(5)).await;
    let (roles, zone, rack, version, reason) = Default::default();
    let (member, weight, level) = (Member::new(3, 1), 100, 2);
    let event =
        ClusterEvent::Described { member, roles, zone, rack, version, weight, level, reason };
    let leader = &clusters[place.world.group_of(0).leader.unwrap().node.0 as usize - 1];
    let event = NewEvent::new(event.schema().name, 1, event.encode().unwrap());
    let batch = batch(&state_entity(1).unwrap(), Term(0), Seq(leader.state().revision), event);
    leader.journal().append(batch).await.unwrap();

    place.until("the record", || clusters[0].state().members[&member].level == level).await;
    clusters[0].set_replication(5, "a test").await.unwrap();

    clusters[2] = place.start(3).await.unwrap();
    place.until("the upgrade", || clusters[0].state().members[&member].level > level).await;
    place.until("the new factor", || clusters[2].state().replication == 5).await;
    stop_all(clusters).await;
}

mod slow {
    use super::*;

    /// A delivery that its receiver does not know waits, even if `node.version` is not set.
    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn delivery_waits_for_release_that_knows_it() {
        assert_eq!(sent_to_an_older_node().await, (1, 0));
    }
}
